#!/bin/sh
# A Git commit that is killed leaves a sound repository, at the old or the new commit.
exec eraft-testbed crash "$@" --fault kill \
    --setup 'git init -q -b main repo; cd repo; git config user.name Tester; git config user.email tester@example.com; git config maintenance.auto false; echo one >notes; git add notes; git commit -qm one; echo two >notes' \
    --check 'cd repo; git fsck --no-dangling; git show HEAD:notes | grep -qxE "one|two"; ! grep -qsx 0 /run/crash/status || git show HEAD:notes | grep -qx two' \
    'git -C repo commit -qam two'
