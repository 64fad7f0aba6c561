#!/usr/bin/env bash
# Runs stock clients, and the examples of docs/develop/vehicles.md, against real nodes on loopback.
# Needs Maven, JDK 25 or later, npm, and on PATH mosquitto_sub and haproxy.
#
# Usage: tests/vehicles/run.sh BIN_DIR BUILD_DIR [OPTION...]
#
# The examples' libraries are installed under BUILD_DIR on first use. Options go to unittest.
set -euo pipefail
if [ $# -lt 2 ] || [ ! -x "$1/verge" ]; then
    echo "usage: $0 BIN_DIR BUILD_DIR [OPTION...], with verge in BIN_DIR" >&2
    exit 2
fi
here="$(realpath "$(dirname "$0")")"
examples="$here/../../docs/examples"
venv="$(realpath -m "$2")/vehicles-venv"
JAR_DIR="$(realpath -m "$2")/vehicles-jars"
NPM_DIR="$("$here/../dashboard/packages.sh" "$(realpath -m "$2")")"
BIN_DIR="$(realpath "$1")"
shift 2

# The copy of a list marks a complete installation of its versions.
if ! cmp -s "$examples/requirements.txt" "$venv/requirements.txt"; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check -r "$examples/requirements.txt"
    cp "$examples/requirements.txt" "$venv/"
fi
if ! cmp -s "$examples/pom.xml" "$JAR_DIR/pom.xml"; then
    rm -rf "$JAR_DIR"
    mvn -B -q -f "$examples/pom.xml" dependency:copy-dependencies -DoutputDirectory="$JAR_DIR"
    cp "$examples/pom.xml" "$JAR_DIR/"
fi

export BIN_DIR JAR_DIR NPM_DIR PYTHONPATH="$here/../interop"
unittest=("$venv/bin/python" -B -m unittest discover --verbose --start-directory "$here")
[ $# -eq 0 ] || exec "${unittest[@]}" "$@"
# The tests mostly wait, so the files run side by side. Each prints its output when it ends.
# shellcheck disable=SC2016
find "$here" -maxdepth 1 -name 'test_*.py' -printf '%f\n' | sort |
    xargs --max-procs 6 --max-args 1 bash -c 'out="$("$@" 2>&1)"; status=$?; echo "$out"; exit $status' \
        bash "${unittest[@]}" --pattern
