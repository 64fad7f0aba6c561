#!/usr/bin/env bash
# Builds deploy/Containerfile with buildah on a Debian from mmdebstrap, runs it, and runs the Compose
# file's mesh from it. Needs root and micromamba, and no registry or container engine.
#
# Usage: tests/deploy/container.sh BIN_DIR BUILD_DIR
# shellcheck source=tests/deploy/package-common.sh
source "$(dirname "$0")/package-common.sh"
[ "$(id -u)" -eq 0 ] || fail "this test needs root"
bin="$(realpath "$1")"

compose="$(realpath -m "$2")/compose/bin/docker-compose"
[ -x "$compose" ] || micromamba create -q -y -p "$2/compose" -c conda-forge docker-compose
base="$(debian_root "$2")"

export BUILDAH_ISOLATION=chroot
buildah() { command buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs "$@"; }
tidy() { buildah rm --all >/dev/null || true; }

step "build the image"
pack "$bin" "$work/package"
container="$(buildah from scratch)"
buildah add --quiet "$container" "$base" /
buildah commit --quiet --rm "$container" localhost/base >/dev/null
buildah build --pull-never --build-arg BASE=localhost/base -f "$checkout/deploy/Containerfile" \
    -t localhost/verge "$work/package" >"$work/log" 2>&1 || fail "$(cat "$work/log")"

step "it runs the demo, and not as root"
container="$(buildah from --pull-never localhost/verge)"
same "$(buildah run "$container" id -u)" 65532
short_demo buildah run "$container" verge

step "the Compose file"
mkdir -p "$work/deploy/compose"
cp "$checkout/deploy/compose.yaml" "$work/deploy/"
cp -r "$checkout"/deploy/compose/{config,setup.sh} "$work/deploy/compose/"
VERGE="$bin/verge" "$work/deploy/compose/setup.sh" >/dev/null
same "$(stat -c %a "$work/deploy/compose/secrets")" 700
env -u VERGE_BIND "$compose" -f "$work/deploy/compose.yaml" config --format json >"$work/compose.json"
buildah inspect --type image localhost/verge >"$work/image.json"
unshare --mount --net "$checkout/tests/deploy/compose.py" "$work" "$(buildah mount "$container")"
step "passed"
