# The first process of a node, in the node's own network, mount and PID namespaces.
set -euo pipefail
: "${MACHINE_NETWORK:?this script runs only in the container of the test cluster}"
node=$1
number=${node#node}
source inside/shield.sh

# Until /proc is mounted again, it shows the container's process IDs.
mkdir "$node"
read -r pid _ </proc/self/stat
echo "$pid" >"$node/pid"
mount -t proc proc /proc
mount -t tmpfs tmpfs /run
raise_shield

hostname "$node"
for path in var/lib var/log etc/cni/net.d; do
    mkdir -p "$node/$path" "/$path"
    mount --bind "$node/$path" "/$path"
done
mount --make-rshared /

ip link set lo up
ip address add "10.200.0.1$number/24" dev eth0
ip link set eth0 up
ip route add default via 10.200.0.1
for other in 1 2 3; do
    [ "$other" = "$number" ] || ip route add "10.244.$other.0/24" via "10.200.0.1$other"
done
subnet=10.244.$number.0/24
iptables -t nat -A POSTROUTING -s "$subnet" ! -d 10.244.0.0/16 -j MASQUERADE
sed "s|SUBNET|$subnet|" inside/pods.conflist >/etc/cni/net.d/10-pods.conflist

# A kubelet removes the cgroups of unknown pods, so each one needs its own tree.
for controller in /sys/fs/cgroup/*/; do
    mkdir -p "$controller/$node"
done
for file in cpuset.cpus cpuset.mems; do
    cat "/sys/fs/cgroup/cpuset/$file" >"/sys/fs/cgroup/cpuset/$node/$file"
done

verify_shield
containerd --config inside/containerd.toml &>"logs/$node-containerd" &
until [ -S /run/containerd/containerd.sock ]; do
    sleep 0.2
done
kubelet --config inside/kubelet.yaml --kubeconfig "pki/$node.conf" --node-ip "10.200.0.1$number" \
    --cgroup-root "/$node" --max-open-files "$(ulimit -Hn)" --housekeeping-interval 5m \
    &>"logs/$node-kubelet" &
# A conntrack limit of 0 keeps kube-proxy from resizing the machine's table.
kube-proxy --kubeconfig pki/admin.conf --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0 \
    --oom-score-adj 0 --iptables-sync-period 5m &>"logs/$node-proxy" &
wait
