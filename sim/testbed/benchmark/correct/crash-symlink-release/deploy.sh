#!/bin/sh
# Usage: deploy.sh NEW_VERSION
set -eu
release=releases/$1
mkdir -p "$release"
echo "$1" >"$release/version"
echo "$1" >"$release/assets"
sync "$release/version" "$release/assets" "$release" releases .
ln -sfn "$release" next
sync .
mv -T next current
sync .
echo "deployed $1"
