#!/bin/sh
# Installs Debian packages that are not there yet; says what it does, and does nothing if nothing is missing.
# It never removes a package. Packages that bring a service or a timer belong in unpack-servers.sh.
set -eu

missing=""
for package in "$@"; do
    if ! dpkg-query -W -f='${Status}' "$package" 2>/dev/null | grep -q 'ok installed'; then
        missing="$missing $package"
    fi
done
[ -n "$missing" ] || exit 0

if ! command -v apt-get >/dev/null 2>&1; then
    echo "not a Debian system: please install the equivalents of$missing" >&2
    exit 0
fi
as_root=""
if [ "$(id -u)" -ne 0 ]; then
    if ! command -v sudo >/dev/null 2>&1; then
        echo "please install, as root: apt-get install$missing" >&2
        exit 2
    fi
    as_root="sudo"
fi
$as_root apt-get update -qq
# shellcheck disable=SC2086
removed="$(apt-get -s install --no-install-recommends $missing | awk '/^(Remv|Purg) / { printf " %s", $2 }')"
if [ -n "$removed" ]; then
    echo "nothing was installed: apt would remove$removed to install$missing" >&2
    exit 2
fi
echo "installing$missing"
# needrestart, where it is installed, would restart the machine's services.
# shellcheck disable=SC2086
$as_root env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 \
    apt-get install -y -qq --no-remove --no-install-recommends $missing >/dev/null
