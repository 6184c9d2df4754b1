#!/bin/sh
# Prints a page, from the cache if possible. Reports "hit" or "miss" on standard error.
set -eu
shard=cache$(($1 % 2 + 1))
ask() { timeout 2 busybox nc "$shard" 11211 2>/dev/null; }

reply=$(printf 'get page:%s\r\nquit\r\n' "$1" | ask | tr -d '\r')
case $reply in
VALUE*END)
    echo hit >&2
    echo "$reply" | sed -n 2p
    ;;
*)
    echo miss >&2
    page="<h1>Page $1</h1>"
    printf 'set page:%s 0 300 %s\r\n%s\r\nquit\r\n' "$1" "${#page}" "$page" | ask >/dev/null || true
    echo "$page"
    ;;
esac
