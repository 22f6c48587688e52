"""Check that every acknowledged write appears in the final reads, at any isolation level.

Levels that ignore real time, such as serializable, allow a read to miss any write.  A database that
loses its last commits in a crash still satisfies them, because the final reads can be ordered
before those commits.  A run therefore checks durability separately.

The harness repeats the final reads on every node until they have not changed for ``catch_up_s``.  A
write that is still missing then is

- *lost* if no node returns it;
- *lost* if a node is missing it but returns a write that began after it was acknowledged, because
  that
  node is not simply behind;
- otherwise on a *lagging* replica, which is not an anomaly.

If the history ends before the replicas have had that much time, the verdict is unknown.  The
exception is a single-node system that returns a later write, because it has no replica to wait for.
"""

from __future__ import annotations

import collections
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Literal, NamedTuple

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.examples import with_counts
from splitbrain.checkers.observations import (
    all_nodes,
    all_of,
    require_observed,
)
from splitbrain.checkers.result_text import (
    LISTED_MAX,
    anomaly_from_steps,
    because,
    process_step,
    result,
    show,
    step,
    unknown,
)
from splitbrain.checkers.scope import computed_scope, declare_scope, scope_of_inner
from splitbrain.checkers.statement import Statement, in_detail
from splitbrain.checkers.verdict import ACKNOWLEDGED, Anomaly, Checker, Observation, Result
from splitbrain.checkers.workloads.final_reads import OTHER_PARTS
from splitbrain.history.history import History, freeze
from splitbrain.history.op import NEMESIS, Op

# --- data types -------------------------------------------------------------------------------


ANY_VALUE: Final = ...
"""A placeholder for a written value that is unknown, such as that of a timed-out increment."""


class Write(msgspec.Struct, frozen=True, gc=False):
    """A write to one key that was acknowledged, or whose outcome is unknown.

    Attributes:
        end: the ``ok`` completion, or None if the outcome is unknown.
    """

    value: Any
    invoke: Op
    end: Op | None

    @property
    def acknowledged_at(self) -> int:
        """The index of the acknowledgment, or a number above all indexes if there was none."""
        return sys.maxsize if self.end is None else self.end.index


class KeyHistory(msgspec.Struct, frozen=True):
    """The writes to one key.

    Attributes:
        first_seen: for each node and value, the index of the first ``ok`` that wrote or read the
            value on that node.  It is filled only for data types that set ``tracks_nodes``.
    """

    writes: list[Write] = []
    first_seen: dict[tuple[str | None, Any], int] = {}


class DataType:
    """Relates the value of a key to its writes.

    A write counts as missing only if no outcome of the other writes explains the value.  Values that
    are wrong in another way, such as one that was never written, are left to the workload's own
    checker.
    """

    tracks_nodes = False

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        """Return the acknowledged writes that are missing from a final read of ``value``."""
        raise NotImplementedError

    def newest_present(self, key: KeyHistory, value: Any) -> Write | None:
        """Return the most recently invoked write that ``value`` certainly contains."""
        return None

    def describe_loss(self, key: KeyHistory, write: Write, value: Any) -> tuple[str, str]:
        """Describe what the writer did, and what the final read with result ``value`` did."""
        return f"wrote {show(write.value)}", f"returned {show(freeze(value))}"


class Elements(DataType):
    """Lists and sets: a write adds an element, which is never removed."""

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        present = _elements(value)
        return [write for write in key.writes if write.end and write.value not in present]

    def newest_present(self, key: KeyHistory, value: Any) -> Write | None:
        present = _elements(value)
        return _last_begun(write for write in key.writes if write.value in present)

    def describe_loss(self, key: KeyHistory, write: Write, value: Any) -> tuple[str, str]:
        return f"added {show(write.value)}", f"did not contain {show(write.value)}"


