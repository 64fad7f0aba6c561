#!/usr/bin/env bash
# Installs, upgrades and purges the Debian packages, then installs the archives, in a throwaway Debian
# that runs systemd and has no network. Needs root, mmdebstrap, systemd-nspawn and lintian.
#
# Usage: tests/deploy/install.sh BIN_DIR BUILD_DIR
# shellcheck source=tests/deploy/package-common.sh
source "$(dirname "$0")/package-common.sh"
[ "$(id -u)" -eq 0 ] || fail "this test needs root"

step "pack two revisions"
VERGE_PACKAGE_REVISION=1 pack "$1" "$work/packages/old"
VERGE_PACKAGE_REVISION=2 pack "$1" "$work/packages/new"
# The suppressed errors come from VERGE_PACKAGE_FAST.
lintian --allow-root --fail-on error \
    --suppress-tags uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball \
    "$work"/packages/new/verge_*.deb

step "boot"
base="$(debian_root "$2")"
cp -a "$base" "$work/root"
options=(--quiet --register=no --private-network --link-journal=no --console=passive --machine="verge-test-$$")
[ -d /run/systemd/system ] || options+=(--keep-unit)
systemd-nspawn "${options[@]}" --directory="$work/root" --bind-ro="$work/packages:/packages" --boot \
    >"$work/console" 2>&1 &
machine=$!
inside() {
    nsenter --target "$(pgrep -P "$machine" -x systemd)" --all --root --wd \
        env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive "$@"
}
script() { inside bash -euo pipefail -c "$1"; }
ctl() { inside verge ctl --api-key-file /etc/verge/admin.secret "$@"; }
property() { inside systemctl show --value --property "$2" "$1"; }
logged() { inside journalctl --quiet --unit "$1" --grep "$2"; }
commands_of() {
    awk -v heading="## $2" '/^## / { on = ($0 == heading) } on && /^```/ { code = !code; next } on && code' "$checkout/docs/$1"
}
(eventually inside systemctl is-active multi-user.target) || fail "no boot: $(cat "$work/console")"

step "beside another broker, the service gives up and is disabled"
script 'dpkg-deb --extract /packages/old/verge_*.deb /opt/other'
inside systemd-run --quiet --unit=other --service-type=notify /opt/other/usr/bin/verge run --data-dir /opt/other/data
said="$(script 'apt-get install -qq --no-install-recommends /packages/old/verge_*.deb 2>&1')"
[[ "$said" = *"a port is taken"* ]] || fail "$said"
same "$(property verge SubState) $(property verge UnitFileState)" "failed disabled"
script 'systemctl stop other; systemctl reset-failed verge; apt-get purge -qq verge >/dev/null'

step "install: the node serves on loopback as its own user, and its API needs the key"
script 'apt-get install -qq --no-install-recommends /packages/old/*.deb >/dev/null'
same "$(property verge ActiveState) $(property verge UnitFileState)" "active enabled"
same "$(property verge-cloud ActiveState) $(property verge-cloud UnitFileState)" "inactive disabled"
same "$(inside stat -c %U "/proc/$(property verge MainPID)")" verge
same "$(inside stat -c '%U:%G %a' /etc/verge/admin.secret /var/lib/verge | xargs)" "root:verge 640 verge:verge 700"
ctl clients >/dev/null
refused inside verge ctl clients
for name in verge verge-cloud; do
    same "$(inside systemd-analyze verify --man=no "$name.service" 2>&1)" ""
    [[ "$(property "$name" After)" = *time-sync.target* ]] || fail "$name starts before the clock is set"
    inside systemd-analyze security --offline=yes --threshold=20 "/lib/systemd/system/$name.service" | tail -n 1
done

step "back up and restore, as docs/operate/backup.md does"
inside verge pub -t saved -m before -q 1 -r
script "$(commands_of operate/backup.md 'Back up and restore' | grep -v s3://)" >/dev/null
same "$(inside verge sub -t saved -C 1 -W 30)" before

