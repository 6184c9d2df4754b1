#!/bin/sh
# Usage: backup.sh DIRECTORY ARCHIVE
set -eu
trap 'rm -f "$2.part"' EXIT
tar czf "$2.part" "$1"
sync "$2.part"
mv "$2.part" "$2"
sync "$(dirname "$2")"