class Register(DataType):
    """A write replaces the value, so it is missing only if the value that was read is older.

    Args:
        initial: the value before the first write.
        ordered: whether the system applies writes in real-time order.  If not, replicas may accept
            writes independently and let either one win.  A value is then older than a write only if
            the write's node had already seen that value.
    """

    def __init__(self, initial: Any = None, *, ordered: bool = True) -> None:
        self._initial = initial
        self.tracks_nodes = not ordered

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        sources = [w for w in key.writes if w.value == value or w.value is ANY_VALUE]
        if value is None:  # no write stores None
            sources = []
        if not sources and value != self._initial:
            return []
        written_by = max((source.acknowledged_at for source in sources), default=-1)
        later = [w for w in key.writes if w.end and w.invoke.index > written_by]
        if not self.tracks_nodes or not sources:
            return later
        if len(sources) > 1:  # a node that saw the value may have seen only one of its writes
            nodes = {source.invoke.node for source in sources}
            return [write for write in later if nodes == {write.invoke.node}]
        frozen = freeze(value)
        return [
            write
            for write in later
            if key.first_seen.get((write.invoke.node, frozen), sys.maxsize) < write.invoke.index
        ]

    def newest_present(self, key: KeyHistory, value: Any) -> Write | None:
        if value == self._initial:
            return None
        sources = (w for w in key.writes if w.value == value or w.value is ANY_VALUE)
        return min(sources, key=lambda write: write.invoke.index, default=None)


class Counter(Register):
    """A register that only grows: each write stores a larger number, and no update may be lost."""

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        if not isinstance(value, int | None):
            return []
        return [write for write in key.writes if write.end and write.value > (value or 0)]


class Balance(DataType):
    """A sum to which each write adds an integer, which may be negative.

    The sum does not reveal which writes are missing, so the last acknowledged write is reported in
    their place.
    """

    def __init__(self, opening: int) -> None:
        self._opening = opening

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        if not isinstance(value, int):
            return []
        uncertain = [write.value for write in key.writes if write.end is None]
        lowest = self._expected(key) + sum(amount for amount in uncertain if amount < 0)
        possible = 1  # bit i is set if lowest + i is a possible sum
        for amount in uncertain:
            possible |= possible << abs(amount)
        if value >= lowest and possible >> (value - lowest) & 1:
            return []
        last = _last_begun(write for write in key.writes if write.end)
        return [] if last is None else [last]

    def describe_loss(self, key: KeyHistory, write: Write, value: Any) -> tuple[str, str]:
        text = f"returned {value}, but the acknowledged transfers leave {self._expected(key)}"
        if any(other.end is None for other in key.writes):
            text += ", and indeterminate transfers cannot explain the difference"
        return "made the last transfer", text

    def _expected(self, key: KeyHistory) -> int:
        return self._opening + sum(int(write.value) for write in key.writes if write.end)


def _elements(value: Any) -> set[Any]:
    if not isinstance(value, list | tuple):
        return set()
    try:
        return set(value)
    except TypeError:
        return set(map(freeze, value))


def _last_begun(writes: Iterable[Write]) -> Write | None:
    return max(writes, key=lambda write: write.invoke.index, default=None)


# --- the writes and final reads of a history --------------------------------------------------


Access = Sequence[Any]
"""``("r", key, value)`` for a read; any other first element marks a write."""


class Durability(msgspec.Struct, frozen=True, kw_only=True):
    """How to check the durability of a workload.

    Attributes:
        accesses: returns the reads and writes of an invocation or an ``ok`` completion.
        catch_up_s: how long a replica may make no progress before its missing writes count as lost.
        every_node: whether to read each key on every node, even if the first node returned all
            writes.
        final_ext: the ``ext`` that marks final reads.  If None, all reads after the last write
            count.
        name_key: formats a key for messages, such as "key 3".
        key_noun: what a key identifies, or the first part of a key that is a tuple.
        has_stale_reads: whether a read before the final ones may skip writes because of lag.
    """

    data_type: DataType
    accesses: Callable[[Op], Iterable[Access]]
    catch_up_s: float
    every_node: bool = False
    final_ext: Mapping[str, Any] | None = None
    name_key: Callable[[Any], str] = "key {}".format
    key_noun: str = "key"
    has_stale_reads: bool = True


