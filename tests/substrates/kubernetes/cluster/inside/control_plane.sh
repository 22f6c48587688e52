# The container's first process.  It starts the control plane and the nodes, and exits if any of them does.
set -euo pipefail
: "${MACHINE_NETWORK:?this script runs only in the container of the test cluster}"
cd /state
source inside/shield.sh
raise_shield
verify_shield
for controller in /sys/fs/cgroup/*/; do
    mount -o remount,bind,rw "$controller"
done

# Without a fixed MAC address, the bridge's would change when a node joins, and cut off the other nodes.
ip link add lan address 02:00:00:00:00:01 type bridge
ip address add 10.200.0.1/24 dev lan
ip link set lan up

export GOGC=200  # uses more memory, and less CPU time
etcd --data-dir /run/etcd --heartbeat-interval 500 --election-timeout 2500 &>logs/etcd &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.200.0.1 \
    --tls-cert-file pki/server.crt --tls-private-key-file pki/server.key \
    --token-auth-file pki/tokens.csv --anonymous-auth=false --authorization-mode Node,RBAC \
    --service-cluster-ip-range 10.96.0.0/16 --allow-privileged --enable-priority-and-fairness=false \
    --kubelet-preferred-address-types InternalIP --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file pki/accounts.key --service-account-signing-key-file pki/accounts.key \
    &>logs/apiserver &
until kubectl --kubeconfig pki/admin.conf get --raw /readyz &>/dev/null; do
    sleep 1
done
kube-controller-manager --kubeconfig pki/admin.conf --leader-elect=false --secure-port 0 \
    --root-ca-file pki/server.crt --service-account-private-key-file pki/accounts.key \
    --flex-volume-plugin-dir /run/flex --controllers '*,-persistentvolume-attach-detach-controller' \
    &>logs/controllers &
kube-scheduler --kubeconfig pki/admin.conf --leader-elect=false --secure-port 0 &>logs/scheduler &
coredns -conf inside/Corefile &>logs/coredns &

for node in node1 node2 node3; do
    ip netns add "$node"
    ip link add "$node" type veth peer name eth0 netns "$node"
    ip link set "$node" master lan up
    nsenter "--net=/run/netns/$node" unshare --mount --uts --ipc --pid --fork bash inside/node.sh "$node" &
done
wait -n
