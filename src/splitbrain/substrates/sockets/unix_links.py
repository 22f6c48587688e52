"""Finds the Unix sockets between nodes on this machine, which no network fault affects.

The kernel keeps no record of a closed Unix connection, so this module takes samples.

- Nodes in separate network namespaces: both ends of a connection are in the caller's table, and one
  has the listener's path. Datagrams leave no trace, so a datagram socket counts if another node can
  reach its file.
- Nodes in one namespace: sock_diag(7) reports the peer of each socket.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import permutations
from pathlib import Path
from typing import Final, NamedTuple

from splitbrain.substrates.sockets.diagnostics import unix_peers
from splitbrain.substrates.tools.procfs import socket_inodes

_LISTENING: Final = 0x10000
_IDLE_POLL_S: Final = 0.1
_LEAST_PAUSE_S: Final = 0.01
_CPU_SHARE: Final = 0.03
_SUSPECT_CPU_SHARE: Final = 0.5
"""The share for nodes that have Unix listeners, but have never opened a TCP connection."""
_SUSPECT_S: Final = 0.1
_PIDS_S: Final = 0.5
"""How long a list of processes is reused."""

UnixLink = tuple[str, str, str]
"""The caller, the callee and the path."""


class _NamedSocket(NamedTuple):
    path: str
    inode: int
    is_listening: bool
    is_datagram: bool


class UnixLinks:
    """Watches the nodes whose processes ``find_pids`` returns.

    Attributes:
        bypasses: the links that were found while the network between their nodes was cut.
        is_blind: whether a sample failed because the kernel has no diagnostics for Unix sockets.
    """

    def __init__(self, find_pids: Callable[[], Mapping[str, Sequence[int]]]) -> None:
        self.bypasses: list[UnixLink] = []
        self.is_blind = False
        self._find_pids = find_pids
        self._pids: Mapping[str, Sequence[int]] = {}
        self._pids_expire_s = 0.0
        self._listeners: dict[str, set[str]] = defaultdict(set)
        """The paths at which each node has ever listened. A connection can outlive its listener."""

    async def watch(self, cut_links: Callable[[], Collection[tuple[str, str]]]) -> None:
        """Take samples while any link is cut, until one shows a bypass."""
        while not self.bypasses:
            pause_s = _IDLE_POLL_S
            if cut := cut_links():
                links, pause_s = await asyncio.to_thread(self._sample_within_budget)
                self.bypasses = [
                    (i, j, path) for i, j, path in links if (i, j) in cut or (j, i) in cut
                ]
            await asyncio.sleep(pause_s)

    def _sample_within_budget(self) -> tuple[list[UnixLink], float]:
        """Return the current links, and the pause before the next call."""
        began_s = time.thread_time()
        if time.monotonic() >= self._pids_expire_s:
            self._pids = self._find_pids()
            self._pids_expire_s = time.monotonic() + _PIDS_S
        links = self._sample(self._pids)
        share = _CPU_SHARE
        if any(self._listeners.values()) and not any(map(_may_use_tcp, self._pids.values())):
            share = _SUSPECT_CPU_SHARE
            while not links and time.thread_time() - began_s < _SUSPECT_S:
                links = self._sample(self._pids)
        return sorted(set(links)), max(_LEAST_PAUSE_S, (time.thread_time() - began_s) / share)

    def _sample(self, pids: Mapping[str, Sequence[int]]) -> list[UnixLink]:
        namespaces = {}
        for node, own_pids in pids.items():
            with contextlib.suppress(OSError, IndexError):  # the node may be down
                namespaces[node] = os.stat(f"/proc/{own_pids[0]}/net/unix").st_ino
        try:
            if len(set(namespaces.values())) == 1:
                return list(_within_namespace(pids, self._peers()))
            return list(self._between_namespaces({node: pids[node][0] for node in namespaces}))
        except OSError:  # a node has just exited
            return []

    def _peers(self) -> list[tuple[int, int]]:
        try:
            return list(unix_peers())
        except OSError:
            self.is_blind = True
            return []

    def _between_namespaces(self, pids: Mapping[str, int]) -> Iterator[UnixLink]:
        tables = {node: list(_named_sockets(pid)) for node, pid in pids.items()}
        for node, table in tables.items():
            self._listeners[node].update(each.path for each in table if each.is_listening)
        for caller, callee in permutations(tables, 2):
            foreign_paths = self._listeners[callee] - self._listeners[caller]
            for each in tables[caller]:
                if each.path in foreign_paths and _is_shared(
                    each.path, pids[caller], pids[callee]
                ):
                    yield caller, callee, each.path
            for each in tables[callee]:
                if each.is_datagram and _is_shared(each.path, pids[caller], pids[callee]):
                    yield caller, callee, each.path


def _within_namespace(
    pids: Mapping[str, Sequence[int]], peers: Sequence[tuple[int, int]]
) -> Iterator[UnixLink]:
    paths = {each.inode: each.path for each in _named_sockets(os.getpid())}
    connections = {inode: peer for inode, peer in peers if peer in paths}
    if not connections:
        return
    owners = {
        inode: node
        for node, own_pids in pids.items()
        for pid in own_pids
        for inode in socket_inodes(pid)
    }
    for inode, peer in connections.items():
        if inode in owners and peer in owners and owners[inode] != owners[peer]:
            yield owners[inode], owners[peer], paths[peer]


def _named_sockets(pid: int) -> Iterator[_NamedSocket]:
    """Yield the sockets that have a name, in the network namespace of a process."""
    table = Path(f"/proc/{pid}/net/unix").read_text(encoding="utf-8", errors="replace")
    for line in table.splitlines()[1:]:
        match line.split(maxsplit=7):
            case [_, _, _, flags, kind, _, inode, path] if inode.isdigit():
                yield _NamedSocket(
                    path,
                    int(inode),
                    is_listening=bool(int(flags, 16) & _LISTENING),
                    is_datagram=int(kind, 16) == socket.SOCK_DGRAM,
                )


def _may_use_tcp(pids: Sequence[int]) -> bool:
    """Whether a TCP connection may have been opened from the network namespace of these processes."""
    try:
        lines = Path(f"/proc/{pids[0]}/net/snmp").read_text(encoding="ascii").splitlines()
    except (OSError, IndexError):
        return True
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    return values[names.index("ActiveOpens")] != "0"


def _is_shared(path: str, caller: int, callee: int) -> bool:
    """Whether a path that the callee has bound leads the caller to the same file."""
    try:
        path = os.path.join(os.readlink(f"/proc/{callee}/cwd"), path)
        return os.path.samefile(f"/proc/{caller}/root{path}", f"/proc/{callee}/root{path}")
    except OSError:
        return False