class FinalRead(msgspec.Struct, frozen=True):
    """The last read of a key on one node.

    Attributes:
        missing: the acknowledged writes that are missing from the value.
        since_ns: when the node last returned a new value for this key.
        values: all values that the node has returned for this key in final reads.
    """

    invoke: Op
    end: Op
    value: Any
    missing: Sequence[Write]
    since_ns: int
    values: frozenset[Any]


class Ledger:
    """Tracks the writes and final reads of a history, one event at a time.

    Attributes:
        keys: the writes to each key.
        nodes: the nodes that clients used.
        reads: for each key and node, the last read that began after all faults and writes.
        newest_present: for each node, the newest write that its final reads contain.
        progress_ns: when a final read last returned a new value.
        is_on_disk: whether it may observe events while ``reads_to_repeat`` is being consumed.
    """

    is_on_disk = False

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
            self._after_write()
        if end is None:
            return
        if durability.data_type.tracks_nodes:
            for _, key, value in accesses:
                self._key(key).first_seen.setdefault((invoke.node, freeze(value)), index)
        is_marked = durability.final_ext is None or invoke.ext == durability.final_ext
        if self._healed and is_marked and invoke.index > self._quiet_since:
            for _, key, value in accesses:
                self._add_final_read(invoke, end, key, value)

    def _after_write(self) -> None:
        self.reads.clear()
        self.newest_present.clear()

    def _all_writes(self, key: Any) -> KeyHistory:
        return self._key(key)

    def _all_reads(self) -> Iterator[tuple[Any, dict[str | None, FinalRead]]]:
        return iter(self.reads.items())

    def _key(self, key: Any) -> KeyHistory:
        return self.keys.get(key) or self.keys.setdefault(key, KeyHistory())

    def _add_final_read(self, invoke: Op, end: Op, key: Any, value: Any) -> None:
        data_type, history, node = self.durability.data_type, self._all_writes(key), invoke.node
        reads = self.reads.setdefault(key, {})
        previous, frozen = reads.get(node), freeze(value)
        values = previous.values if previous else frozenset()
        if previous and frozen in values:
            since_ns = previous.since_ns
        else:
            since_ns = self.progress_ns = end.time_ns
        missing = data_type.missing(history, value)
        reads[node] = FinalRead(invoke, end, value, missing, since_ns, values | {frozen})
        present = data_type.newest_present(history, value)
        newest = self.newest_present.get(node)
        if present and (newest is None or present.invoke.index > newest.invoke.index):
            self.newest_present[node] = present

    def unread_keys(self) -> list[Any]:
        """Return the keys that have an acknowledged write but no final read."""
        return [
            key
            for key, history in self.keys.items()
            if key not in self.reads and any(write.end for write in history.writes)
        ]

    def reads_to_repeat(self) -> Iterator[tuple[str | None, Op]]:
        """Yield the final reads that are still needed, each with the node to send it to."""
        planned: set[tuple[str | None, Any]] = set()
        for key, reads in self._all_reads():
            if not (self.durability.every_node or any(r.missing for r in reads.values())):
                continue
            template = next(iter(reads.values()))
            for node in self.nodes:
                if (node, key) not in planned and (node not in reads or reads[node].missing):
                    accesses = self.durability.accesses(template.end)
                    planned.update((node, other_key) for _, other_key, _ in accesses)
                    yield node, template.invoke
                planned.discard((node, key))


# --- the verdict ------------------------------------------------------------------------------


DURABILITY: Final = "durability"
"""The name of the checker in a run's result."""


