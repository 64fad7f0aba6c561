#!/usr/bin/env bash
# Unpacks the servers and tools of the tests from Debian's packages, because installing them would
# start services. Needs no root, runs no maintainer script and writes below BUILD_DIR/servers only:
#
#   bin/         every program, to be put on PATH
#   NAME/root/   the packages' files, with the libraries that the machine lacks
#   NAME/bin/    wrappers, which also work in a copy of NAME/
#
# Where apt has no package, the machine's own program serves. One that is missing there too is
# named, and fails only the tests that need it.
#
# Usage: deploy/unpack-servers.sh BUILD_DIR [NAME...]    (all by default)
set -euo pipefail
umask 022
export LC_ALL=C

all=(haproxy mosquitto postgresql mariadb-server redis-server slapd influxdb clickhouse-server
    prometheus chromium debhelper nftables e2fsprogs)

# Sets, for NAME $1: the `packages` to ask for, a pattern for the dependencies that are `parts` of
# it, its `programs`, and whether it is a `tool`, which is unpacked only if the machine lacks it.
describe() {
    packages=("$1") parts="$1" programs=("$1") tool=false
    case "$1" in
        haproxy | nats-server | nginx) ;;
        mosquitto) packages+=(mosquitto-clients) programs+=(mosquitto_{passwd,pub,sub}) ;;
        postgresql) parts='postgresql-(client-)?[0-9]+' programs=(postgres initdb psql) ;;
        mariadb-server) parts='mariadb-(server|client-core).*' programs=(mariadbd mariadb mariadb-install-db) ;;
        redis-server) parts=redis-tools programs+=(redis-cli) ;;
        slapd) programs+=(slapadd) ;;
        influxdb) programs=(influxd) ;;
        clickhouse-server) parts=clickhouse-common ;;
        prometheus) parts=promtool programs+=(promtool) ;;
        chromium) parts=chromium-common tool=true ;;
        debhelper) parts='libdebhelper-perl|dh-.*|man-db' programs=(dh) tool=true ;;
        nftables) programs=(nft) tool=true ;;
        e2fsprogs) programs=(mke2fs) tool=true ;;
        *) echo "$0: $1 is none of: ${all[*]}" >&2; exit 2 ;;
    esac
}

# Prints the path of the machine's own program $1.
on_machine() {
    local folders folder
    IFS=: read -ra folders <<<"$PATH"
    for folder in "${folders[@]}" /usr/sbin /sbin /usr/lib/postgresql/*/bin; do
        if [[ "$folder" = /* && "$folder" != */servers/bin && ! "$folder" -ef bin && -x "$folder/$1" ]]; then
            echo "$folder/$1"
            return
        fi
    done
    return 1
}

# This apt knows of no installed package, so nothing conflicts.
private_apt() {
    apt-get -q -c "$work/apt.conf" -o Dir::State::lists="$work/lists" -o Dir::State::status="$work/status" \
        -o Dir::State::extended_states="$work/states" -o Dir::Cache="$work" -o Dir::Cache::pkgcache=cache.bin \
        -o Dir::Log="$work" -o Acquire::Languages=none -o Acquire::Retries=3 "$@"
}

fetch_lists() {
    [ ! -d "$work" ] || return 0
    mkdir -p "$work/lists/partial"
    : >"$work/status"
    # The machine's hooks refresh its own caches and wake its services.
    printf '#clear %s;\n' APT::Update APT::Install AptCli::Hooks >"$work/apt.conf"
    lists_are_whole=true
    if ! private_apt update -o APT::Update::Error-Mode=any >"$work/log" 2>&1; then
        lists_are_whole=false
        echo "apt-get update failed: $(grep -m1 '^E:' "$work/log")" >&2
    fi
}

# Prints a wrapper for the program at path $1 below root/.
# shellcheck disable=SC2016
wrapper() {
    local folder libraries='' options=''
    for folder in lib/*-linux-* usr/lib/*-linux-*{,/pulseaudio} usr/lib{,/man-db,/clickhouse}; do
        [ ! -d "$folder" ] || libraries+="${libraries:+:}\$root/$folder"
    done
    echo '#!/bin/sh'
    echo 'self="$(/bin/readlink -f "$0")"'
    echo 'root="${self%/bin/*}/root"'
    [ -z "$libraries" ] || echo "export LD_LIBRARY_PATH=\"$libraries\""
    case "${1##*/}" in
        dh) echo 'export PATH="$root/usr/bin:$PATH" PERL5LIB="$root/usr/share/perl5" DH_DATAFILES="$root/usr/share/debhelper"' ;;
        mariadbd) options=' --basedir="$root/usr"' ;;
        # It splits its base folder at spaces. Its --datadir must therefore be absolute.
        mariadb-install-db) echo 'cd "$root" || exit'; options=' --basedir=./usr' ;;
    esac
    echo "exec \"\$root/$1\" \"\$@\"$options"
}

