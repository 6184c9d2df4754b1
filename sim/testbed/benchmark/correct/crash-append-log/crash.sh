#!/bin/sh
# An append-only log with checksums keeps every record that it has reported as saved, through a power loss.
exec eraft-testbed crash "$@" --fault power \
    --setup 'perl journal.pl append opened' \
    --check 'perl journal.pl read >records; grep -qx opened records; sed -n "s/^saved //p" /run/crash/output >acked; if grep -vxFf records acked; then exit 1; fi' \
    'perl journal.pl append first second third'
