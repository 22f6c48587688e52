"""Finds the addresses that belong to a run, including ports that its nodes did not declare."""

from __future__ import annotations

import contextlib
import os
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

from splitbrain.contracts.fence import OwnAddresses, ips_of, is_local
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.sockets.diagnostics import open_connections, unix_peers
from splitbrain.substrates.sockets.listeners import listeners, unix_names
from splitbrain.substrates.tools import procfs


def find_own_addresses(
    label: str, declared: Iterable[str], node_pids: Iterable[int]
) -> OwnAddresses:
    """Return the hosts of the declared addresses, and the sockets of the run's local processes."""
    held = {pid: procfs.socket_inodes(pid) for pid in (os.getpid(), *_pids(label, node_pids))}
    inodes = set[int]().union(*held.values())
    sockets = {address for pid in held for address in _bound_sockets(pid, held[pid])}
    ports = {
        port
        for protocol in ("tcp", "udp")
        for _, port, inode in listeners(protocol)
        if inode in inodes
    }
    hosts = set()
    for name, port in map(split_address, declared):
        for host in ips_of(name):
            if is_local(host):
                ports.add(port)
            else:
                hosts.add(host)
    return OwnAddresses(frozenset(hosts), frozenset(ports), frozenset(sockets), frozenset(held))


def _bound_sockets(pid: int, inodes: set[int]) -> Iterator[str]:
    """Yield the addresses at which this process reaches the Unix sockets of another."""
    if not inodes:
        return
    with contextlib.suppress(OSError), open(f"/proc/{pid}/net/unix", "rb") as table:
        for line in table:
            inode, *names = os.fsdecode(line.rstrip(b"\n")).split(maxsplit=7)[6:] or [""]
            if not (names and inode.isdigit() and int(inode) in inodes):
                continue
            if not names[0].startswith("@"):
                base = Path(f"/proc/{pid}", "root" if names[0].startswith("/") else "cwd")
                path = Path(names[0].lstrip("/"))
                # A container's absolute link would lead to this machine's socket of that name.
                if not any((base / each).is_symlink() for each in path.parents[:-1]):
                    yield str(base / path)
            elif os.path.samefile(f"/proc/{pid}/ns/net", "/proc/self/ns/net"):
                yield names[0]


def find_unix_connections(label: str, node_pids: Iterable[int]) -> dict[int, str]:
    """Return this process's connections to named Unix sockets, except those to the run's."""
    own = procfs.socket_inodes(os.getpid())
    try:
        named = [
            (inode, peer, name)
            for inode, peer in unix_peers()
            if inode in own and peer not in own
            for name in unix_names({peer})
        ]
    except OSError:
        return {}
    pids = _pids(label, node_pids) if named else ()
    inside = {inode for pid in pids for inode in procfs.socket_inodes(pid)}
    return {inode: name for inode, peer, name in named if peer not in inside}


def find_process_connections() -> dict[int, str]:
    """Return the connections that this process has opened and used, if the kernel reports them."""
    try:
        connections = open_connections(procfs.socket_inodes(os.getpid()))
    except OSError:
        return {}
    listening = {port for _, port, _ in listeners("tcp")}
    return {
        each.inode: f"{each.host}:{each.port}"
        for each in connections
        if each.sent and each.caller_port not in listening
    }


def _pids(label: str, node_pids: Iterable[int]) -> set[int]:
    """Return the nodes' processes, those with the run's label, and all their descendants."""
    children = defaultdict(list)
    pending = list(node_pids)
    for process in procfs.processes():
        children[process.parent].append(process.pid)
        if procfs.environment_of(process.pid).get(procfs.LABEL) == label:
            pending.append(process.pid)
    pids = set()
    while pending:
        pids.add(pid := pending.pop())
        pending += children.pop(pid, ())
    return pids
