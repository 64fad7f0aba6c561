#!/usr/bin/env bash
# Tests V2X on a mesh of real nodes on loopback, with the Paho client and with CAMs and DENMs from
# an independent encoder, v2xflexstack. Needs Python 3.14 or later.
#
# Usage: tests/v2x/run.sh BIN_DIR BUILD_DIR [OPTION...]
#
# The packages of requirements.txt are installed under BUILD_DIR on first use.
# Options go to unittest; `-k cancel` selects tests by name.
set -euo pipefail
if [ $# -lt 2 ] || [ ! -x "$1/verge" ] || [ ! -x "$1/verge-cloud" ]; then
    echo "usage: $0 BIN_DIR BUILD_DIR [OPTION...], with verge and verge-cloud in BIN_DIR" >&2
    exit 2
fi
here="$(realpath "$(dirname "$0")")"
venv="$(realpath -m "$2")/v2x-venv"
BIN_DIR="$(realpath "$1")"
shift 2

# The copy of the list marks a complete installation of these versions.
if ! cmp -s "$here/requirements.txt" "$venv/requirements.txt"; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check -r "$here/requirements.txt"
    cp "$here/requirements.txt" "$venv/"
fi

# tests/interop/harness.py starts and stops the processes.
export BIN_DIR PYTHONPATH="$here/../interop"
exec "$venv/bin/python" -B -m unittest discover --verbose --start-directory "$here" "$@"
