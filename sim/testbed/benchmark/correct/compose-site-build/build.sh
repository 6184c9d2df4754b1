#!/bin/sh
set -eu
for name in index install faq; do
    echo "<html><h1>$SITE_TITLE: $name</h1></html>" >"/site/$name.tmp"
    sync "/site/$name.tmp"
    mv "/site/$name.tmp" "/site/$name.html"
done
sync /site
