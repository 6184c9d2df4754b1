#!/bin/sh
# Serves the last complete copy of the feed, and refreshes it.
set -eu
# shellcheck source=/dev/null
. ./mirror.conf
mkdir -p www
busybox httpd -f -p 8080 -h www &
server=$!
trap 'kill "$server"' EXIT
trap 'exit 143' TERM

while kill -0 "$server"; do
    if curl -sSf -m 5 -o download "$FEED_URL" && ! cmp -s download www/feed.txt; then
        sync download
        mv download www/feed.txt
        sync www .
    fi
    sleep "$INTERVAL"
done
exit 1
