#!/usr/bin/env bash
# The node's package and archive hold what they should, and the unpacked program runs outside the checkout.
# Needs no root; install.sh installs the packages.
#
# Usage: tests/deploy/package.sh BIN_DIR BUILD_DIR
# shellcheck source=tests/deploy/package-common.sh
source "$(dirname "$0")/package-common.sh"
bin="$(realpath "$1")"

step "pack verge"
pack "$bin" "$work/out" verge
cd "$work/out"
sha256sum --quiet --check SHA256SUMS
same "$(wc -l <SHA256SUMS)" 3

step "the package and the SBOM"
same "$(dpkg-deb --info verge_*.deb conffiles)" /etc/verge/verge.toml
depends="adduser, libc6"
[ "$(uname -m)" = x86_64 ] || depends+=", libgcc-s1, libstdc++6"
same "$(dpkg-deb --field verge_*.deb Depends | sed 's/ ([^)]*)//g')" "$depends"
dpkg-deb --contents verge_*.deb >"$work/contents"
for file in bin/verge verge.service man1/verge.1.gz man1/verge-run.1.gz completions/verge _verge verge.fish \
    copyright THIRD-PARTY-LICENSES.gz sbom.cdx.json usr/lib/sysctl.d/30-verge.conf; do
    grep -q "root/root.*/$file\$" "$work/contents" || fail "the package lacks $file"
done
python3 - verge-*.cdx.json <<'PYTHON'
import json, sys
bill = json.load(open(sys.argv[1]))
names = {component["name"] for component in bill["components"]}
assert {"librocksdb-sys", "rustls", "verge-mesh"} <= names
assert not {"deltalake", "proptest", "bindgen"} & names
assert all(component["licenses"] for component in bill["components"])
PYTHON

step "a purge keeps the directory of verge init, with the mesh's CA"
state="$work/purged/var/lib/verge"
"$bin/verge" init "$state/mesh" >/dev/null
"$bin/verge" pki init --ca "$state/client-ca" >/dev/null
mkdir "$state/store"
sed -E "s|#PACKAGE#|verge|; s#\"/(etc|var)/#\"$work/purged/\1/#g" "$checkout/deploy/debian/postrm" >"$work/postrm"
refused grep -E '[ "]/(etc|var)/' "$work/postrm"
sh "$work/postrm" purge >/dev/null
same "$(cd "$state" && echo * */ca.key mesh/ca/ca.key)" "client-ca mesh client-ca/ca.key mesh/ca/ca.key"

step "the installed manual has what it links to"
mkdir "$work/prefix" "$work/node"
tar -xzf verge-*.tar.gz -C "$work/prefix" --strip-components=1
dpkg-deb --extract verge_*.deb "$work/root"
ln -s /usr/share/common-licenses "$work/root/usr/share/"
python3 - "$work"/{prefix,root/usr}/share/doc/verge <<'PYTHON'
import pathlib, re, sys
for root in sys.argv[1:]:
    links = [
        page.parent / link
        for page in pathlib.Path(root).rglob("*.md")
        for link in re.findall(r"\]\(([^\s:#)]+)[#)]", re.sub(r"(?s)```.*?```|`[^`\n]*`", "", page.read_text()))
    ]
    broken = [str(link) for link in links if not link.exists()]
    assert links and not broken, broken
PYTHON

step "the archive: readiness, reload, a taken port and stop"
verge="$work/prefix/bin/verge"
bash -n "$work/prefix/share/bash-completion/completions/verge"
cd "$work/node"
"$checkout/tests/deploy/package-notify.py" "$work/prefix"

step "the archive: the demo"
ln -s "$bin/verge-cloud" "$work/prefix/bin/"
short_demo "$verge"
step "passed"
