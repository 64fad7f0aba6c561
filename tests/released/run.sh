#!/usr/bin/env bash
# Tests the programs of a release in one mesh with the present ones, on loopback, and an upgrade
# from that release. Needs Python 3.14 or later.
#
# Usage: tests/released/run.sh COMMIT RELEASED_DIR BIN_DIR BUILD_DIR [OPTION...]
#
# RELEASED_DIR has the programs of COMMIT, from build.sh. With VERGE_RELEASED_ONLY=1 all nodes run
# those: what fails then too is no fault of compatibility.
# The packages of tests/v2x are installed under BUILD_DIR on first use.
# Options go to unittest; `-k Upgrade` selects tests by name.
set -euo pipefail
has_programs() { [ -x "$1/verge" ] && [ -x "$1/verge-cloud" ]; }
if [ $# -lt 4 ] || ! has_programs "$2" || ! has_programs "$3"; then
    echo "usage: $0 COMMIT RELEASED_DIR BIN_DIR BUILD_DIR [OPTION...]," \
        "with verge and verge-cloud in RELEASED_DIR and BIN_DIR" >&2
    exit 2
fi
here="$(realpath "$(dirname "$0")")"
requirements="$here/../v2x/requirements.txt"
RELEASED_COMMIT="$1"
RELEASED_DIR="$(realpath "$2")"
BIN_DIR="$(realpath "$3")"
venv="$(realpath -m "$4")/v2x-venv"
shift 4
if [ "${VERGE_RELEASED_ONLY:-}" = 1 ]; then
    BIN_DIR="$RELEASED_DIR"
fi
echo "old: $("$RELEASED_DIR/verge" --version)"
echo "new: $("$BIN_DIR/verge" --version)"

# The copy of the list marks a complete installation of these versions.
if ! cmp -s "$requirements" "$venv/requirements.txt"; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check -r "$requirements"
    cp "$requirements" "$venv/"
fi

export RELEASED_COMMIT RELEASED_DIR BIN_DIR PYTHONPATH="$here/../interop:$here/../v2x"
exec "$venv/bin/python" -B -m unittest discover --verbose --start-directory "$here" "$@"
