#!/usr/bin/env bash
# Lints and builds the example functions, in C and in Rust, into BUILD_DIR/guests.
#
# Usage: tests/interop/build-guests.sh BUILD_DIR
#
# Rust's wasm32 target comes from rustup. Where rustup cannot fetch it, a toolchain with that target
# is installed from conda-forge into BUILD_DIR.
set -euo pipefail
[ $# -eq 1 ] || { echo "usage: $0 BUILD_DIR" >&2; exit 2; }
build_dir="$(realpath -m "$1")"
out="$build_dir/guests"
cd "$(dirname "$0")/../../node/functions/guest"

make --silent -C c OUT="$out" CFLAGS=-Werror

target=wasm32-unknown-unknown
conda="$build_dir/rust-wasm32"
has_target() { [ -d "$(rustc --print sysroot)/lib/rustlib/$target" ]; }
from_rustup() { command -v rustup >/dev/null && rustup target add "$target"; }
if ! has_target && { [ -d "$conda" ] || ! from_rustup; }; then
    PATH="$conda/bin:$PATH"
    has_target ||
        micromamba create -q -y -p "$conda" -c conda-forge rust=1.96 "rust-std-$target=1.96"
    hash -r
fi

cd rust
export CARGO_TARGET_DIR="$out/rust"
# Not as subcommands of cargo, which may take them from another toolchain.
cargo-fmt --check
cargo-clippy clippy --locked --target "$target" --lib --examples -- -D warnings
cargo build --locked --release --target "$target" --examples
cp "$CARGO_TARGET_DIR/$target/release/examples/count_messages.wasm" "$out/"
