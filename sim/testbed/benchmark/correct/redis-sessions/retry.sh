#!/bin/sh
# Runs a command until it succeeds, and prints the output of that attempt.
for delay in 0.25 0.5 1 2 4 8 16 0; do
    if output=$("$@"); then
        echo "$output"
        exit 0
    fi
    sleep "$delay"
done
echo "giving up: $*" >&2
exit 1
