#!/bin/sh
set -e
mkdir -p appendonlydir
sync .
# A power loss can leave a torn, unacknowledged command at the end of the log.
manifest=appendonlydir/appendonly.aof.manifest
if [ -f "$manifest" ]; then echo y | redis-check-aof --fix "$manifest"; fi
exec redis-server --protected-mode no --appendonly yes --appendfsync always --save ''
