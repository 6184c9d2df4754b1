#!/bin/sh
# Doubles numbers. A job is offered until its result is stored.
set -eu
handled=0
while [ "$handled" -lt 5 ]; do
    reply=$(timeout 5 wget -qO- "$QUEUE?next")
    case $reply in
    *" ok") job=${reply% ok} ;;
    *) sleep 1 && continue ;;
    esac
    timeout 5 wget -qO /dev/null "$QUEUE?finish,$job,$((job * 2))"
    handled=$((handled + 1))
done
