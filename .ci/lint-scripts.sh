#!/usr/bin/env bash
# Lints every shell, Python and JavaScript file that .ci/unlinted.txt does not list: shellcheck,
# ruff and ESLint on all of them, mypy on Python outside tests/, on tests/checker and on the doors
# test, and tsc on the dashboard.
#
# Usage: .ci/lint-scripts.sh BUILD_DIR    (ruff, mypy, ESLint and tsc are installed there on first use)
set -euo pipefail
build_dir="$1"
cd "$(dirname "$0")/.."
[ -e .git ] || { echo "$0: needs a Git checkout, to find the scripts" >&2; exit 2; }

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
mapfile -t javascript < <({ scripts js node; scripts mjs node; scripts cjs node; } | sort -u)
echo "linting ${#shell[@]} shell, ${#python[@]} Python and ${#javascript[@]} JavaScript files"

shellcheck "${shell[@]}"
if [ "${#python[@]}" -gt 0 ]; then
    pypi_tool ruff==0.17.8 check --no-cache "${python[@]}"
fi
if [ "${#typed[@]}" -gt 0 ]; then
    # mypy needs the types of what the manual's example imports.
    mypy=mypy==2.5.0
    pypi_tool "$mypy" --version >/dev/null
    "$build_dir/${mypy/==/-}/bin/pip" install --quiet --disable-pip-version-check -r docs/examples/requirements.txt
    pypi_tool "$mypy" --strict --cache-dir=/dev/null "${typed[@]}"
    # The checker imports tests/interop/harness.py, which has no annotations.
    MYPYPATH=tests/interop pypi_tool "$mypy" --strict --cache-dir=/dev/null --follow-imports=silent tests/checker
    MYPYPATH=tests:tests/interop pypi_tool "$mypy" --strict --cache-dir=/dev/null --follow-imports=silent \
        --allow-untyped-calls tests/deploy/{doors,power,shipped}.py
fi

VERGE_NPM_DIR="$(tests/dashboard/packages.sh "$build_dir")"
export VERGE_NPM_DIR
"$VERGE_NPM_DIR/node_modules/.bin/eslint" --max-warnings 0 \
    --config tests/dashboard/eslint.config.js "${javascript[@]}"
"$VERGE_NPM_DIR/node_modules/.bin/tsc" --project tests/dashboard/tsconfig.json
