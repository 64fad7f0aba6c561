#!/usr/bin/env bash
# Tests the dashboard in headless Chromium, against a mesh that the tests start on loopback.
#
# Usage: tests/dashboard/run.sh BIN_DIR BUILD_DIR [OPTION OF node --test ...]
#
# BIN_DIR holds verge and verge-cloud. The npm packages go into BUILD_DIR on first use.
#   VERGE_DASHBOARD_FROM_DISK=1   serves node/dashboard from the checkout, not from the program
#   VERGE_DASHBOARD_SHOTS=DIR     saves screenshots there
set -euo pipefail
if [ "$#" -lt 2 ]; then
    echo "usage: $0 BIN_DIR BUILD_DIR [OPTION OF node --test ...]" >&2
    exit 2
fi
here="$(cd "$(dirname "$0")" && pwd)"
bin_dir="$(cd "$1" && pwd)"
VERGE_NPM_DIR="$("$here/packages.sh" "$2")"
PATH="$(realpath "$2")/servers/bin:$PATH"
shift 2

export VERGE="${VERGE:-$bin_dir/verge}" VERGE_CLOUD="${VERGE_CLOUD:-$bin_dir/verge-cloud}" VERGE_NPM_DIR
exec node --test --test-reporter=spec "$@" "$here/dashboard.test.js"
