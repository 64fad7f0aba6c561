#!/usr/bin/env bash
# Packs verge and verge-cloud, built for this machine or for 64-bit Arm: a Debian package, an archive and
# an SBOM of each, and SHA256SUMS. They replace those of an earlier run in OUT_DIR.
#
# Usage: deploy/package.sh BIN_DIR OUT_DIR [PROGRAM]    (both programs by default)
#
#   VERGE_PACKAGE_REVISION   the Debian revision, 1 by default
#   VERGE_PACKAGE_BUILD      the packages and features that cargo built, for the SBOM; --workspace by default
#   VERGE_PACKAGE_FAST=1     hardly compress, for tests
#   DEBFULLNAME, DEBEMAIL    the packages' maintainer
set -euo pipefail
umask 022

case "$#:${3:-}" in
    2:) programs=(verge verge-cloud) left_out='' ;;
    3:verge) programs=(verge) left_out=verge-cloud ;;
    3:verge-cloud) programs=(verge-cloud) left_out=verge ;;
    *) echo "usage: $0 BIN_DIR OUT_DIR [verge|verge-cloud]" >&2; exit 2 ;;
esac
for name in "${programs[@]}"; do
    [ -x "$1/$name" ] || { echo "$1/$name is missing: run make build" >&2; exit 2; }
done
PATH="$PATH:$(realpath "$1/..")/servers/bin"
command -v dh >/dev/null || { echo "debhelper is missing: run make package" >&2; exit 2; }
mkdir -p "$2"
bin="$(realpath "$1")"
out="$(realpath "$2")"
cd "$(dirname "$0")/.."

machine="$(uname -m)" architecture="$(dpkg --print-architecture)" target=host-tuple strip=strip emulator=()
if [[ "$machine" != aarch64 && "$(readelf -h "$bin/${programs[0]}")" = *AArch64* ]]; then
    machine=aarch64 architecture=arm64 target=aarch64-unknown-linux-gnu strip=aarch64-linux-gnu-strip
    # The program itself writes its version, man pages and completions.
    emulator=(qemu-aarch64 -L /usr/aarch64-linux-gnu)
    for tool in "$strip" "${emulator[0]}"; do
        command -v "$tool" >/dev/null || { echo "$tool is missing: run make package ARCH=arm64" >&2; exit 2; }
    done
fi

version="$("${emulator[@]}" "$bin/${programs[0]}" --version | cut -d' ' -f2)"
# A pre-release must sort before its release.
debian_version="${version/-/\~}-${VERGE_PACKAGE_REVISION:-1}"
maintainer="${DEBFULLNAME:-Verge maintainers} <${DEBEMAIL:-maintainers@verge.invalid}>"
SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}"
export SOURCE_DATE_EPOCH
gzip_level=6
export DEB_COMPRESSION=-Zxz
if [ -n "${VERGE_PACKAGE_FAST:-}" ]; then
    gzip_level=1
    DEB_COMPRESSION=-Znone
fi

work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
source_dir="$work/source"

# Lays out the files of program $1 as under /usr or /usr/local.
stage() {
    local name="$1" prefix="$source_dir/stage/$1"
    local share="$prefix/share" doc="$prefix/share/doc/$1" program=("${emulator[@]}" "$bin/$1")
    mkdir -p "$prefix"/{bin,lib/systemd/system,lib/sysctl.d} "$doc/examples" \
        "$share"/{man/man1,bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}

    "$strip" --remove-section=.comment -o "$prefix/bin/$name" "$bin/$name"
    if [[ "$("${program[@]}" --version)" = *'roadside build'* ]]; then
        [ -x "$bin/verge-tools" ] || { echo "$bin/verge-tools is missing: run make dist" >&2; exit 2; }
        mkdir -p "$prefix/libexec/verge"
        "$strip" --remove-section=.comment -o "$prefix/libexec/verge/verge-tools" "$bin/verge-tools"
    fi
    "${program[@]}" man "$share/man/man1" >/dev/null
    "${program[@]}" completions bash >"$share/bash-completion/completions/$name"
    "${program[@]}" completions zsh >"$share/zsh/site-functions/_$name"
    "${program[@]}" completions fish >"$share/fish/vendor_completions.d/$name.fish"
    sed 's|/usr/bin/verge|/usr/local/bin/verge|' "deploy/systemd/$name.service" \
        >"$prefix/lib/systemd/system/$name.service"
    cp deploy/systemd/sysctl.conf "$prefix/lib/sysctl.d/30-$name.conf"

    python3 deploy/copy-manual.py "$doc"
    cp "$work/$name.cdx.json" "$doc/sbom.cdx.json"
    cp "$work/$name.licenses" "$doc/THIRD-PARTY-LICENSES"
    cp "deploy/config/$name.toml" "$doc/examples/"
    cp -r edge-configs/{production,rules} "$doc/examples/"
    chmod -R u=rwX,go=rX "$prefix"
}

archive() {
    local top="$1-$version-$machine-linux"
    tar -C "$source_dir/stage" --transform="s|^$1|$top|" --sort=name --mtime="@$SOURCE_DATE_EPOCH" \
        --owner=0 --group=0 --numeric-owner -c "$1" | gzip -n "-$gzip_level" >"$work/$top.tar.gz"
}

# debhelper adds the dependencies on libraries, and the handling of units and configuration files.
debian_packages() {
    local debian="$source_dir/debian" name control
    mkdir "$debian"
    cp deploy/debian/{rules,copyright} deploy/systemd/*.service "$debian/"
    control="$(<deploy/debian/control)"
    echo "${control/@MAINTAINER@/"$maintainer"}" >"$debian/control"
    printf 'verge (%s) unstable; urgency=medium\n\n  * See changelog.gz.\n\n -- %s  %s\n' \
        "$debian_version" "$maintainer" "$(date -uR -d "@$SOURCE_DATE_EPOCH")" >"$debian/changelog"
    for name in "${programs[@]}"; do
        cp deploy/debian/postinst "$debian/$name.postinst"
        cp deploy/debian/postrm "$debian/$name.postrm"
        # dpkg-shlibdeps reads symbols only, and misses what the loader needs for packed relocations.
        if [[ "$(readelf -V "$bin/$name")" = *GLIBC_ABI_DT_RELR* ]]; then
            echo 'loader:Depends=libc6 (>= 2.36)' >"$debian/$name.substvars"
        fi
    done
    export DEB_RULES_REQUIRES_ROOT=no DH_OPTIONS="${left_out:+-N$left_out}"
    (cd "$source_dir" && MAKEFLAGS='' dpkg-architecture -f -a "$architecture" -c debian/rules binary) \
        >"$work/log" 2>&1 || { cat "$work/log" >&2; return 1; }
}

python3 deploy/sbom.py --target="$target" --build="${VERGE_PACKAGE_BUILD:---workspace}" "$work" "${programs[@]}"
for name in "${programs[@]}"; do
    stage "$name"
    archive "$name"
    mv "$work/$name.cdx.json" "$work/$name-$version.cdx.json"
done
debian_packages

rm -f "$out"/verge*.{deb,tar.gz,cdx.json}
mv "$work"/verge*.{deb,tar.gz,cdx.json} "$out/"
cd "$out"
sha256sum verge*.{deb,tar.gz,cdx.json} >SHA256SUMS
echo "packed in $out:" verge*.{deb,tar.gz,cdx.json}
