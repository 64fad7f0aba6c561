#!/usr/bin/env bash
# Stops with one line if a tool is missing or too old. Debian's packages of these tools are too old.
#
# Usage: tests/require-tools.sh COMMAND=VERSION...
set -euo pipefail
for requirement in "$@"; do
    tool="${requirement%=*}" least="${requirement#*=}"
    found="$("$tool" --version 2>/dev/null | grep -oE '[0-9]+(\.[0-9]+)*' | sed -n 1p)" || found=""
    if [ -z "$found" ] || ! printf '%s\n' "$least" "$found" | sort --check=quiet --version-sort; then
        echo "$tool $least or later must be on PATH: found ${found:-none}" >&2
        exit 2
    fi
done
