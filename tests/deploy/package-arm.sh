#!/usr/bin/env bash
# A program for 64-bit Arm gives a package and an archive for that machine.
# The program is a stand-in that links the node's libraries; `make cross` tests the real one.
#
# Usage: tests/deploy/package-arm.sh    (through make test-arm, which brings the tools)
# shellcheck source=tests/deploy/package-common.sh
source "$(dirname "$0")/package-common.sh"

step "pack a stand-in"
mkdir "$work/bin"
aarch64-linux-gnu-g++ -x c++ -o "$work/bin/verge" - <<'CPP'
#include <cmath>
#include <fstream>
#include <iostream>
int main(int count, char **words) {
    std::string command = words[1];
    if (command == "--version") std::cout << "verge 1.2.3 (roadside build)\n";
    if (command == "completions") std::cout << "# " << std::log(count) << "\n";
    if (command == "man") std::ofstream(std::string(words[2]) + "/verge.1") << ".TH verge 1\n";
}
CPP
cp "$work"/bin/{verge,verge-tools}
VERGE_PACKAGE_BUILD='-p verge --no-default-features' pack "$work/bin" "$work/out" verge
cd "$work/out"
sha256sum --quiet --check SHA256SUMS

step "the package, the archive and the SBOM"
package=verge_1.2.3-1_arm64.deb
same "$(dpkg-deb --field "$package" Architecture)" arm64
# The unit's own libraries, not the cross compiler's copies.
same "$(dpkg-deb --field "$package" Depends | sed 's/ ([^)]*)//g')" "adduser, libc6, libgcc-s1, libstdc++6"
dpkg-deb --extract "$package" "$work/root"
[ -s "$work/root/usr/share/man/man1/verge.1.gz" ] || fail "no man page"
tar -xzf verge-1.2.3-aarch64-linux.tar.gz -C "$work/root" --strip-components=1
for program in "$work/root"/{usr/,}{bin/verge,libexec/verge/verge-tools}; do
    same "$(qemu-aarch64 -L /usr/aarch64-linux-gnu "$program" --version)" "verge 1.2.3 (roadside build)"
done
grep -q '"name": "rustls"' verge-1.2.3.cdx.json || fail "the SBOM lacks rustls"
refused grep '"name": "ldap3"' verge-1.2.3.cdx.json
step "passed"
