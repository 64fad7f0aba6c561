# shellcheck shell=bash
# What the tests of packages and images share. Sourcing it makes $work, which is removed at the end.
set -euo pipefail

checkout="$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")"
work="$(mktemp -d)"
# A test's second argument is BUILD_DIR, where debhelper may be unpacked.
[ "$#" -lt 2 ] || PATH="$(realpath -m "$2")/servers/bin:$PATH"

# A test that starts more than background jobs redefines this.
tidy() { :; }
finish() {
    local job
    for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done
    wait
    tidy
    rm -rf --one-file-system "$work"
}
trap finish EXIT

step() { echo "== $1 ($SECONDS s)"; }
fail() { echo "FAILED: $*" >&2; exit 1; }
same() { [ "$1" = "$2" ] || fail "line ${BASH_LINENO[0]}: got '$1', expected '$2'"; }
refused() { if "$@" >/dev/null 2>&1; then fail "line ${BASH_LINENO[0]}: succeeded: $*"; fi; }

# Repeats a command until it succeeds, for up to a minute.
eventually() {
    local until=$((SECONDS + 60))
    while [ "$SECONDS" -lt "$until" ]; do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.2
    done
    "$@" || fail "line ${BASH_LINENO[0]}: never succeeded: $*"
}

pack() { VERGE_PACKAGE_FAST=1 "$checkout/deploy/package.sh" "$@" >/dev/null; }

# Runs a short demo with the command given, which stands for `verge`, in an empty folder.
short_demo() {
    local report
    report="$(cd "$(mktemp -d -p "$work")" && "$@" demo --vehicles 10 --seconds 10 --calm 2>&1)" || fail "the demo: $report"
    grep '^PASSED' <<<"$report" || fail "the demo: $report"
}

# Prints the directory of a small Debian with systemd, of this machine's release, made once in BUILD_DIR $1.
# Tests mount it read-only or copy it.
debian_root() {
    local release root
    release="$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)"
    root="$1/debian-$release"
    if [ ! -d "$root" ]; then
        rm -rf --one-file-system "$root.partial"
        mkdir -p "$1"
        mmdebstrap --quiet --variant=apt --include=systemd,systemd-sysv,dbus,adduser,ca-certificates \
            "$release" "$root.partial" >&2 || return
        mv "$root.partial" "$root"
    fi
    echo "$root"
}