class _MissingWrite(NamedTuple):
    """An acknowledged write, and the final read that best shows that it is missing.

    Attributes:
        present_on: the nodes whose final reads contain the write.
    """

    status: Literal["lost", "lagging", "undecided"]
    key: Any
    write: Write
    read: FinalRead
    present_on: list[str | None]


@declare_scope("key")
class DurabilityChecker:
    """Every acknowledged write must be in the final reads."""

    def __init__(self, durability: Durability) -> None:
        self.durability = durability

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        ledger = ledger_of(history, self.durability, options)
        missing = list(_missing_writes(ledger))
        lost = [entry for entry in missing if entry.status == "lost"]
        undecided = sum(entry.status == "undecided" for entry in missing)
        lagging = collections.Counter(
            str(m.read.invoke.node) for m in missing if m.status == "lagging"
        )
        acknowledged = sum(bool(w.end) for key in ledger.keys.values() for w in key.writes)
        unread = ledger.unread_keys()
        stats: dict[str, Any] = {"acknowledged": acknowledged}
        if lost or not (undecided or unread):
            stats["lost_count"] = len(lost)
        if lagging:
            stats["lagging"] = dict(sorted(lagging.items()))
        if not lost and undecided:
            statement = in_detail(
                f"the final reads are missing {undecided:,} of {acknowledged:,} acknowledged writes",
                "the replicas may only be lagging, because not every node was read for "
                f"{self.durability.catch_up_s:g} s",
            )
            return unknown("unread", statement, stats=stats)
        example = f" (such as {self.durability.name_key(unread[0])})" if unread else ""
        observed = [
            all_of(
                "keys",
                len(ledger.keys),
                len(unread),
                f"had no successful final read{example}, so their writes may be lost",
                "unread",
            ),
            *_node_observations(ledger, lagging),
        ]
        summary = f"none of the {acknowledged:,} acknowledged writes was lost"
        lost.sort(key=lambda entry: entry.write.acknowledged_at)
        examples = [_lost_write(ledger, entry) for entry in lost[:LISTED_MAX]]
        return result(
            DURABILITY,
            with_counts(examples, {("lost-write", ACKNOWLEDGED): len(lost)}),
            stats,
            Statement(headline=summary, has_counts=True),
            more=f"; at least {len(lost):,} of {acknowledged:,} acknowledged writes are lost",
            observations=observed,
        )


@computed_scope(scope_of_inner)
class WithoutLaggingNodes:
    """Hides the reads of lagging replicas from a checker that would report their writes as lost."""

    def __init__(self, checker: Checker, durability: Durability) -> None:
        self.inner = checker
        self._durability = durability

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        ledger = ledger_of(history, self._durability, options)
        lagging = set()
        if {entry.status for entry in _missing_writes(ledger)} == {"lagging"}:
            lagging = {
                (node, key)
                for key, reads in ledger.reads.items()
                for node, read in reads.items()
                if read.missing
            }
            history = history.filter(
                lambda op: (
                    op.process == NEMESIS or op.f != "read" or (op.node, op.key) not in lagging
                )
            )
        observed = _node_observations(ledger, {str(node) for node, _ in lagging})
        return require_observed(self.inner.check(history, options, budget), *observed)


def _node_observations(ledger: Ledger, lagging: Collection[str]) -> Iterator[Observation]:
    nodes = set(ledger.nodes)
    unread = len(nodes - nodes.intersection(*ledger.reads.values()))
    return node_observations(
        len(nodes), lagging, unread if ledger.durability.every_node else None
    )


def node_observations(
    nodes: int, lagging: Collection[str], unread: int | None
) -> Iterator[Observation]:
    """Count the lagging nodes and, if every node had to be read, the unread ones."""
    problem = (
        f"never returned some acknowledged writes (still lagging: {', '.join(sorted(lagging))})"
    )
    yield all_nodes("nodes", nodes, len(lagging), problem)
    if unread is not None:
        yield all_nodes(
            "nodes with clients", nodes, unread, "did not serve a final read of every key"
        )


