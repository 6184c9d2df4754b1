#!/bin/sh
# Usage: request.sh HOST PORT LINE. Prints the reply, or gives up after about 45 seconds.
for delay in 0.5 1 2 4 4 4 4 4 4 4 4 4 4 0; do
    reply=$(echo "$3" | timeout 3 nc "$1" "$2")
    case $reply in *ok | pong) exec echo "$reply" ;; esac
    sleep "$delay"
done
echo "no reply from $1" >&2
exit 1
