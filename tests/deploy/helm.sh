#!/usr/bin/env bash
# Tests the Helm chart against a real Kubernetes API server, and runs the programs of its pods.
# Needs micromamba, and root or sudo: everything runs in namespaces without a route to the outside.
# The released chart comes from the history, so a shallow clone will not do.
#
# Usage: tests/deploy/helm.sh BIN_DIR BUILD_DIR    (Kubernetes and Helm are installed there on first use)
set -euo pipefail
usage="usage: $0 BIN_DIR BUILD_DIR"
bin_dir="$(realpath "${1:?$usage}")"
tools="$(realpath -m "${2:?$usage}")/kubernetes"
shift 2
cd "$(dirname "$0")"

if [ ! -x "$tools/bin/helm" ]; then
    command -v micromamba >/dev/null || { echo "$0 needs micromamba on PATH" >&2; exit 2; }
    micromamba create -q -y -p "$tools" --override-channels -c conda-forge \
        'kubernetes-server=1.34' 'kubernetes-client=1.34' 'kubernetes-helm=4' etcd
fi

as_root=()
[ "$(id -u)" -eq 0 ] || as_root=(sudo)
# When the first process of the PID namespace ends, so do all servers, mounts and links.
exec "${as_root[@]}" unshare --net --mount --pid --fork --kill-child --mount-proc \
    env BIN_DIR="$bin_dir" PATH="$PATH:$tools/bin" python3 -B helm.py "$@"
