"""A small command language for scenes with stores.

    stores n1 n2 n3 mode=txn         create a cluster with StoreConfig options; n1 is the leader,
                                     and n2 its likely successor
    spare n4                         before ``stores``: add a store that starts without a replica
    run 300                          let 300 milliseconds pass
    isolate n1 | cut n1->n2 | heal   cut or restore links
    kill n1 | power n1 | start n1    kill | lose power, and all unsynced data | restart
    transfer n1 n2 | compact n1      run a control verb on n1, the region's leader
    split n1 m 7 | merge n1 7 1      split off region 7 at key m | merge region 7 into region 1
    peers n1 add n4 14 [and ...]     change the region's peers
    peers n1 joint [...]             enter a joint configuration or, without changes, leave it
    regions                          list each store's regions
    sync-max-ts n1                   act as if n1 had fetched a fresh timestamp from PD
    safe-point [n1 ...] 60           collect garbage up to safe point 60, on all or some stores
    put n1 k 1 | get n1 k ...        send one of ``REQUESTS``; - stands for no value
    CheckTxnStatus n1 k 50 ...       send any other request, written as in ``tests.cluster.scenes``
    send w put n1 k 1 | reply w      send a request without waiting | print its reply

A request addresses region 1 at its current version. ``n1@7`` addresses region 7, and ``n1@7.2`` its
version 2. A read may end with ``+follower`` or another kind of replica read. The lines below a
reply are the stores' events since the previous command.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import txn
from splitbrain.cluster.messages.region import Region, ReplicaRead
from splitbrain.cluster.mvcc.codec import decode_key
from tests.cluster.scenes import KINDS, parse

from .cluster import StoreCluster, prewrite

EVENTS = {
    *("leader", "split", "conf", "merge-prepared", "merge-rolled-back", "merged"),
    *("snapshot", "gone"),
}
OMITTED_FIELDS = ("time_ns", "index", "term", "bytes", "leader")
"""Fields of ``EVENTS`` that are not shown."""


def lock(
    at: m.Context, key: bytes, start: bytes, wait_ms: bytes = b"0", *, first: bool = True
) -> Any:
    keys, ts = ((key, False),), int(start)
    return txn.PessimisticLock(
        keys, key, ts, ts, is_first_lock=first, wait_ms=int(wait_ms), context=at
    )


REQUESTS: dict[str, Callable[..., Any]] = {
    "get": lambda at, key: m.RawGet(key, at),
    "put": lambda at, key, value: m.RawPut(key, value, at),
    "delete": lambda at, key: m.RawDelete(key, at),
    "cas": lambda at, key, old, new: m.RawCas(key, old, new, at),
    "scan": lambda at, start, end: m.RawScan(start or b"", end or b"", context=at),
    "read": lambda at, key, version: txn.Get(key, int(version), at),
    "prewrite": lambda at, key, value, start: prewrite(key, value, int(start), context=at),
    "async": lambda at, key, value, start: prewrite(
        key, value, int(start), context=at, use_async_commit=True
    ),
    "commit": lambda at, key, start, to: txn.Commit((key,), int(start), int(to), at),
    "lock": lock,
    "lock-more": partial(lock, first=False),
    "unlock": lambda at, key, start: txn.PessimisticRollback(
        (key,), int(start), int(start), at
    ),
    "status": lambda at, key, start: txn.CheckTxnStatus(
        key, int(start), int(start) + 1, int(start) + 2, context=at
    ),
}


def show(value: Any) -> str:
    """Format a message as its name and the fields that differ from their defaults."""
    if isinstance(value, Region):
        start, end = show(value.start), show(value.end)
        peers = [
            f"n{peer.store_id}:{peer.id}{'/' + show(peer.role) if peer.role else ''}"
            for peer in value.peers
        ]
        epoch = f"{value.epoch.conf_version}.{value.epoch.version}"
        return f"region {value.id} [{start}..{end}) at {epoch} on {' '.join(peers)}"
    if isinstance(value, msgspec.Struct):
        return f"{type(value).__name__}({', '.join(show_fields(value))})"
    if isinstance(value, bytes):
        return (decode_key(value) if value.endswith(b"\xf8") else value).decode()
    if isinstance(value, enum.Enum):
        return value.name.lower()
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(show, value)) + "]"
    return "-" if value is None else str(value)


def show_fields(message: msgspec.Struct) -> list[str]:
    fields = [
        (field, getattr(message, field.name)) for field in msgspec.structs.fields(message)
    ]
    return [f"{field.name}={show(value)}" for field, value in fields if value != field.default]


class Script:
    """Runs commands, each of which returns the lines to compare."""

    def __init__(self) -> None:
        self.cluster = StoreCluster(())
        self.spare: tuple[str, ...] = ()
        self.tokens: dict[str, str] = {}

    def run(self, line: str) -> list[str]:
        verb, *words = line.split()
        event_count = len(self.cluster.events)
        if verb in REQUESTS or verb in KINDS:
            token = self._send(verb, *words)
            self.cluster.run_ms(2000, lambda: token in self.cluster.replies)
            result = self._format_reply(token)
        else:
            result = getattr(self, "do_" + verb.replace("-", "_"))(*words)
        stores: dict[str, list[str]] = {}
        for node, kind, fields in self.cluster.events[0 if verb == "stores" else event_count :]:
            if kind in EVENTS:
                shown_fields = {
                    name: content
                    for name, content in fields.items()
                    if name not in OMITTED_FIELDS
                }
                words = [
                    kind,
                    *(f"{name}={show(content)}" for name, content in shown_fields.items()),
                ]
                stores.setdefault(" ".join(words), []).append(node)
        lines = result if isinstance(result, list) else [result or "ok"]
        return lines + [
            f"  {' '.join(sorted(nodes))}: {event}" for event, nodes in stores.items()
        ]

    # -- requests ----------------------------------------------------------------------------------

    def _send(self, verb: str, node: str, *words: str) -> str:
        replica = ReplicaRead.LEADER
        if words[-1].startswith("+"):
            replica = ReplicaRead[words[-1][1:].upper()]
            words = words[:-1]
        node, _, region = node.partition("@")
        region_id, _, version = (region or "1").partition(".")
        peer = self.cluster.stores[node].peers.get(int(region_id))
        if not version and peer is not None and peer.region is not None:
            version = str(peer.region.epoch.version)
        context = m.Context(int(region_id), version=int(version or 1), replica_read=replica)
        if verb in KINDS:
            request = msgspec.structs.replace(parse(" ".join((verb, *words))), context=context)
        else:
            values = [None if word == "-" else word.encode() for word in words]
            request = REQUESTS[verb](context, *values)
        return self.cluster.send(node, request)

    def _format_reply(self, token: str) -> str:
        reply = self.cluster.replies.get(token)
        if reply is None:
            return "no reply"
        return " ".join(show_fields(reply)) or ("no value" if hasattr(reply, "value") else "ok")

    def do_send(self, name: str, verb: str, *words: str) -> None:
        self.tokens[name] = self._send(verb, *words)
        self.cluster.run_ms(1)

    def do_reply(self, name: str) -> str:
        return self._format_reply(self.tokens[name])

    # -- the cluster -------------------------------------------------------------------------------

    def do_spare(self, *names: str) -> None:
        self.spare = names

    def do_stores(self, *words: str) -> None:
        names = tuple(word for word in words if "=" not in word)
        options = {
            name: int(value) if value.isdigit() else value
            for name, value in (word.split("=") for word in words[len(names) :])
        }
        timeouts = {name: 1.0 + position for position, name in enumerate(names)}
        self.cluster = StoreCluster(
            names + self.spare, first_stores=names, election_timeouts=timeouts, **options
        )
        self.cluster.start()
        assert self.cluster.leader() == names[0]
        self.cluster.run_ms(500)

    def do_run(self, milliseconds: str) -> None:
        self.cluster.run_ms(int(milliseconds))

    def do_isolate(self, node: str) -> None:
        self.cluster.isolate(node)

    def do_cut(self, *links: str) -> None:
        for link in links:
            start, end = link.split("->")
            self.cluster.cut_links.add((start, end))

    def do_heal(self) -> None:
        self.cluster.cut_links.clear()
        self.cluster.run_ms(3000)

    def do_kill(self, *nodes: str) -> None:
        self.cluster.kill(*nodes)

    def do_power(self, *nodes: str) -> None:
        self.cluster.power(*nodes)

    def do_start(self, *nodes: str) -> None:
        self.cluster.start(*nodes)
        self.cluster.run_ms(3000)

    def do_sync_max_ts(self, node: str) -> None:
        for peer in self.cluster.stores[node].peers.values():
            peer.transactions.max_ts_term = peer.raft.term

    def do_safe_point(self, *words: str) -> None:
        for node in words[:-1] or self.cluster.nodes:
            self.cluster.stores[node].collector.update_safe_point(int(words[-1]))
        self.cluster.run_ms(1000)

    # -- administration ----------------------------------------------------------------------------

    def _control(self, node: str, verb: str, region: str = "1", **arguments: Any) -> str:
        result = self.cluster.stores[node].control(verb, {"region": region, **arguments})
        self.cluster.run_ms(1500)
        return str(result.get("error", "")) or "ok"

    def do_transfer(self, node: str, to: str, region: str = "1") -> str:
        return self._control(node, "transfer-leader", region, to=to)

    def do_compact(self, node: str, region: str = "1") -> str:
        return self._control(node, "compact", region)

    def do_split(self, node: str, key: str, new_id: str, region: str = "1") -> str:
        peer = self.cluster.stores[node].peers[int(region)]
        ids = [int(new_id) * 10 + position for position, _ in enumerate(peer.region.peers, 1)]
        return self._control(node, "split", region, key=key, id=new_id, peers=ids)

    def do_merge(self, node: str, source: str, target: str) -> str:
        return self._control(node, "merge", source, target=target)

    def do_peers(self, node: str, *words: str) -> str:
        joint, words = words[0] == "joint", words[words[0] == "joint" :]
        changes = [part.split() for part in " ".join(words).split(" and ") if part]
        node, _, region = node.partition("@")
        return self._control(node, "peers", region or "1", changes=changes, joint=joint)

    def do_regions(self) -> list[str]:
        lines: dict[str, list[str]] = {}
        for name, store in sorted(self.cluster.stores.items()):
            for _, peer in sorted(store.peers.items()):
                lines.setdefault(show(peer.region), []).append(name)
        return [f"{' '.join(names)}: {region}" for region, names in lines.items()]
