#!/bin/sh
# A transfer in SQLite's WAL mode is atomic under a power loss, and durable once it is reported.
exec eraft-testbed crash "$@" --fault power \
    --setup 'sqlite3 bank.db <schema.sql' \
    --check 'sh verify.sh' \
    'sqlite3 -bail bank.db <transfer.sql'
