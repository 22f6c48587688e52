"""Check that all nodes return the same value for a register once faults and writes have ended.

A key is *quiet* after its last write and the last heal, and *settled* a given time later.  Two
reads of a settled key on different nodes must agree.  If they do not, the replicas have not
converged, and the anomaly is ``divergence``.

An indeterminate write may take effect at any time, even between two reads, which then differ:

    write 5, never acknowledged   |- - - - - - - - - - - - - - - - - - -
    read by n1                          |--| 3
    read by n2                                |--| 5      explained: 5 took effect late
    read by n1                                       |--| 3      divergence: 3 is back after 5

Two different reads are acceptable if one of them observed such a write and the other began before
that read ended.  If a history names no nodes, each process counts as a node.

Keys without settled reads on two different nodes are counted as ``not_compared``.  If no key could
be compared, the verdict is unknown with the reason ``vacuous``.

``stats`` contains keys, compared, not_compared, diverged, diverged_keys, settle_s and slowest_s.
The last is the longest time from when a key became quiet to the end of the last read that differs
from the key's final read.  It is 0 if all reads agreed immediately.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.checkers.bands import fault_bands, phase_marks
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import (
    all_nodes,
    all_of,
    at_least_one,
)
from splitbrain.checkers.result_text import (
    LISTED_MAX,
    anomaly_from_steps,
    because,
    counted,
    result,
    seconds,
    show,
    step,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.statement import summarize
from splitbrain.checkers.verdict import Anomaly, CheckSettings, Observation, Result, Step
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op


class _Read(msgspec.Struct, frozen=True):
    """A successful read.

    Attributes:
        of_unknown_write: whether the value may come from an indeterminate write.
    """

    invoke: Op
    end: Op
    value: Any
    of_unknown_write: bool

    @property
    def node(self) -> Any:
        return self.invoke.node or self.invoke.process


class _Key:
    """The state of one key after its last write.

    Attributes:
        last_write: the completion of the last acknowledged write.
        reads: the reads that began after the key became quiet, in invocation order.
    """

    def __init__(self, key: Any, part: History, healed_ns: int) -> None:
        self.key, self.quiet_ns = key, healed_ns
        self.last_write: Op | None = None
        unknown_values: set[Any] = set()
        reads: list[tuple[Op, Op]] = []
        for invoke, end in part.invocations():
            if invoke.f == "read":
                if end is not None and end.type == "ok":
                    reads.append((invoke, end))
            elif end is None or end.type == "info":
                unknown_values.add(_written_value(invoke))
            elif end.type == "ok":
                if self.last_write is None or end.index > self.last_write.index:
                    self.last_write = end
                self.quiet_ns = max(self.quiet_ns, end.time_ns)
        last_write_index = -1 if self.last_write is None else self.last_write.index
        self.reads = [
            _Read(invoke, end, freeze(end.value), freeze(end.value) in unknown_values)
            for invoke, end in reads
            if invoke.time_ns >= healed_ns and invoke.index > last_write_index
        ]

    def reads_after(self, wait_s: float) -> list[_Read]:
        """Return the reads that began when the key had been quiet for this long."""
        since_ns = self.quiet_ns + int(wait_s * 1e9)
        return [read for read in self.reads if read.invoke.time_ns >= since_ns]

    def slowness_ns(self) -> int:
        """Return how long after the key became quiet a read still differed from the final value."""
        final = max(self.reads, key=lambda read: read.end.index)
        differing_ends_ns = [
            read.end.time_ns for read in self.reads if read.value != final.value
        ]
        return max(0, max(differing_ends_ns, default=self.quiet_ns) - self.quiet_ns)


@declare_scope("key")
class ConvergenceChecker:
    """All nodes agree once faults and writes have ended.

    Args:
        settle_s: the number of seconds after which a quiet key is settled.  The option
            ``converge-seconds`` of ``check`` overrides it.
        early_s: if given, a key without settled reads also counts as compared if two nodes were
            read at least this long after it became quiet, and all such reads agree.  Older runs
            did not wait for as long as ``settle_s``.
    """

    def __init__(self, *, settle_s: float = 0.0, early_s: float | None = None) -> None:
        self.settle_s, self._early_s = settle_s, early_s

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        settings = CheckSettings.of(options, converge_seconds=self.settle_s)
        settle_s = float(settings.converge_seconds)
        hint = (
            f"if replicas may lag by more than {settle_s:g} s, raise --option converge-seconds"
        )
        hints = () if settings.file else (hint,)
        last_heal_ns = healed_ns(history)
        keys = [_Key(key, part, last_heal_ns) for key, part in history.by_key().items()]
        anomalies: list[Anomaly] = []
        compared = slowest_ns = 0
        for key in keys:
            settled_reads = key.reads_after(settle_s)
            if len({read.node for read in settled_reads}) > 1:
                compared += 1
                slowest_ns = max(slowest_ns, key.slowness_ns())
                if pair := _divergence(settled_reads):
                    anomalies.append(_anomaly(key, *pair, hints))
            elif self._early_s is not None and settle_s == self.settle_s:
                early_reads = key.reads_after(self._early_s)
                if len({read.node for read in early_reads}) > 1 and not _divergence(
                    early_reads
                ):
                    compared += 1
                    slowest_ns = max(slowest_ns, key.slowness_ns())
        stats = {
            "keys": len(keys),
            "compared": compared,
            "not_compared": len(keys) - compared,
            "diverged": len(anomalies),
            "diverged_keys": [divergence.key for divergence in anomalies[:LISTED_MAX]],
            "settle_s": settle_s,
            "slowest_s": seconds(slowest_ns),
        }
        observed = [
            at_least_one(
                "compared keys", compared, "no key was read from two nodes after it had settled"
            ),
            all_of(
                "keys", len(keys), len(keys) - compared, "could not be compared across nodes"
            ),
        ]
        text = f"{compared:,} of {counted(len(keys), 'key')} could be compared across nodes"
        more = f"; {counted(len(anomalies), 'key')} diverged; {text}"
        return result(
            "convergence",
            anomalies,
            stats,
            summarize("the nodes agreed at the end", text),
            more=more,
            observations=observed,
        )


class FinalReads(msgspec.Struct, frozen=True):
    """The last reads of a history that, unlike a run, does not record nodes and faults.

    Attributes:
        invocations: the indexes of their invocations.
        settled: whether the replicas had time to catch up, so that these reads must include every
            acknowledged write.
        early: those of ``invocations`` that nevertheless came too early for that.
        wait_ns: how long before a read an element must have been seen, if it was not acknowledged.
    """

    invocations: frozenset[int]
    settled: bool
    early: frozenset[int] = frozenset()
    wait_ns: int = 0

    def is_settled(self, read: Op) -> bool:
        return self.settled and read.index not in self.early


def readers_of(history: History) -> set[Any]:
    """Return the nodes that clients used, or the processes if the history names no nodes.

    A process that crashed before the last acknowledged write has been replaced by another.
    """
    last_calls = {op.node or op.process: (op, end) for op, end in history.invocations()}
    last_write = next(
        (op.index for op in reversed(history) if op.type == "ok" and op.f != "read"), -1
    )
    return {
        reader
        for reader, (op, end) in last_calls.items()
        if op.node or (end and end.type != "info") or (op.f == "read" and op.index > last_write)
    }


def nodes_read(history: History, reads: Iterable[Op]) -> tuple[Observation, str]:
    """Count the nodes that served one of the final reads, and name them for a summary."""
    read = {op.node or op.process for op in reads}
    readers = readers_of(history) | read
    noun = "node" if any(isinstance(reader, str) for reader in readers) else "client"
    observe = all_nodes if noun == "node" else all_of
    observation = observe(f"{noun}s", len(readers), len(readers - read), "had no final read")
    some = f"{len(read):,} of {counted(len(readers), noun)}"
    return observation, counted(len(read), noun) if read == readers else some


def healed_ns(history: History) -> int:
    """Return when the last fault ended, or when the final phase began if a fault was never healed."""
    ends = [band.end_ns for band in fault_bands(history)]
    last_end_ns = max((end for end in ends if end is not None), default=-1)
    if None not in ends:
        return last_end_ns
    return max(last_end_ns, phase_marks(history).get("final", history[-1].time_ns + 1))


def _written_value(invoke: Op) -> Any:
    """Return the value that this operation leaves in the register."""
    value = invoke.value
    if invoke.f == "delete":
        value = None
    elif invoke.f == "cas" and isinstance(value, list | tuple) and len(value) == 2:
        value = value[1]
    return freeze(value)


def _divergence(reads: Sequence[_Read]) -> tuple[_Read, _Read] | None:
    """Return the first pair of reads that differ without an explanation, ordered by the later read."""
    # For each value and node, keep only the read that ended first.  If any of those reads
    # contradicts a later read, that one does.
    first_reads: dict[tuple[Any, Any], _Read] = {}
    for read in reads:
        for (value, node), earlier in first_reads.items():
            disagree = value != read.value and node != read.node and not read.of_unknown_write
            if disagree and (
                not earlier.of_unknown_write or read.invoke.index > earlier.end.index
            ):
                return earlier, read
        first = first_reads.setdefault((read.value, read.node), read)
        if read.end.index < first.end.index:
            first_reads[read.value, read.node] = read
    return None


def _anomaly(key: _Key, earlier: _Read, later: _Read, hints: tuple[str, ...]) -> Anomaly:
    steps = [
        _read_step(earlier),
        _read_step(later),
        because("the nodes must agree once all writes have finished and all faults are healed"),
    ]
    last_writes = [] if key.last_write is None else [key.last_write]
    return anomaly_from_steps(
        "divergence", steps, earlier.invoke, earlier.end, later.invoke, later.end, *last_writes,
        key=key.key, culprit=later.end.index, hint_lines=hints, quiet_ns=key.quiet_ns,
        answers={str(read.node): show(read.value) for read in key.reads},
    )  # fmt: skip


def _read_step(read: _Read) -> Step:
    node = f" from node {read.invoke.node}" if read.invoke.node else ""
    return step(read.end, f"process {read.invoke.process} read {show(read.value)}{node}")


CHECKERS = {"convergence": ConvergenceChecker}
