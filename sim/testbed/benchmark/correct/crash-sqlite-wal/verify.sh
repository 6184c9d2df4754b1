#!/bin/sh
set -eu
test "$(sqlite3 bank.db 'PRAGMA integrity_check')" = ok
balances=$(sqlite3 bank.db 'SELECT group_concat(balance) FROM (SELECT balance FROM accounts ORDER BY name)')
if grep -q committed /run/crash/output; then
    test "$balances" = 70,130
else
    test "$balances" = 70,130 || test "$balances" = 100,100
fi
