#!/usr/bin/env bash
# Gives COPY the commit and the files of CHECKOUT, also uncommitted ones, and writes only those that differ.
# Cargo compares file times, so it would compile every crate of a fresh clone again.
#
# Usage: .ci/update-copy.sh CHECKOUT COPY
set -euo pipefail
checkout="$(realpath "$1")" copy="$(realpath -m "$2")"

# Whatever else is in the copy gets deleted, so it must be this script's own.
if [ ! -e "$copy" ]; then
    git init --quiet "$copy"
    touch "$copy/.git/verge-copy"
fi
[ -e "$copy/.git/verge-copy" ] || { echo "$0: $copy exists, and is not a copy made by this script" >&2; exit 2; }
cd "$copy"
git fetch --quiet --no-tags --update-shallow "$checkout" HEAD
commit="$(git rev-parse FETCH_HEAD)"
tree="$(
    export GIT_DIR="$copy/.git" GIT_WORK_TREE="$checkout" GIT_INDEX_FILE="$copy/.git/checkout-index"
    cd "$checkout" && git read-tree "$commit" && git add --all && git write-tree
)"

# The programs embed the commit, and are linked again whenever HEAD or the index is written.
[ "$(git rev-parse --quiet --verify HEAD)" = "$commit" ] || git update-ref --no-deref HEAD "$commit"
git diff-index --quiet "$tree" || git read-tree --reset -u "$tree"
git clean --quiet --force -d
