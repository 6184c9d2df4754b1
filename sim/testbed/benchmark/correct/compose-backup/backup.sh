#!/bin/sh
set -eu
cd /archives
timeout 10 wget -qO next.tgz "$APP_URL/export"
gzip -t next.tgz
tar tzf next.tgz >/dev/null
sync next.tgz
mv next.tgz latest.tgz
sync .
sleep "$INTERVAL"
