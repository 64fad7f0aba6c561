#!/usr/bin/env bash
# Installs the npm packages of the dashboard's tests and lints into BUILD_DIR, unless they are
# there, and prints their directory.
#
# Usage: tests/dashboard/packages.sh BUILD_DIR
set -euo pipefail
here="$(cd "$(dirname "$0")" && pwd)"
mkdir -p "$1/dashboard-npm"
cd "$1/dashboard-npm"

if ! cmp -s "$here/package-lock.json" installed.json; then
    cp "$here/package.json" "$here/package-lock.json" .
    npm ci --ignore-scripts --no-audit --no-fund --loglevel=error >&2
    cp "$here/package-lock.json" installed.json
fi
pwd
