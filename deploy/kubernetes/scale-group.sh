#!/bin/sh
# Starts or stops a standby group for `eraft rebalance --continuous`: see docs/operate/AUTOSCALING.md.
#
# usage: scale-group.sh start|stop [KUBECTL_FLAG...]
#
# It sets the replicas of the group's StatefulSet, which keeps the volumes. An annotation holds the highest generation so far.
# One patch writes both, and the API server rejects that patch if the StatefulSet has changed since it was read.
set -eu

fail() {
  echo "scale-group.sh: $1" >&2
  exit 1
}

for number in "${SCALE_GROUP:-}" "${SCALE_GENERATION:-}"; do
  case $number in
    '' | *[!0-9]*) fail "SCALE_GROUP and SCALE_GENERATION must be numbers; run this script as --start-command or --stop-command" ;;
  esac
done
action=${1:-}
case $action in
  start) replicas=$(echo "${SCALE_ADDRESSES:?must list the nodes of the group}" | awk -F, '{ print NF }') ;;
  stop) replicas=0 ;;
  *) fail "the first argument must be start or stop" ;;
esac
shift
name=statefulset/eraft-g$SCALE_GROUP

for _ in 1 2 3 4 5; do
  state=$(kubectl "$@" get "$name" -o 'jsonpath={.metadata.resourceVersion} {.metadata.annotations.eraft/generation}')
  version=${state%% *} highest=${state#* }
  case $highest in
    *[!0-9]*) fail "the annotation eraft/generation of $name is not a number; remove it" ;;
  esac
  if [ "$SCALE_GENERATION" -lt "${highest:-0}" ]; then
    outdated="not running the $action of $name: its generation is $SCALE_GENERATION, but $highest has run already"
    [ "$action" = stop ] || fail "$outdated"
    echo "scale-group.sh: $outdated" >&2
    exit 0
  fi
  metadata="{\"resourceVersion\":\"$version\",\"annotations\":{\"eraft/generation\":\"$SCALE_GENERATION\"}}"
  if kubectl "$@" patch "$name" --type=merge -p "{\"metadata\":$metadata,\"spec\":{\"replicas\":$replicas}}"; then
    # Pods of an earlier stop may still be terminating.
    [ "$action" = stop ] || kubectl "$@" rollout status "$name" --timeout=5m
    exit 0
  fi
done
fail "cannot patch $name; see the errors of kubectl above"
