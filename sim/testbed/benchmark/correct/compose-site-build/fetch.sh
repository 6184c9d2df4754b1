#!/bin/sh
# Prints a complete page, or gives up after 40 seconds.
deadline=$(($(date +%s) + 40))
until page=$(timeout 4 wget -qO- "$1") && [ "${page%</html>}" != "$page" ]; do
    [ "$(date +%s)" -lt "$deadline" ] || exit 1
    sleep 1
done
echo "$page"