step "reload applies a change, and fails on an invalid file"
pid="$(property verge MainPID)"
script 'cp /etc/verge/verge.toml /root/valid.toml; echo nonsense >>/etc/verge/verge.toml'
refused inside systemctl reload verge
printf '[[listeners]]\nurl = "tcp://127.0.0.1:1884"\n' | script 'cat /root/valid.toml - >/etc/verge/verge.toml'
inside systemctl reload verge
url=(--url tcp://127.0.0.1:1884)
eventually inside verge pub "${url[@]}" -t kept -m retained -q 1 -r
same "$(property verge MainPID)" "$pid"

step "the cloud tier joins with the shipped configuration and a certificate"
# shellcheck disable=SC2016 # The inner shell expands them.
script '
    cd /root
    verge pki init
    for pair in "verge:$(uname -n)" verge-cloud:cloud-1; do
        name="${pair%:*}" id="${pair#*:}"
        verge pki issue node "$id"
        install -m 640 -g "$name" "$id.pem" "/etc/$name/mesh.pem"
        install -m 640 -g "$name" "$id.key" "/etc/$name/mesh.key"
        install -m 640 -g "$name" verge-ca/ca.pem "/etc/$name/mesh-ca.pem"
        install -m 640 -g "$name" verge-ca/crl.pem "/etc/$name/mesh-crl.pem"
    done
    cat >>/etc/verge/verge.toml <<END
[uplink]
select = ["v2x/#"]
[mesh]
listen = "127.0.0.1:7883"
cert = "/etc/verge/mesh.pem"
key = "/etc/verge/mesh.key"
ca = "/etc/verge/mesh-ca.pem"
END
    systemctl restart verge
    systemctl enable --quiet --now verge-cloud
    systemctl reload verge-cloud' >/dev/null
in_lake() {
    inside verge-cloud query 'SELECT topic FROM messages' --lake /var/lib/verge-cloud/lake | grep "$1"
}
inside verge pub "${url[@]}" -t v2x/before -m '{}' -q 1
eventually in_lake v2x/before
same "$(property verge-cloud NRestarts)" 0

step "an upgrade restarts both, and keeps settings, keys, sessions and tables"
inside verge sub "${url[@]}" -i car-7 -c -q 1 -t command -W 1
inside verge pub "${url[@]}" -t command -m queued -q 1
settings() { script 'cat /etc/verge/* /etc/verge-cloud/* | sha256sum'; }
before="$(settings)"
node_pid="$(property verge MainPID)"
cloud_pid="$(property verge-cloud MainPID)"
script 'apt-get install -qq --no-install-recommends /packages/new/*.deb >/dev/null'
same "$(settings)" "$before"
[ "$(property verge MainPID)" != "$node_pid" ] || fail "the node was not restarted"
[ "$(property verge-cloud MainPID)" != "$cloud_pid" ] || fail "the cloud tier was not restarted"
same "$(inside verge sub "${url[@]}" -t kept -C 1 -W 30)" retained
same "$(inside verge sub "${url[@]}" -i car-7 -c -q 1 -t command -C 1 -W 30)" queued
inside verge pub "${url[@]}" -t v2x/after -m '{}' -q 1
eventually in_lake v2x/after
in_lake v2x/before >/dev/null

step "a node that is killed comes back, and one that is stopped ends cleanly"
inside systemctl kill --signal KILL verge
restarted() { [ "$(property verge NRestarts) $(property verge ActiveState)" = "1 active" ]; }
eventually restarted
inside systemctl stop verge verge-cloud
for name in verge verge-cloud; do
    same "$(property "$name" Result) $(property "$name" ExecMainStatus)" "success 0"
    refused logged "$name" 'not permitted|Permission denied|Read-only'
done

step "the demo, as a user without rights"
demo_as_nobody() { inside setpriv --reuid nobody --regid nogroup --clear-groups env -C /mnt HOME=/nonexistent verge "$@"; }
short_demo demo_as_nobody

step "remove keeps everything; purge keeps backups, tables and the operator's files"
inside systemctl start verge
script 'apt-get remove -qq verge verge-cloud >/dev/null'
same "$(property verge ActiveState)" inactive
same "$(settings)" "$before"
[ -n "$(inside ls /var/lib/verge)" ] || fail "remove deleted the data"
script 'apt-get purge -qq verge verge-cloud >/dev/null 2>&1'
refused inside test -e /var/lib/verge
same "$(inside ls /var/lib/verge-cloud) $(inside ls /var/backups/verge)" "lake monday"
same "$(inside ls /etc/verge | xargs)" "mesh-ca.pem mesh-crl.pem mesh.key mesh.pem"
same "$(inside find /etc/systemd -name 'verge*')" ""

step "the service enrols, keeps a program from the mesh through a kill, and goes back from one that ends"
# shellcheck disable=SC2016 # The inner shell expands them.
script '
    apt-get install -qq --no-install-recommends /packages/new/verge_*.deb >/dev/null
    systemctl stop verge
    rm -r /var/lib/verge
    cd /opt
    verge init desk --node-id desk --advertise 127.0.0.1:7400 --listen tls://127.0.0.1:8884 --admin 127.0.0.1:18084
    systemd-run --quiet --unit=desk --service-type=notify verge run --config /opt/desk/verge.toml --listen tls://127.0.0.1:8885
    export VERGE_ADMIN=127.0.0.1:18084 VERGE_API_KEY_FILE=/opt/desk/admin.secret
    verge ctl config set fleet.rejoin_timeout=20s
    verge ctl join-token rsu-1 2>/dev/null | install -m 640 -g verge /dev/stdin /etc/verge/token
    cat >>/etc/verge/verge.toml <<END
[mesh]
join = ["127.0.0.1:7400"]
[fleet]
join_token_file = "/etc/verge/token"
release_keys = ["$(verge program key release.key)"]
END
    systemctl start verge
    { cat /usr/bin/verge; echo another build; } >good
    chmod +x good
    verge program sign good --key release.key
    cp /usr/bin/false bad
    verge program sign bad --key release.key --program-version 99.0.0' >/dev/null
desk() { inside verge ctl --admin 127.0.0.1:18084 --api-key-file /opt/desk/admin.secret "$@"; }
has_update() { desk program | grep -E "^rsu-1 .* $1"; }
good="$(inside sha256sum /opt/good | cut -c 1-12)"
eventually has_update current
pid="$(property verge MainPID)"
desk program add /opt/good.signed --role rsu >/dev/null
eventually has_update "current +$good"
same "$(property verge MainPID) $(property verge NRestarts)" "$pid 0"
inside systemctl reload verge
inside systemctl kill --signal KILL verge
eventually restarted
eventually has_update "current +$good"
desk program add /opt/bad.signed --role rsu >/dev/null
eventually has_update "failed +$good"
same "$(property verge NRestarts) $(property verge ActiveState)" "1 active"
inside systemctl stop verge desk
same "$(property verge Result) $(property verge ExecMainStatus)" "success 0"
refused logged verge 'not permitted|Permission denied|Read-only'
script 'apt-get purge -qq verge >/dev/null 2>&1'

step "the archives, as docs/operate/install.md installs them"
script 'rm -r /etc/verge /var/backups/verge; userdel verge'
script "cd /packages/new; $(commands_of operate/install.md Archives)" >/dev/null 2>"$work/errors" || fail "$(cat "$work/errors")"
same "$(inside readlink "/proc/$(property verge MainPID)/exe")" /usr/local/bin/verge
ctl clients >/dev/null
inside systemctl reload verge
short_demo demo_as_nobody
step "passed"
