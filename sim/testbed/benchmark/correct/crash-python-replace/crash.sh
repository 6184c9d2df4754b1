#!/bin/sh
# An atomic replace in Python leaves the old or the new settings after an I/O error, and the new ones if it succeeds.
exec eraft-testbed crash "$@" --fault error \
    --setup 'echo "theme=light" >settings.ini' \
    --check 'grep -qxE "theme=(light|dark)" settings.ini; ! grep -qsx 0 /run/crash/status || grep -qx theme=dark settings.ini' \
    '/usr/bin/python3 save.py settings.ini theme=dark'
