#!/usr/bin/env bash
# Cargo alone installs both programs from the last commit, and they run the demo in an empty folder.
#
# Usage: tests/deploy/install-git.sh BUILD_DIR
# shellcheck source=tests/deploy/package-common.sh
source "$(dirname "$0")/package-common.sh"
mkdir -p "$1"
build_dir="$(realpath "$1")"

# Outside the checkout, so that its .cargo/config.toml does not apply.
cd "$work"
step "cargo install"
"${CARGO:-cargo}" install --git "file://$checkout" --rev "$(git -C "$checkout" rev-parse HEAD)" --locked \
    --root "$work/prefix" --target-dir "$build_dir/install" verge verge-cloud

step "the demo"
short_demo "$work/prefix/bin/verge"
step "passed"
