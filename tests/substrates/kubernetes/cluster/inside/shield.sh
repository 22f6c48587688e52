# Keeps the cluster from changing kernel parameters, which a container shares with the whole machine.

# A kubelet sets these parameters, unless they already have these values.
KUBELET_PARAMETERS=(
    vm/overcommit_memory=1
    vm/panic_on_oom=0
    kernel/panic=10
    kernel/panic_on_oops=1
    kernel/keys/root_maxkeys=1000000
    kernel/keys/root_maxbytes=25000000
)

# Covers those parameters with plain files, and makes the others read-only, except for those of the
# network namespace.  Each new mount of /proc needs its own shield.
raise_shield() {
    local parameter file
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    mount -o remount,bind,ro /sys
    for parameter in "${KUBELET_PARAMETERS[@]}"; do
        file=$(mktemp -p /run)
        echo "${parameter#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${parameter%=*}"
    done
}

refuse() {  # REASON
    echo "The machine's kernel parameters are not protected: $1" >&2
    exit 1
}

# Exits unless the shield is complete.  It writes nothing.
verify_shield() {
    local parameter path
    for parameter in "${KUBELET_PARAMETERS[@]}"; do
        path=/proc/sys/${parameter%=*}
        [ "$(stat -f -c %T "$path")" = tmpfs ] || refuse "$path is not covered"
    done
    for path in /proc/sys/vm/swappiness /proc/sys/kernel/pid_max /proc/sys/fs/file-max /sys/module; do
        [ -e "$path" ] && [ ! -w "$path" ] || refuse "$path is not read-only"
    done
    [ "$(readlink /proc/self/ns/net)" != "${MACHINE_NETWORK:?}" ] || refuse "this is the machine's network"
}
