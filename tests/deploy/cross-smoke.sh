#!/usr/bin/env bash
# A node starts, queues a message, stops cleanly, and delivers the message after a restart.
#
# Usage: tests/deploy/cross-smoke.sh [EMULATOR ARGUMENT...] VERGE
verge=("$@")
# The common part would take the second argument for a directory.
set --
# shellcheck source=tests/deploy/package-common.sh
source "$(dirname "$0")/package-common.sh"

start() {
    rm -f "$work/out"
    "${verge[@]}" run --data-dir "$work/data" --listen tcp://127.0.0.1:0 --admin 127.0.0.1:0 \
        --set log.level=warn >"$work/out" &
    node=$!
    eventually grep '^ready' "$work/out"
    url="$(grep -o 'tcp://[0-9.:]*' "$work/out")"
}
stop() {
    kill "$node"
    wait "$node" || fail "the node ended with status $?"
}

step "start, subscribe, publish, stop"
start
"${verge[@]}" pub --url "$url" -t road/1 -m slippery -q 1 -r
same "$("${verge[@]}" sub --url "$url" -i car-7 -c -q 2 -t 'road/#' -C 1 -W 60)" slippery
"${verge[@]}" pub --url "$url" -t road/2 -m closed -q 2
stop

step "start again, receive, stop"
start
delivered() { "${verge[@]}" sub --url "$url" -i car-7 -c -q 2 -t other -W 2 | grep -x closed; }
eventually delivered
stop
step "passed"
