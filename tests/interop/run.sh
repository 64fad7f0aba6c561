#!/usr/bin/env bash
# Tests verge and verge-cloud with other programs: Sail and DuckDB on a live table, Apache Kafka
# with SASL, TLS and ACLs, and a function that Rust's compiler built.
# Needs Python 3.14 or later, Java 25 or later, and Kafka's jars in BUILD_DIR/kafka (`make test-deps`).
#
# Usage: tests/interop/run.sh BIN_DIR BUILD_DIR [OPTION...]
#
# The packages of requirements.txt are installed under BUILD_DIR on first use.
# Options go to unittest; `-k Kafka` selects tests by name.
set -euo pipefail
if [ $# -lt 2 ] || [ ! -x "$1/verge" ] || [ ! -x "$1/verge-cloud" ]; then
    echo "usage: $0 BIN_DIR BUILD_DIR [OPTION...], with verge and verge-cloud in BIN_DIR" >&2
    exit 2
fi
here="$(realpath "$(dirname "$0")")"
BIN_DIR="$(realpath "$1")"
export BIN_DIR
BUILD_DIR="$(realpath -m "$2")"
export BUILD_DIR
venv="$BUILD_DIR/interop-venv"
shift 2

# The copy of the list marks a complete installation of these versions.
if ! cmp -s "$here/requirements.txt" "$venv/requirements.txt"; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check -r "$here/requirements.txt"
    cp "$here/requirements.txt" "$venv/"
fi

# All servers are on loopback: ignore any proxy of the environment.
export no_proxy=127.0.0.1 no_grpc_proxy=127.0.0.1
exec "$venv/bin/python" -B -m unittest discover --verbose --start-directory "$here" "$@"
