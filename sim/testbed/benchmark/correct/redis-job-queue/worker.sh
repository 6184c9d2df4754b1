#!/bin/sh
# Squares numbers. A job stays in the queue until its result is stored, so it may run twice.
set -eu
redis() { timeout 10 redis-cli -e -h redis "$@"; }

handled=0
while [ "$handled" -lt 5 ]; do
    job=$(redis blmove jobs jobs left right 5)
    [ -n "$job" ] || continue
    redis hset results "$job" $((job * job)) >/dev/null
    redis lrem jobs 0 "$job" >/dev/null
    handled=$((handled + 1))
done
echo "recycling after $handled jobs"
