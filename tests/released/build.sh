#!/usr/bin/env bash
# Builds verge and verge-cloud of an earlier commit into BUILD_DIR/released/COMMIT, unless they are there.
#
# Usage: tests/released/build.sh COMMIT BUILD_DIR
#
# Cargo gives our crates the same file names in every checkout, and judges them by modification
# time. In a shared build directory, either build could therefore take the other's code for its own.
# This one uses a temporary copy of the third-party crates of BUILD_DIR.
set -euo pipefail
if [ $# -ne 2 ] || [[ ! "$1" =~ ^[0-9a-f]{7,40}$ ]]; then
    echo "usage: $0 COMMIT BUILD_DIR, with the hash of a commit" >&2
    exit 2
fi
root="$(realpath "$(dirname "$0")/../..")"
build_dir="$(realpath -m "$2")"
kept="$build_dir/released/$1"
if [ -x "$kept/verge" ] && [ -x "$kept/verge-cloud" ]; then
    exit 0
fi

# In a Git hook, these would point the commands below at the caller's checkout.
unset GIT_DIR GIT_WORK_TREE GIT_INDEX_FILE
if ! commit="$(git -C "$root" rev-parse --verify "$1^{commit}" 2>/dev/null)"; then
    echo "$0: needs a Git clone with the commit $1; in a shallow one, run: git fetch --unshallow" >&2
    exit 2
fi

echo "building the programs of $1: some minutes, once" >&2
mkdir -p "$build_dir/released"
target="$(mktemp -d "$kept.partial-XXXXXX")"
# Not in BUILD_DIR, above which cargo may find the present workspace and its configuration.
sources="$(mktemp -d)"
trap 'rm -rf "$target" "$sources"' EXIT

mkdir "$target/release"
if [ -d "$build_dir/release/build" ]; then
    (
        cd "$build_dir/release"
        # Cargo's own lock keeps other builds out meanwhile.
        exec 9>>.cargo-lock
        flock 9
        # No hard links, because cargo rewrites files in place.
        find build -mindepth 1 -maxdepth 1 ! -name 'verge*' \
            -exec cp --archive --reflink=auto --parents --target-directory "$target/release" {} +
    )
fi

# A repository, because `--version` comes from Git. Its files are newer than the copy, so cargo also
# compiles the crates that the commit patches.
cd "$sources"
git init --quiet
git fetch --quiet --depth 1 "$root" "$commit"
git checkout --quiet --detach "$commit"

export CARGO_TARGET_DIR="$target" CARGO_BUILD_BUILD_DIR="$target"
deploy/build-rocksdb.sh
# The selection of `make test-programs`: any other changes the features of third-party crates.
read -ra cargo <<<"${CARGO:-cargo}"
"${cargo[@]}" build --locked --release --config deploy/quick.toml --workspace --bins --test counts

mkdir -p "$kept"
mv "$target/release/verge" "$target/release/verge-cloud" "$kept/"
