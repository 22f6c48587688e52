"""Looks into running containers, because a specification does not show which volume holds the data.

A volume holds a container's data if it is mounted as a writable directory, a process has a file there
open for writing, and no process has such a file open in the container's own file system. A file in
append or write-only mode counts only if the process also has its working directory on the volume, and
the file is neither its standard output or error, nor a ``*.log`` within two levels of that directory.
"""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache, partial
from typing import Final

from splitbrain.substrates.kubernetes.kubectl import ApiError, Kubectl
from splitbrain.substrates.kubernetes.options import KubernetesOptions
from splitbrain.substrates.kubernetes.pods import Container, Pod
from splitbrain.substrates.kubernetes.storage import ROOT, Storage, Usage

_SCRIPT: Final = """
read_info() {
    flags=0 mount=
    while read -r key value; do
        case $key in flags:) flags=$value ;; mnt_id:) mount=$value ;; esac
    done <"$1"
    [ "$mount" ]
}
read_mount() { read_info /proc/$$/fdinfo/3; }
has_content() {
    for entry in "$1"/* "$1"/.[!.]*; do
        [ -e "$entry" ] && [ "$entry" != "$1/lost+found" ] && return 0
    done
    return 1
}
is_deleted() {
    case $(readlink "$1") in *" (deleted)") ;; *) return 1 ;; esac
}
is_log() {
    for log in "$1"/fd/[12] "$1"/cwd/*.log "$1"/cwd/*/*.log; do
        [ "$2" -ef "$log" ] && return 0
    done
    return 1
}
used= otherwise=unused access_and_append=1027 read_only=0 read_write=2
for process in /proc/[0-9]*; do
    [ "$process" = /proc/$$ ] && continue
    working_mount=
    if read_mount 3<"$process/cwd"; then
        working_mount=$mount
    elif read -r status <"$process/stat"; then
        case $status in *") Z "*) ;; *) otherwise=unknown ;; esac
    fi
    for file in "$process"/fd/*; do
        [ -f "$file" ] && read_info "$process/fdinfo/${file##*/}" || continue
        [ $((flags & access_and_append)) = $read_only ] || is_deleted "$file" && continue
        case $((flags & access_and_append)) in
        $read_write) used="$used $mount" ;;
        *) [ "$mount" = "$working_mount" ] && ! is_log "$process" "$file" && used="$used $mount" ;;
        esac
    done
done
for path; do
    if [ -f "$path" ] || [ -S "$path" ]; then echo unused
    elif [ ! -d "$path" ] || ! read_mount 3<"$path"; then echo unknown
    elif ! has_content "$path"; then echo unused
    else case "$used " in *" $mount "*) echo used ;; *) echo $otherwise ;; esac
    fi
done
"""
"""Prints ``used``, ``unused`` or ``unknown`` for each mount path, and needs only a shell.

A directory is used if a process has a file in it open for writing. A file in append or write-only
mode is usually a log, so it counts only if the process works on that volume, as Redis does. A
deleted file does not count, if the image has ``readlink``.
"""
_RESULTS: Final = {b"used": True, b"unused": False}


def inspect_storage(
    pods: Mapping[str, Pod], options: KubernetesOptions, *, is_preliminary: bool = False
) -> dict[str, Storage]:
    """Return the storage of each node. This changes nothing in the pods.

    Args:
        is_preliminary: judge a container that has not started by its specification. The testbed
            inspects it once it is ready, and its node applies that result before each fault.
    """
    inspect = partial(_inspect, options, is_preliminary=is_preliminary)
    with ThreadPoolExecutor() as threads:
        return dict(zip(pods, threads.map(inspect, pods.values()), strict=True))


def _inspect(options: KubernetesOptions, pod: Pod, *, is_preliminary: bool) -> Storage:
    usage: dict[tuple[str, str], bool] = {}
    for container in pod.containers_named(options.container):
        has_started = container.is_ready if options.readiness else container.is_running
        if has_started and container.mounts and not options.data_volume:
            usage |= _usage(Kubectl(options.context), options.namespace, pod.name, container)
        elif is_preliminary:
            has_persistent = any(mount.is_persistent for mount in container.mounts)
            usage[container.name, ROOT] = False
            for mount in container.mounts:
                usage[container.name, mount.path] = mount.is_persistent or not has_persistent
    return Storage(pod, options, usage)


@lru_cache(maxsize=256)
def _usage(kubectl: Kubectl, namespace: str, pod: str, container: Container) -> Usage:
    paths = [ROOT, *(mount.path for mount in container.mounts)]
    target = (f"--namespace={namespace}", f"--container={container.name}", pod)
    try:
        output = kubectl.call_blocking("exec", *target, "--", "sh", "-c", _SCRIPT, "sh", *paths)
    except ApiError:  # the image has no shell, or the user may not run commands in the pod
        return {}
    return {
        (container.name, path): _RESULTS[word]
        for path, word in zip(paths, output.split(), strict=False)
        if word in _RESULTS
    }
