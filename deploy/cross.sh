#!/usr/bin/env bash
# `cargo build` for 64-bit Arm Linux, with Debian's cross compiler (g++-aarch64-linux-gnu).
#
# Usage: deploy/cross.sh BUILD_DIR CARGO_BUILD_ARGUMENT...
#
# Rust's standard library for the target comes from rustup. Where rustup cannot fetch it, it is
# installed from conda-forge into BUILD_DIR.
set -euo pipefail
[ $# -ge 1 ] || { echo "usage: $0 BUILD_DIR CARGO_BUILD_ARGUMENT..." >&2; exit 2; }
mkdir -p "$1"
build_dir="$(realpath "$1")"
shift

target=aarch64-unknown-linux-gnu
version="$(rustc --version | cut -d' ' -f2)"
sysroot="$build_dir/rust-std-$version"

has_std() { compgen -G "$1/lib/rustlib/$target/lib/libstd-*.rlib" >/dev/null; }
from_rustup() { command -v rustup >/dev/null && rustup target add "$target"; }
from_conda_forge() {
    command -v micromamba >/dev/null &&
        micromamba create -q -y --no-deps -p "$sysroot" -c conda-forge "rust-std-$target==$version"
}

if ! has_std "$(rustc --print sysroot)" && ! has_std "$sysroot" && ! from_rustup && ! from_conda_forge; then
    echo "neither rustup nor conda-forge gave the standard library of Rust $version for $target" >&2
    exit 2
fi
if ! has_std "$(rustc --print sysroot)"; then
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUSTFLAGS="--sysroot=$sysroot"
fi

export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
export BINDGEN_EXTRA_CLANG_ARGS_aarch64_unknown_linux_gnu=-I/usr/aarch64-linux-gnu/include
# .cargo/config.toml names this machine's RocksDB. Without one for the target, its crate compiles it.
[ -n "${ROCKSDB_LIB_DIR:-}" ] || export ROCKSDB_COMPILE=1
export ROCKSDB_STATIC=1
exec "${CARGO:-cargo}" build --target "$target" --target-dir "$build_dir" "$@"
