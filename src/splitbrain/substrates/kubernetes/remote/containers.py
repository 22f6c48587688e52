"""Finds the processes of pods and containers by their cgroups, and enters their namespaces."""

from __future__ import annotations

import ctypes
import os
import re
import shutil
import socket
import time
from collections.abc import Collection, Iterable

from splitbrain.substrates.agent.arguments import Rejected
from splitbrain.substrates.tools import procfs

_ID = re.compile(r"[0-9a-f_-]{32,}")
_LOCAL_ADDRESS = re.compile(r"([\d.]+)\n(?:\s+/\d+ .*\n)*?\s+/32 host LOCAL")


def all_pids() -> set[int]:
    return {int(name) for name in os.listdir("/proc") if name.isdigit()}


def _read(pid: int, name: str) -> str:
    try:
        with open(f"/proc/{pid}/{name}", encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""


def members(ids: Collection[str], pids: Iterable[int]) -> list[procfs.Process]:
    """Return the processes of these containers or pods, the oldest first.

    The container runtime's own processes are left out.
    """
    for id_ in ids:
        if not _ID.fullmatch(id_):  # a short text would match the cgroups of other pods
            raise Rejected(f"{id_!r} is not the ID of a container or a pod")
    found = []
    for pid in pids:
        cgroups = _read(pid, "cgroup")
        if not any(id_ in cgroups for id_ in ids) or "crio-conmon-" in cgroups:
            continue
        process = procfs.read_process(pid)
        if process and process.alive and not _read(pid, "comm").startswith("runc:"):
            found.append(process)
    return sorted(found, key=lambda process: (process.start, process.pid))


def sandbox_of(uid: str, pids: Iterable[int]) -> procfs.Process | None:
    """Return the oldest process in a pod's own network namespace."""
    machine_network = os.readlink(_machine_namespace("net"))
    for process in members((uid, uid.replace("-", "_")), pids):  # systemd uses underscores
        try:
            if os.readlink(f"/proc/{process.pid}/ns/net") != machine_network:
                return process
        except FileNotFoundError:
            continue
    return None


def addresses_of(pid: int) -> list[str]:
    """Return the IPv4 addresses in a process's network namespace, except for loopback."""
    addresses = set(_LOCAL_ADDRESS.findall(_read(pid, "net/fib_trie")))
    return sorted(address for address in addresses if not address.startswith("127."))


def uptime_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def started_s(process: procfs.Process) -> float:
    """Return the machine's uptime at the start of a process, rounded down."""
    return process.start / os.sysconf("SC_CLK_TCK")


def _machine_namespace(kind: str) -> str:
    """Return a namespace of the helper's parent, which belongs to the container runtime."""
    return f"/proc/{os.getppid()}/ns/{kind}"


def open_namespaces(sandbox: procfs.Process) -> list[int]:
    """Open the pod's network. If the image has no iptables, also open the machine's mounts."""
    descriptors = [os.open(f"/proc/{sandbox.pid}/ns/net", os.O_RDONLY)]
    if not procfs.is_running(sandbox.pid, sandbox.start):  # its PID may have been reused
        os.close(descriptors[0])
        raise FileNotFoundError
    if shutil.which("iptables", path=procfs.search_path()) is None:
        descriptors.append(os.open(_machine_namespace("mnt"), os.O_RDONLY))
    return descriptors


def source_address(destination: str) -> str:
    """Return the source address of packets to a host, or "" without a route. Nothing is sent."""
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        return "" if sock.connect_ex((destination, 1)) else str(sock.getsockname()[0])


def machine_address(pod_ip: str) -> str:
    """Return the address from which the kubelet reaches a pod. It depends on the network plugin."""
    with (
        open("/proc/self/ns/net", "rb") as own,
        open(_machine_namespace("net"), "rb") as machine,
    ):
        enter([machine.fileno()])
        try:
            return source_address(pod_ip)
        finally:
            enter([own.fileno()])


def enter(descriptors: Iterable[int]) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    for descriptor in descriptors:
        if libc.setns(descriptor, 0):
            code = ctypes.get_errno()
            raise OSError(code, f"cannot enter a namespace: {os.strerror(code)}")
