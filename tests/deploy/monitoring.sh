#!/usr/bin/env bash
# Tests deploy/monitoring with Prometheus, and deploy/haproxy with HAProxy, against real nodes on loopback.
# Takes both from BUILD_DIR/servers (make test-deps), or from the machine.
#
# Usage: tests/deploy/monitoring.sh BIN_DIR BUILD_DIR
set -euo pipefail
BIN_DIR="$(realpath "${1:?usage: $0 BIN_DIR BUILD_DIR}")"
PATH="$(realpath -m "${2:?usage: $0 BIN_DIR BUILD_DIR}")/servers/bin:$PATH:/usr/sbin"
export BIN_DIR
cd "$(dirname "$0")"

for program in prometheus promtool haproxy; do
    command -v "$program" >/dev/null || { echo "$program is missing: run make test-deps" >&2; exit 2; }
done

# Side by side, because both mostly wait.
python3 -B haproxy.py &
haproxy_test=$!
status=0
python3 -B monitoring.py || status=1
wait "$haproxy_test" || status=1
exit "$status"
