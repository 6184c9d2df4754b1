#!/bin/sh
# A deployment that switches a symbolic link leaves one complete release current after a power loss.
exec eraft-testbed crash "$@" --fault power \
    --setup 'sh deploy.sh v1' \
    --check 'grep -qxE "v1|v2" current/version; cmp current/version current/assets; ! grep -q deployed /run/crash/output || grep -qx v2 current/version' \
    'sh deploy.sh v2'
