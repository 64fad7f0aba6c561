#!/usr/bin/env bash
# Tests the checker's oracles, then runs it once (docs/internals/testing.md). Needs Python 3.14 or
# later.
#
# Usage: tests/checker/run.sh BIN_DIR EVIDENCE_DIR [OPTION...]    (--help lists the options)
set -euo pipefail
tests="$(realpath "$(dirname "$0")/..")"
export PYTHONPATH="$tests:$tests/interop" PYTHONDONTWRITEBYTECODE=1

python3 -m unittest discover --quiet --start-directory "$tests/checker" --top-level-directory "$tests"

# Mounts in a namespace end with its processes, and no other test's namespace can keep them alive.
if unshare --mount true 2>/dev/null; then
    exec unshare --mount python3 -m checker "$@"
fi
exec python3 -m checker "$@"
