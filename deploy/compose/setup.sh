#!/usr/bin/env bash
# Makes the certificates and keys of compose.yaml in deploy/compose/secrets, unless that exists.
#
# Usage: deploy/compose/setup.sh [NAME...]    further DNS names or addresses that clients dial
#
# It runs $VERGE, or else verge from PATH, or else the checkout's build.
set -euo pipefail
here="$(realpath "$(dirname "$0")")"
secrets="$here/secrets"
if [ -e "$secrets" ]; then
    echo "$secrets exists: nothing changed"
    exit 0
fi
verge="${VERGE:-$(command -v verge || echo "${CARGO_TARGET_DIR:-$here/../../target}/release/verge")}"
verge="$(command -v "$verge")" || { echo "verge is missing: run make node, or set VERGE" >&2; exit 2; }
verge="$(realpath "$verge")"

# Only its owner can enter this directory. That protects the members' files, which are readable by
# all because the containers run as another user and mount only their own subdirectory.
work="$(mktemp -d "$secrets.XXXXXX")"
trap 'rm -rf "$work"' EXIT
cd "$work"
pki() { "$verge" pki "$@" >/dev/null; }

pki init --ca mesh-ca
pki init --ca client-ca
for member in regional-1 rsu-1 rsu-2 cloud-1; do
    pki issue node "$member" --ca mesh-ca --out "$member"
    pki issue server localhost 127.0.0.1 "$member" "$@" --ca mesh-ca --out "$member"
    for kind in pem key; do
        mv "$member/$member.$kind" "$member/mesh.$kind"
        mv "$member/localhost.$kind" "$member/server.$kind"
    done
    rm "$member/ca.pem"
    for ca in mesh client; do
        cp "$ca-ca/ca.pem" "$member/$ca-ca.pem"
        cp "$ca-ca/crl.pem" "$member/$ca-crl.pem"
    done
    head -c 33 /dev/urandom | base64 >"$member/admin.secret"
    chmod -R u=rwX,go=rX "$member"
done
for client in car-1 car-2 fleet-operator; do
    pki issue client "$client" --ca client-ca --out clients
done
# Clients verify the servers, whose certificates come from the mesh's CA.
cp mesh-ca/ca.pem clients/ca.pem
chmod -R u=rwX,go=rX "$here/config"

mv "$work" "$secrets"
echo "made $secrets; the dashboard's user is admin, with the password in regional-1/admin.secret"
