#!/usr/bin/env bash
# Lints every shell and Python file that .ci/unlinted.txt does not list: shellcheck and ruff on all
# of them, and mypy on Python outside tests/.
#
# Usage: .ci/lint-scripts.sh BUILD_DIR    (ruff and mypy are installed there on first use)
set -euo pipefail
build_dir="$1"
cd "$(dirname "$0")/.."

# Prints the files with extension $1, or whose first line names an interpreter that matches $2.
scripts() {
    {
        git ls-files --cached --others --exclude-standard "*.$1"
        git grep --untracked -I -n -m1 -E "^#!.*[/ ]($2)( |\$)" | awk -F: '$2 == 1 { print $1 }'
    } | sort -u | grep -vxFf .ci/unlinted.txt || true
}

# Runs a tool from PyPI, given as name==version.
pypi_tool() {
    local package="$1" venv="$build_dir/${1/==/-}"
    shift
    if [ ! -x "$venv/bin/${package%%==*}" ]; then
        python3 -m venv --clear "$venv"
        "$venv/bin/pip" install --quiet --disable-pip-version-check "$package"
    fi
    "$venv/bin/${package%%==*}" "$@"
}

mapfile -t shell < <(scripts sh 'sh|bash')
mapfile -t python < <(scripts py 'python3?')
mapfile -t typed < <(scripts py 'python3?' | grep -v '^tests/')
echo "linting ${#shell[@]} shell and ${#python[@]} Python files"

shellcheck "${shell[@]}"
if [ "${#python[@]}" -gt 0 ]; then
    pypi_tool ruff==0.17.8 check --no-cache "${python[@]}"
fi
if [ "${#typed[@]}" -gt 0 ]; then
    pypi_tool mypy==2.5.0 --strict --cache-dir=/dev/null "${typed[@]}"
fi
