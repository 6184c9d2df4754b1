#!/bin/sh
# A tar backup that runs out of space keeps the previous archive, and has the new files if it succeeds.
exec eraft-testbed crash "$@" --fault full \
    --setup 'mkdir docs; seq 1000 >docs/old; tar czf backup.tgz docs; seq 5000 >docs/new' \
    --check 'tar xzOf backup.tgz docs/old | cmp - docs/old; ! grep -qsx 0 /run/crash/status || tar xzOf backup.tgz docs/new | cmp - docs/new' \
    'sh backup.sh docs backup.tgz'
