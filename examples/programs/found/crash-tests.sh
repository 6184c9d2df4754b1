#!/usr/bin/env bash
# crash-tests.sh TEST [OPTION…]: runs one crash test of results/REAL_BUGS.md, and passes the options to `eraft-testbed crash`.
# The program must be in PATH.
# shellcheck disable=SC2016 # The simulated shell expands the commands.
set -eu
unfinished='! grep -qsx 0 /run/crash/status'
# Prints the program store.py of a test file in this directory, as a shell command that writes it.
store() { sed -n "/^files/,\$ { s/^files.*/cat >store.py <<'END'/; s/^'''/END/; p; }" "$(dirname "$0")/$1"; }
case ${1:-} in
  duckdb)
    setup="duckdb test.db 'create table t (n int); insert into t values (1)'"
    command="duckdb test.db 'insert into t values (2); checkpoint'"
    check="duckdb -csv test.db 'from t' | grep -x 1"
    ;;
  fossil)
    setup='export USER=a; fossil init repo; mkdir work; cd work; fossil open ../repo; echo 1 >f; fossil add f; fossil commit -m first
      echo 22 >f'
    command='cd work; USER=a fossil commit -m second'
    check="fossil test-integrity -R repo; n=\$(fossil cat -R repo -r trunk f); test \$n = 22 || { test \$n = 1 && $unfinished; }"
    ;;
  git | git-commit-a | git-reftable)
    format=files
    [ "$1" != git-reftable ] || format=reftable
    setup="git init -q -b main --ref-format $format; git config core.fsync all; git config user.name A; git config user.email a@example.com
      echo 1 >f; git add f; git commit -qm first; echo 2 >f"
    command='git add f; git commit -qm second; git gc -q'
    [ "$1" != git-commit-a ] || command='git commit -qam second; git gc -q'
    check="git fsck --full; n=\$(git show main:f); test \$n = 2 || { test \$n = 1 && $unfinished; }"
    ;;
  jj)
    setup='jj git init; jj commit -m first; echo 1 >f'
    command='jj commit -m second'
    check="jj log --ignore-working-copy >/tmp/log; $unfinished || grep second /tmp/log"
    ;;
  ladybug)
    setup="$(store ladybug-checkpoint.toml)
      python3 store.py write"
    command='python3 store.py checkpoint'
    check='python3 store.py read'
    ;;
  rclone)
    setup='mkdir from to; seq 3000 >expected; cp expected from/f'
    command='rclone move --disable move,dirmove from to'
    check='cmp expected to/f || cmp expected from/f'
    ;;
  restic)
    # `restic init` tunes scrypt to take 500 ms, which it never does in simulated time, so the repository is created outside.
    empty=$PWD/target/empty-restic-repository
    [ -d "$empty" ] || restic -q -r "$empty" --insecure-no-password init
    set -- "$@" --mount "$empty"
    restic='restic -q -r repo --insecure-no-password --no-cache'
    setup="cp -r '$empty' repo; chmod -R u+w repo; mkdir in; seq 1000 >in/kept; seq 2000 >in/f; $restic backup in; echo 2 >in/f"
    command="$restic backup in; $restic forget --keep-last 1 --prune --max-unused 0"
    check="$restic --no-lock check --read-data; $restic --no-lock dump latest in/kept | cmp - in/kept"
    ;;
  zodb)
    setup="$(store zodb-pack-kill.toml)
      python3 store.py write"
    command='python3 store.py pack'
    check='python3 store.py read'
    ;;
  *)
    echo "usage: $0 duckdb|fossil|git|git-commit-a|git-reftable|jj|ladybug|rclone|restic|zodb [OPTION…]" >&2
    exit 2
    ;;
esac
shift
exec eraft-testbed crash --setup "$setup" --check "$check" "$@" "$command"