# Makes the folder of NAME $1, which appears whole or not at all. It has no programs if apt offers none.
unpack() {
    local draft="$work/$1" wanted=() plan package version file program
    fetch_lists
    mkdir -p "$draft/bin" "$draft/debs"
    # What must still hold for the folder to serve: this recipe, and the libraries left to the machine.
    echo "$recipe" >"$draft/needs"
    if plan="$(private_apt -s install --no-install-recommends "${packages[@]}" 2>/dev/null)"; then
        echo "unpacking $1 into $PWD"
        while read -r package version; do
            if [[ " ${packages[*]} " = *" $package "* || "$package" =~ ^($parts)$ ]]; then
                wanted+=("$package")
            # The C library must match the machine's loader. LLVM and Mesa serve only JIT and GPUs.
            elif [[ "$package" != lib* || "$package" =~ ^lib(c6|c-|llvm|z3|gl1-mesa) ]]; then
                continue
            elif grep -qxF "$package $version" <<<"$installed"; then
                echo "$package" >>"$draft/needs"
            # Any version: dpkg-shlibdeps must find the machine's libraries to name their packages.
            elif [ "$1" = debhelper ] && grep -q "^$package " <<<"$installed"; then
                echo "$package" >>"$draft/needs"
            else
                wanted+=("$package")
            fi
        done < <(sed -nE 's/^Inst ([^ ]+) \(([^ ]+).*/\1 \2/p' <<<"$plan")
        (cd "$draft/debs" && private_apt download "${wanted[@]}") >"$work/log" 2>&1 ||
            { echo "cannot download $1: $(grep -m1 '^E:' "$work/log")" >&2; exit 1; }
        for file in "$draft"/debs/*.deb; do dpkg-deb --extract "$file" "$draft/root"; done
        (
            cd "$draft/root"
            rm -rf usr/share/{doc,man,locale} usr/lib/postgresql/*/lib/{bitcode,llvmjit*}
            find . -type f -perm /6000 -exec chmod ug-s {} +
            for program in "${programs[@]}"; do
                for file in usr/{lib/chromium,lib/postgresql/*/bin,sbin,bin}/"$program"; do
                    [ -x "$file" ] || continue
                    wrapper "$file" >"../bin/$program"
                    chmod +x "../bin/$program"
                    break
                done
            done
        )
    elif ! "$lists_are_whole"; then
        return
    fi
    rm -r "$draft/debs"
    [ ! -e "$1" ] || mv "$1" "$draft.old"
    mv "$draft" "$1"
}

is_unpacked() {
    [ -f "$1/needs" ] && ! grep -qvxF -e "$recipe" -e "$(cut -d' ' -f1 <<<"$installed")" "$1/needs"
}

link_programs() {
    local program path missing=()
    for program in "${programs[@]}"; do
        path="../$1/bin/$program"
        if [ -x "bin/$path" ] || path="$(on_machine "$program")"; then
            [ "$(readlink "bin/$program")" = "$path" ] || ln -sfn "$path" "bin/$program"
        else
            rm -f "bin/$program"
            missing+=("$program")
        fi
    done
    [ "${#missing[@]}" -eq 0 ] || echo "no package of $1 to unpack: its tests need ${missing[*]} on PATH" >&2
}

[[ -n "${1:-}" && "$1" != -* ]] || { echo "usage: $0 BUILD_DIR [NAME...]" >&2; exit 2; }
servers="$1/servers"
shift
[ "$#" -gt 0 ] || set -- "${all[@]}"
for name; do describe "$name"; done
recipe="$(cksum <"$0")"

mkdir -p "$servers/bin"
cd "$servers"
exec 9>lock
flock 9
work="$PWD/partial"
rm -rf "$work"
trap 'rm -rf "$work"' EXIT

has_apt=false
if command -v apt-get >/dev/null; then
    has_apt=true
    installed="$(dpkg-query -W -f='${db:Status-Status} ${Architecture} ${Package} ${Version}\n' |
        sed -nE "s/^installed (all|$(dpkg --print-architecture)) //p")"
fi
for name; do
    describe "$name"
    if "$tool" && on_machine "${programs[0]}" >/dev/null; then
        rm -rf "${name:?}/needs" "$name"
    elif "$has_apt" && ! is_unpacked "$name"; then
        unpack "$name"
    fi
    link_programs "$name"
done
