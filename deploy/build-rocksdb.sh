#!/bin/sh
# Compiles RocksDB in a dozen large units, two to three times faster than file by file, which is how
# its crate would do it, and once for all checkouts of a user. Cargo is told of it in .cargo/config.toml.
#
# Sources, headers and settings are those of the crate librocksdb-sys in Cargo.lock. Where this script does
# not know the machine, it does nothing, and the crate compiles RocksDB itself.
#
# `build-rocksdb.sh aarch64` cross-compiles it instead, and prints its directory for ROCKSDB_LIB_DIR.
set -eu
cd "$(dirname "$0")/.."

[ "$(uname -sm)" = "Linux x86_64" ] || exit 0
machine="${1:-x86_64}"
case "$machine" in
    x86_64) tools="" suffix="" ;;
    aarch64) tools=aarch64-linux-gnu- suffix=-aarch64 ;;
    *) echo "usage: $0 [aarch64]" >&2; exit 2 ;;
esac
export tools

packages="$(cargo metadata --quiet --locked --format-version 1 --filter-platform x86_64-unknown-linux-gnu | tr ',' '\n')"
sources_of() {
    printf '%s\n' "$packages" | sed -n "s|.*\"manifest_path\":\"\(.*/$1-[0-9][^/]*\)/Cargo.toml\".*|\1|p" | head -n 1
}
crate="$(sources_of librocksdb-sys)"
lz4="$(sources_of lz4-sys)/liblz4/lib"
zstd="$(sources_of zstd-sys)/zstd/lib"
list="$crate/rocksdb_lib_sources.txt"
for needed in "$list" "$lz4/lz4.h" "$zstd/zstd.h"; do
    [ -e "$needed" ] || exit 0
done

# Counted up when what is compiled, or how, changes here.
kept="${XDG_CACHE_HOME:-$HOME/.cache}/verge/$(basename "$crate")-3$suffix"
library="$kept/librocksdb.a"

if [ ! -e "$library" ]; then
    echo "compiling RocksDB: some minutes, once" >&2
    work="$(mktemp -d)"
    trap 'rm -rf "$work"' EXIT
    # What a stored message or a row that is read passes is compiled for speed, all else for size: two megabytes
    # of the node's program. About as many files in each unit as a compiler has memory for on a small machine.
    grep -Ev '^util/(build_version|crc32c)[.]cc' "$list" | awk -v work="$work" '
        BEGIN { fast = "^(cache|memory|port)/|^memtable/skiplistrep|^env/(fs|io)_posix|^file/(writable|random|file_pre)" \
                    "|^db/(arena_wrapped_db_iter|dbformat|db_iter|file_indexer|log_writer|memtable|table_cache)" \
                    "|^db/(version_set|write_batch|write_thread)[.]|^db/db_impl/db_impl(_write)?[.]" \
                    "|^db/compaction/compaction_(iterator|outputs)|^table/(block|format|get_context|iterator|merging)" \
                    "|^util/(coding|comparator|compression|dynamic_bloom|hash|status|thread_local|xxhash)" }
        NF { part = $1; sub("/.*", "", part)
             if (part !~ /^(db|table|util|utilities)$/) part = "rest"
             part = ($1 ~ fast ? "fast-" : "small-") part
             unit = part int((count[part]++) / 26)
             printf "#include \"%s\"\n", $1 > (work "/" unit ".cc") }'
    cp "$crate/build_version.cc" "$work/"
    if [ "$machine" = aarch64 ]; then
        # On Arm, RocksDB itself asks the processor before it uses the instructions for the log's checksum.
        printf '#include "util/crc32c.cc"\n' > "$work/crc-arm.cc"
        printf '#include "util/crc32c_arm64.cc"\n' > "$work/crc-instructions-arm.cc"
    else
        # The checksum of the log, twice. RocksDB uses the processor's instruction for it only where it may count on
        # that everywhere; this way the program asks when it runs, and starts on any x86-64.
        printf '#define Extend ExtendByTable\n#include "util/crc32c.cc"\n' > "$work/crc-table.cc"
        printf '#define ROCKSDB_NAMESPACE rocksdb_sse\n#include "util/crc32c.cc"\n' > "$work/crc-sse.cc"
        cat > "$work/crc.cc" <<CRC
#include <cstddef>
namespace rocksdb_sse::crc32c { uint32_t Extend(uint32_t, const char*, size_t); }
namespace rocksdb::crc32c {
uint32_t ExtendByTable(uint32_t, const char*, size_t);
uint32_t Extend(uint32_t crc, const char* data, size_t size) {
  const bool has = __builtin_cpu_supports("sse4.2") && __builtin_cpu_supports("pclmul");
  return (has ? rocksdb_sse::crc32c::Extend : ExtendByTable)(crc, data, size);
}
}
CRC
    fi
    cat > "$work/flags" <<FLAGS
-fPIE -ffunction-sections -fdata-sections -std=c++20 -include cstdint -w
-I$crate/rocksdb/include -I$crate/rocksdb -I$crate -I$lz4 -I$zstd
-DLZ4=1 -DZSTD=1 -DNDEBUG=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION
-DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT
-DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT
FLAGS
    # Largest first, so that no core waits long for the last.
    (cd "$work" && ls -S ./*.cc | xargs -P "$(nproc)" -I{} sh -c '
        case {} in
            *small-*) level=-Os ;;
            *-sse*) level="-O2 -msse4.2 -mpclmul" ;;
            *-arm.cc) level="-O2 -march=armv8-a+crc+crypto" ;;
            *) level=-O2 ;;
        esac
        compiler=c++
        [ -z "$tools" ] || compiler="${tools}g++"
        $compiler $level @flags -c {} -o {}.o')
    "${tools}ar" crs "$work/librocksdb.a" "$work"/*.o
    mkdir -p "$kept"
    # In one step: another checkout may look for it at the same time.
    cp "$work/librocksdb.a" "$library.$$"
    mv "$library.$$" "$library"
fi
if [ "$machine" = aarch64 ]; then
    echo "$kept"
    exit 0
fi

# Link the compiler's runtime libraries statically: they may be newer than those of the machines that run the programs.
# The linker searches this directory first, and reads these files as scripts.
if [ -e "$(c++ -print-file-name=libstdc++.a)" ] && [ ! -e "$kept/libstdc++.so" ]; then
    echo 'INPUT(-lgcc_eh -lgcc)' > "$kept/libgcc_s.so"
    echo 'INPUT(-l:libstdc++.a)' > "$kept/libstdc++.so"
fi

config="# Written by \`make deps\`: RocksDB is compiled already. Without this file its crate compiles it.
[env]
ROCKSDB_LIB_DIR = \"$kept\"
ROCKSDB_STATIC = \"1\""
# A file of the user's own stays as it is.
if [ -e .cargo/config.toml ] && ! grep -q '^# Written by `make deps`' .cargo/config.toml; then
    exit 0
fi
if [ "$(cat .cargo/config.toml 2>/dev/null)" != "$config" ]; then
    mkdir -p .cargo
    printf '%s\n' "$config" > .cargo/config.toml
fi
