#!/bin/sh
# Issues the files of the Secret `eraft-tls` into certs/eraft-tls: see docs/operate/DEPLOYMENT.md.
#
# usage: issue-certificates.sh NAMESPACE [HOST...]
#
# The nodes' certificate covers the client Service in NAMESPACE, each HOST, and the pods of every group that has a directory beside
# ../ctrler. The CA in certs/ is created if it is missing. Run the script again to renew the certificates, or after adding a group.
set -eu
[ $# -ge 1 ] || { echo "usage: issue-certificates.sh NAMESPACE [HOST...]" >&2; exit 2; }
hosts=eraft,eraft.$1,eraft.$1.svc,eraft.$1.svc.cluster.local
shift
for host; do hosts=$hosts,$host; done
set --
for directory in ctrler "$(dirname "$0")"/../g[0-9]*; do
  group=${directory##*/}
  for id in 1 2 3; do
    set -- "$@" "$group/n$id"
    hosts=$hosts,eraft-$group-$id.eraft-$group
  done
done

[ -e certs/ca.crt ] || eraft cert ca --out certs
# `eraft cert` never overwrites a file, so it works in an empty directory.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
ln -s "$PWD/certs/ca.crt" "$PWD/certs/ca.key" "$work"
eraft cert node "$@" --host "$hosts" --out "$work" >/dev/null
eraft cert client admin --operator --out "$work" >/dev/null
mv "$work/ctrler-n1.crt" "$work/tls.crt"
mv "$work/ctrler-n1.key" "$work/tls.key"
install -d -m 0700 certs/eraft-tls
install -m 0600 certs/ca.crt "$work"/tls.* "$work"/admin.* certs/eraft-tls
echo "OK: certs/eraft-tls"
