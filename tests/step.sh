#!/usr/bin/env bash
# Runs one step of `make test` or `make lint`, and prints its time.
#
# Usage: tests/step.sh NAME SECONDS COMMAND...    (0 seconds: no time limit)
name="$1" limit="$2"
shift 2
if [ "$limit" -eq 0 ]; then
    "$@"
else
    # `timeout` ends the step's whole process group, which Ctrl-C therefore does not reach.
    timeout --kill-after=10 "$limit" "$@" &
    trap 'kill $!; wait' INT TERM HUP
    wait $!
fi
status=$?
case "$status" in
    0) echo "== $name: $SECONDS s" ;;
    124) echo "== $name: FAILED, not finished within $limit s" >&2 ;;
    *) echo "== $name: FAILED after $SECONDS s" >&2 ;;
esac
exit "$status"
