#!/bin/sh
# Usage: admin.sh ACTION ADDRESS [PEER_URL]. The request goes to the member at ADDRESS.
set -eu
action=$1 address=$2 peer_url=${3-}

ctl() {
    etcdctl --endpoints "$address" "$@"
}

# Prints the ID and the peer URL of each member.
members() {
    ctl get ready >/dev/null || exit  # waits until the member is up to date
    ctl member list | awk -F ', ' '{ print $1, $4 }'
}

member_id() {
    members | awk -v url="$peer_url" '$2 == url { print $1 }'
}

metric() {
    curl -fsS "http://$address/metrics" | awk -v name="$1" 'index($1, name) == 1 { print $2 }'
}

case $action in
is-leader) [ "$(metric etcd_server_is_leader)" = 1 ] && echo true || echo false ;;
list) members | cut -d ' ' -f 2 ;;
remove) ctl member remove "$(member_id)" ;;
transfer) ctl move-leader "$(member_id)" ;;
snapshot)
    directory=$(mktemp -d)
    trap 'rm -r "$directory"' EXIT
    ctl snapshot save "$directory/snapshot.db"
    ;;
count-snapshots) metric 'grpc_server_handled_total{grpc_code="OK",grpc_method="Snapshot"' ;;
*) echo "unknown action: $action" >&2 && exit 2 ;;
esac
