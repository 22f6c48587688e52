"""Finds the addresses that belong to a run, including ports that its nodes did not declare."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterable

from splitbrain.contracts.fence import OwnAddresses, ips_of, is_local
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.sockets.diagnostics import open_connections
from splitbrain.substrates.sockets.listeners import listeners
from splitbrain.substrates.tools import procfs


def find_own_addresses(label: str, declared: Iterable[str]) -> OwnAddresses:
    """Return the hosts of the declared addresses, and the ports of the run's local processes."""
    inodes = {inode for pid in _pids(label) for inode in procfs.socket_inodes(pid)}
    inodes |= procfs.socket_inodes(os.getpid())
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
    return OwnAddresses(frozenset(hosts), frozenset(ports))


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


def _pids(label: str) -> set[int]:
    """Return the processes with a run's label, and their descendants, which may have erased it."""
    children = defaultdict(list)
    pending = []
    for process in procfs.processes():
        children[process.parent].append(process.pid)
        if procfs.environment_of(process.pid).get(procfs.LABEL) == label:
            pending.append(process.pid)
    pids = set()
    while pending:
        pids.add(pid := pending.pop())
        pending += children.pop(pid, ())
    return pids
