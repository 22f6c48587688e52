"""The writes of a history, and what each node returned in the final reads.

The harness keeps a ledger during the run, to decide which reads to repeat.  The checker builds another
one from the stored history, so the verdict still follows from the history alone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.checkers.durability.data_types import DataType, KeyHistory, Write
from splitbrain.checkers.transactions.transactions import OTHER
from splitbrain.history.history import History, freeze
from splitbrain.history.op import NEMESIS, Op

Access = Sequence[Any]
"""``("r", key, value)`` for a read; any other first element marks a write."""


class Durability(msgspec.Struct, frozen=True, kw_only=True):
    """How to check the durability of a workload.

    Attributes:
        data_type: what each key holds.
        accesses: the reads and writes of an invocation or an ``ok`` completion.
        catch_up_s: how long replicas may take to show a write once nothing else changes.
        every_node: read each key on every node, even if the first node returned all its writes.
        final_ext: the ``ext`` that marks final reads; None: all reads after the last write count.
        name_key: a key as text, such as "key 3".
    """

    data_type: DataType
    accesses: Callable[[Op], Iterable[Access]]
    catch_up_s: float
    every_node: bool = False
    final_ext: Mapping[str, Any] | None = None
    name_key: Callable[[Any], str] = "key {}".format


class FinalRead(msgspec.Struct, frozen=True):
    """The last read of a key on one node.

    Attributes:
        missing: the acknowledged writes that the value is missing.
        since_ns: when the node last returned a value for this key that it had not returned before.
        values: all values that it has returned in final reads.
    """

    invoke: Op
    end: Op
    value: Any
    missing: Sequence[Write]
    since_ns: int
    values: frozenset[Any]


class Ledger:
    """Follows a history, one event at a time.

    Attributes:
        keys: the writes to each key.
        nodes: the nodes that clients used.
        reads: by key and node, the last read that began after all faults and writes.
        newest_present: for each node, the newest write that its final reads contain.
        progress_ns: when a final read last returned something new.
    """

    def __init__(self, durability: Durability) -> None:
        self.durability = durability
        self.keys: dict[Any, KeyHistory] = {}
        self.nodes: dict[str | None, None] = {}
        self.reads: dict[Any, dict[str | None, FinalRead]] = {}
        self.newest_present: dict[str | None, Write] = {}
        self.progress_ns = 0
        self._invocations: dict[int, Op] = {}
        self._healed = True  # a history without phases has no faults to wait for
        self._quiet_since = -1

    def observe(self, op: Op) -> None:
        """Add the next event of the history."""
        if op.process == NEMESIS:
            if op.f == "phase":
                self._healed, self._quiet_since = op.value == {"phase": "final"}, op.index
        elif op.type == "invoke":
            self._invocations[op.process] = op
            self.nodes[op.node] = None
        elif (invoke := self._invocations.pop(op.process, None)) and op.type != "fail":
            self._complete(invoke, op if op.type == "ok" else None, op.index)

    def _complete(self, invoke: Op, end: Op | None, index: int) -> None:
        durability = self.durability
        accesses = list(durability.accesses(end or invoke))
        writes = [(key, value) for kind, key, value in accesses if kind != "r"]
        for key, value in writes:
            self._key(key).writes.append(Write(value, invoke, end))
        if writes:
            self._quiet_since = index
            self.reads.clear()
            self.newest_present.clear()
        if end is None:
            return
        if durability.data_type.tracks_nodes:
            for _, key, value in accesses:
                self._key(key).first_seen.setdefault((invoke.node, freeze(value)), index)
        is_marked = durability.final_ext is None or invoke.ext == durability.final_ext
        if self._healed and is_marked and invoke.index > self._quiet_since:
            for _, key, value in accesses:
                self._add_final_read(invoke, end, key, value)

    def _key(self, key: Any) -> KeyHistory:
        return self.keys.get(key) or self.keys.setdefault(key, KeyHistory())

    def _add_final_read(self, invoke: Op, end: Op, key: Any, value: Any) -> None:
        data_type, history, node = self.durability.data_type, self._key(key), invoke.node
        reads = self.reads.setdefault(key, {})
        previous, frozen = reads.get(node), freeze(value)
        values = previous.values if previous else frozenset()
        if previous and frozen in values:
            since_ns = previous.since_ns
        else:
            since_ns = self.progress_ns = end.time_ns
        missing = data_type.missing(history, value)
        reads[node] = FinalRead(invoke, end, value, missing, since_ns, values | {frozen})
        present, newest = (
            data_type.newest_present(history, value),
            self.newest_present.get(node),
        )
        if present and (newest is None or present.invoke.index > newest.invoke.index):
            self.newest_present[node] = present

    def unread_keys(self) -> list[Any]:
        """The keys that have an acknowledged write, but no final read."""
        return [
            key
            for key, history in self.keys.items()
            if key not in self.reads and any(write.end for write in history.writes)
        ]

    def reads_to_repeat(self) -> Iterator[tuple[str | None, Op]]:
        """The final reads that are still needed, each with the node to send it to."""
        planned: set[tuple[str | None, Any]] = set()
        for key, reads in self.reads.items():
            if not (self.durability.every_node or any(r.missing for r in reads.values())):
                continue
            template = next(iter(reads.values()))
            for node in self.nodes:
                if (node, key) not in planned and (node not in reads or reads[node].missing):
                    accesses = self.durability.accesses(template.end)
                    planned.update((node, other_key) for _, other_key, _ in accesses)
                    yield node, template.invoke


def count_missing(history: History, data_type: DataType) -> int:
    """How many writes were acknowledged before the last read of their key, which is missing them.

    The operations must be well-formed transactions of micro-operations.
    """
    keys: dict[Any, KeyHistory] = {}
    last_reads: dict[Any, tuple[Op, Any]] = {}
    for invoke, end in history.invocations():
        if invoke.process == NEMESIS or invoke.f in OTHER or (end and end.type == "fail"):
            continue
        ok = end if end and end.type == "ok" else None
        written = set()
        for kind, key, value in (ok or invoke).value or (end and end.value) or ():
            if kind != "r":
                written.add(key)
                key_history = keys.get(key) or keys.setdefault(key, KeyHistory())
                key_history.writes.append(Write(value, invoke, ok))
            elif ok and key not in written:
                last_reads[key] = invoke, value
    return sum(
        write.acknowledged_at < invoke.index
        for key, (invoke, value) in last_reads.items()
        if key in keys
        for write in data_type.missing(keys[key], value)
    )
