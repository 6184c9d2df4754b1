#!/bin/sh
# Handles one request. A complete reply ends in "ok" or "pong".
set -eu
read -r verb key value
case $key in *[!a-z0-9]*) exit 1 ;; esac
case $verb in
ping) echo pong ;;
get) if [ -f "$key" ]; then read -r value <"$key" && echo "$value ok"; else echo "(none) ok"; fi ;;
set) echo "$value" >".new.$$" && sync ".new.$$" && mv ".new.$$" "$key" && sync . && echo ok ;;
esac