class OtherParts(msgspec.Struct):
    """What one part of a long history needs from the others. It is the option ``OTHER_PARTS``.

    Attributes:
        nodes, newest_present: as in ``Ledger``. Each part adds to the latter.
        was_needed: whether a write was missing, so that its status depended on ``newest_present``.
    """

    nodes: Sequence[str | None] = ()
    newest_present: dict[str | None, Write] = {}
    was_needed: bool = False

    def note_present(self, node: str | None, write: Write) -> None:
        if self.newest_present.setdefault(node, write).invoke.index < write.invoke.index:
            self.newest_present[node] = write


def ledger_of(
    history: History, durability: Durability, options: Mapping[str, Any] = {}
) -> Ledger:
    ledger = Ledger(durability)
    for op in history:
        ledger.observe(op)
    if others := options.get(OTHER_PARTS):
        for node, write in ledger.newest_present.items():
            others.note_present(node, write)
        ledger.nodes, ledger.newest_present = dict.fromkeys(others.nodes), others.newest_present
        others.was_needed |= any(_missing_writes(ledger))
    return ledger


def _missing_writes(ledger: Ledger) -> Iterator[_MissingWrite]:
    for key, reads in ledger.reads.items():
        missed_by: dict[int, tuple[Write, list[FinalRead]]] = {}
        for read in reads.values():
            for write in read.missing:
                missed_by.setdefault(id(write), (write, []))[1].append(read)
        for write, missing_reads in missed_by.values():
            yield _classify(ledger, key, write, missing_reads)


def _classify(ledger: Ledger, key: Any, write: Write, reads: list[FinalRead]) -> _MissingWrite:
    """Classify a write as lost, lagging or undecided, given the final reads that miss it."""
    catch_up_ns = ledger.durability.catch_up_s * 1e9
    missing_on = {read.invoke.node for read in reads}
    present_on = [node for node in ledger.reads[key] if node not in missing_on]
    settled = [read for read in reads if read.invoke.time_ns - read.since_ns >= catch_up_ns]
    if len(settled) == len(ledger.nodes):
        return _MissingWrite("lost", key, write, settled[0], present_on)
    for read in reads if len(ledger.nodes) == 1 else settled:
        newest = ledger.newest_present.get(read.invoke.node)
        if newest is not None and newest.invoke.index > write.acknowledged_at:
            return _MissingWrite("lost", key, write, read, present_on)
    return _MissingWrite(
        "lagging" if present_on else "undecided", key, write, reads[0], present_on
    )


def _lost_write(ledger: Ledger, entry: _MissingWrite) -> Anomaly:
    _, key, write, read, present_on = entry
    assert write.end is not None
    durability = ledger.durability
    write_text, read_text = durability.data_type.describe_loss(
        ledger.keys[key], write, read.value
    )
    node = f" on {read.invoke.node}" if read.invoke.node else ""
    steps = [
        process_step(
            write.end,
            f"{write_text}, and the write was acknowledged",
            stated_outcome=ACKNOWLEDGED,
        ),
        step(read.end, f"the final read of {durability.name_key(key)}{node} {read_text}"),
    ]
    if present_on:
        steps.append(
            because(
                f"node {present_on[0]} has the write, but {read.invoke.node} is missing it; "
                f"{read.invoke.node} is not just lagging, because it has later writes"
            )
        )
    ops = (write.invoke, write.end, read.invoke, read.end)
    lost = anomaly_from_steps("lost-write", steps, *ops, write_outcome=ACKNOWLEDGED)
    return msgspec.structs.replace(
        lost,
        explanation=f"{durability.name_key(key)}: {lost.explanation}",
        key_noun=durability.key_noun,
        key=key[0] if isinstance(key, tuple) else key,
    )
