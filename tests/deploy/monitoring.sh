#!/usr/bin/env bash
# Tests deploy/monitoring with Prometheus, and deploy/haproxy with HAProxy, against real nodes on loopback.
# Needs Debian's prometheus and haproxy.
#
# Usage: tests/deploy/monitoring.sh BIN_DIR BUILD_DIR    (nothing is kept in BUILD_DIR)
set -euo pipefail
BIN_DIR="$(realpath "${1:?usage: $0 BIN_DIR BUILD_DIR}")"
export BIN_DIR PATH="$PATH:/usr/sbin"
cd "$(dirname "$0")"

for program in prometheus promtool haproxy; do
    command -v "$program" >/dev/null || { echo "$0 needs $program on PATH" >&2; exit 2; }
done

# Side by side, because both mostly wait.
python3 -B haproxy.py &
haproxy_test=$!
status=0
python3 -B monitoring.py || status=1
wait "$haproxy_test" || status=1
exit "$status"
