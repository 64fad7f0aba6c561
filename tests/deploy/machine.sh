#!/usr/bin/env bash
# `make run`, `make test` and `make lint` start, enable and remove nothing of the machine's.
# Needs neither root nor a network: apt reads a repository that is made here.
#
# Usage: tests/deploy/machine.sh BIN_DIR BUILD_DIR    (neither is changed)
# shellcheck source=tests/deploy/package-common.sh
source "$(dirname "$0")/package-common.sh"
cd "$checkout"
umask 022

# Neither these nor their dependencies add a unit, an init script or a cron job to Debian's base system.
# See to that before adding one; any other package belongs in deploy/unpack-servers.sh.
harmless=(curl build-essential pkg-config cmake clang lld libclang-dev libssl-dev zlib1g-dev python3
    git shellcheck iproute2 openssl valgrind file tzdata libfontconfig1)

script() {
    mkdir -p "$(dirname "$1")"
    printf '#!/bin/sh\n%s\n' "$2" >"$1"
    chmod +x "$1"
}

# Adds package $1 to the repository, with a program at path $2 and the control field $3.
offer() {
    local tree="$work/trees/$1" deb="$work/repository/$1.deb"
    script "$tree/$2" 'echo "unpacked $*"'
    script "$tree/DEBIAN/preinst" "touch '$work/ran'"
    printf 'Package: %s\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: none\n%s\n' "$1" "$3" \
        >"$tree/DEBIAN/control"
    dpkg-deb --root-owner-group --build "$tree" "$deb" >/dev/null
    printf '%s\nFilename: %s\nSize: %s\nSHA256: %s\n\n' "$(<"$tree/DEBIAN/control")" "$1.deb" \
        "$(stat -c %s "$deb")" "$(sha256sum <"$deb" | cut -d' ' -f1)" >>"$work/repository/Packages"
}

unpacking() {
    local build="$work/build folder" system="$work/system"
    mkdir -p "$work/repository" "$system"/etc/apt/{apt.conf,preferences,sources.list}.d
    offer haproxy usr/sbin/haproxy $'Depends: libverge-test\nConflicts: dpkg'
    offer libverge-test usr/lib/libverge-test.so 'Section: libs'
    echo "deb [trusted=yes] copy:$work/repository ./" >"$system/etc/apt/sources.list"
    # With no dpkg to call, a faulty script cannot harm the real machine.
    cat >"$work/apt.conf" <<CONF
Dir "$system";
Dir::Bin::dpkg "/bin/false";
APT::Update::Post-Invoke { "touch '$work/ran'"; };
CONF
    local -x APT_CONFIG="$work/apt.conf"

    # A run that fails halfway does not count as done.
    mv "$work/repository/libverge-test.deb" "$work/"
    refused deploy/unpack-servers.sh "$build" haproxy
    mv "$work/libverge-test.deb" "$work/repository/"
    script "$work/own/influxd" 'echo own'
    PATH="$work/own:$PATH" deploy/unpack-servers.sh "$build" haproxy influxdb >/dev/null
    same "$("$build/servers/bin/haproxy" -v)" "unpacked -v"
    same "$("$build/servers/bin/influxd")" own
    [ -e "$build/servers/haproxy/root/usr/lib/libverge-test.so" ] || fail "a library was left out"
    [ ! -e "$work/ran" ] || fail "a maintainer script or a hook of apt ran"
    same "$(find "$system" -type f)" "$system/etc/apt/sources.list"

    rm -r "$work/repository"
    same "$(PATH="$work/own:$PATH" deploy/unpack-servers.sh "$build" haproxy influxdb 2>&1)" ""
}

step "servers are unpacked, once, and not installed"
if command -v apt-get >/dev/null; then unpacking; else echo "SKIPPED: no apt here"; fi

step "installing removes nothing"
script "$work/mock/sudo" 'exec "$@"'
script "$work/mock/apt-get" "case \"\$*\" in -s*rival) echo 'Remv mysql-server [8]' ;; install*) echo \"\$*\" >'$work/installed' ;; esac"
said="$(PATH="$work/mock:$PATH" deploy/install-packages.sh verge-rival 2>&1)" && fail "a conflict was accepted"
same "$said" "nothing was installed: apt would remove mysql-server to install verge-rival"
[ ! -e "$work/installed" ] || fail "apt was told to install"
PATH="$work/mock:$PATH" deploy/install-packages.sh verge-friend >/dev/null
grep -q -e --no-remove "$work/installed" || fail "apt may remove packages"

step "the three commands install no service"
MAKEFLAGS='' make --dry-run run test lint CARGO=true >"$work/commands"
asked="$(grep -oP 'install-packages\.sh \K[^;&|]*' "$work/commands")" || fail "no call of install-packages.sh was found"
for package in $asked; do
    [[ " ${harmless[*]} " = *" $package "* ]] || fail "$package may bring a service: see the list in $0"
done
changes='^[^#`]*\b(apt(-get)? .*(install|remove|purge)|dpkg -i|systemctl|sudo|useradd|sysctl -w)\b'
if grep -rIE "$changes" "$work/commands" .ci deploy/{build-rocksdb,package}.sh \
    tests/{conformance,dashboard,processes,v2x} tests/deploy/{haproxy,monitoring,package}*; then
    fail "these lines change the machine"
fi
if grep -rE '"/usr/s?bin/(mosquitto|haproxy|maria|redis|slap|influx|clickhouse|prom|nft)' tests/processes; then
    fail "these lines need an installed server: use programs::installed"
fi

step "a build folder with spaces is refused before anything is installed"
said="$(MAKEFLAGS='' make --dry-run run CARGO_TARGET_DIR="$work/build folder" 2>&1)" && fail "it was accepted"
[[ "$said" = *"set CARGO_TARGET_DIR"* && "$said" != *install-packages* ]] || fail "$said"
step "passed"
