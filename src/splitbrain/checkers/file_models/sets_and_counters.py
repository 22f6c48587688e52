"""File models for sets (``set``, ``set-full``, ``g-set``, ``broadcast``) and replicated counters.

    {:type :invoke, :f :add, :value 3}         Maelstrom's broadcast: :f :broadcast
    {:type :ok, :f :read, :value #{1 3}}
    {:type :ok, :f :read, :value 17, :final? true}

The set checkers are imported lazily, because they load numpy.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import ClassVar, Final

import msgspec

from splitbrain.checkers.file_models.base import (
    Context,
    FileModel,
    bad_value,
    has_flag,
    is_integral,
    is_pair,
    require_no_argument,
    require_no_result,
)
from splitbrain.checkers.result_text import acknowledged
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import Result
from splitbrain.checkers.workloads.convergence import FinalReads
from splitbrain.checkers.workloads.counter import CounterChecker
from splitbrain.errors import RequestError
from splitbrain.history.history import UNPAIRED_EVENTS, History
from splitbrain.history.op import Op

DEFAULT_WAIT_S: Final = 10.0
"""The default for ``converge-seconds``. Maelstrom also waits this long before its final reads."""
_FINAL_MARKS: Final = ("final?", "final")


def final_reads(history: History, wait_s: float | None, context: Context) -> FinalReads | None:
    """Select the final reads, which must include every acknowledged add, and add a note.

    Return None if the history has enough information for the checker to select them as it does in a
    run. Otherwise, the first rule that applies is used:

    1. Reads marked ``:final?``, as Maelstrom writes them, are final unless ``wait_s`` is given.
    2. In a history with times, a final read begins at least ``wait_s`` after the last add and the
       last fault.
    3. In a history without times, each client's last read is final if it began after the last add.

    Raises:
        RequestError: ``wait_s`` is given for a history without times.
    """
    operations = list(history.invocations())
    succeeded = [(invoke, end) for invoke, end in operations if end and end.type == "ok"]
    add_ends = [end for invoke, end in succeeded if invoke.f != "read"]
    last_add = max((end.index for end in add_ends), default=-1)
    reads = [op for op, _ in succeeded if op.f == "read" and op.index > last_add]
    # A client whose last operation has an unknown outcome was replaced before the final reads.
    last_ends = {invoke.process: end for invoke, end in operations}
    active = {process for process, end in last_ends.items() if end and end.type == "ok"}
    last = _last_of_each(read for read in reads if read.process in active)
    marked = [(invoke, end) for invoke, end in operations if _is_marked(invoke, end)]
    if marked and wait_s is None:
        final = frozenset(op.index for op, end in marked if end and end.type == "ok")
        context.notes.append(
            f"reads marked :final? are treated as final reads; {len(final)} of {len(marked)} "
            "succeeded"
        )
        early = frozenset(index for index in last if index < marked[0][0].index)
        early |= _reads_before_failures(operations, marked[0][0].index) - final
        return FinalReads(final | last | early, settled=True, early=early)
    has_times = all(op.time_ns >= 0 for op in history)
    if wait_s and not has_times:
        raise RequestError(
            f"--converge-seconds {wait_s:g} requires a time for every event, but the history "
            "has events without one. Remove the option"
        )
    wait = DEFAULT_WAIT_S if wait_s is None else wait_s
    remedy = "use --converge-seconds to change this delay"
    has_nodes = all(invoke.node and invoke.key is None for invoke, _ in operations)
    if has_times and has_nodes and all(map(_is_known_to_runs, history.nemesis_ops())):
        context.notes.append(
            f"each node's last read must include everything added at least {wait:g} s "
            f"earlier, not counting time under faults; {remedy}"
        )
        return None
    if context.has_active_fault:
        context.notes.append(
            "a fault was never healed, so an incomplete last read is not an anomaly"
        )
        return FinalReads(_last_of_each(reads), settled=False)
    if not has_times:
        context.notes.append(
            "the history has no times and no :final? marks, so each client's last read "
            f"after the last add is treated as final ({len(last)} reads)"
        )
        unconfirmed = _reads_before_failures(operations, last_add) - last
        return FinalReads(last | unconfirmed, settled=True, early=unconfirmed)
    quiet_ns = max([context.last_fault_ns, *(end.time_ns for end in add_ends)])
    wait_ns = round(wait * 1e9)
    final = _last_of_each(read for read in reads if read.time_ns >= quiet_ns + wait_ns)
    condition = f"at least {wait:g} s after the last add and the last fault"
    if final:
        context.notes.append(
            f"the last reads of {len(final)} of {len(_last_of_each(reads))} clients are "
            f"treated as final, because they began {condition}; {remedy}"
        )
        since = next(op.index for op, _ in operations if op.time_ns >= quiet_ns + wait_ns)
        early = (last | _reads_before_failures(operations, since)) - final
        return FinalReads(final | early, settled=True, early=early, wait_ns=wait_ns)
    context.notes.append(
        f"no read began {condition}, so an incomplete last read is not an anomaly; {remedy} "
        "(0 treats each client's last read as final)"
    )
    return FinalReads(_last_of_each(reads), settled=False)


def _reads_before_failures(
    operations: Sequence[tuple[Op, Op | None]], since: int
) -> frozenset[int]:
    """Return the last successful read of each client whose final read did not succeed.

    Nothing shows that such a client caught up, so an incomplete read leaves the verdict unknown.
    The final reads begin at the index ``since``. A client that stopped earlier has been replaced.
    """
    last_calls = {op.node or op.process: (op, end) for op, end in operations}
    failed = {
        reader
        for reader, (op, end) in last_calls.items()
        if op.f == "read" and op.index >= since and (end is None or end.type != "ok")
    }
    reads = (op for op, end in operations if op.f == "read" and end and end.type == "ok")
    return _last_of_each(op for op in reads if (op.node or op.process) in failed)


def _is_known_to_runs(event: Op) -> bool:
    """Return whether this is a nemesis event of the kind that a run records."""
    return event.f.startswith(("start-", "stop-", "heal-all")) or event.f in UNPAIRED_EVENTS


def _is_marked(invoke: Op, end: Op | None) -> bool:
    return invoke.f == "read" and any(has_flag(mark, invoke, end) for mark in _FINAL_MARKS)


def _last_of_each(reads: Iterable[Op]) -> frozenset[int]:
    """Return the last read of each node, or of each process if the node is unknown."""
    return frozenset({read.node or read.process: read.index for read in reads}.values())


class _Set(FileModel):
    noun = "a set"
    functions: ClassVar[tuple[str, ...]] = ("add", "read")

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if invoke.f != "read":
            require_no_result(invoke, ok)
            return
        # A value of [key nil] gets this far only if the user passed --no-independent.
        if not (is_pair(invoke.value) and invoke.value[1] is None) and invoke.value != []:
            require_no_argument(invoke, ok)
        if ok is not None and ok.value is not None and not isinstance(ok.value, list | tuple):
            raise bad_value(ok, "a list or set of elements")


def _note_nil_reads(history: History, context: Context) -> None:
    if any(end.value is None for _, end in acknowledged(history, "read")):
        context.notes.append("a read that returned nil is treated as a read of the empty set")


@declare_scope("key")
class SetFull(_Set):
    """No element of a set is lost, duplicated or fabricated (Jepsen's set-full).

    Args:
        linearizable: whether a stale read is an anomaly.
    """

    handles_keys = True

    def __init__(self, linearizable: bool = False) -> None:
        self._linearizable = linearizable

    def _check(self, history: History, context: Context) -> Result:
        from splitbrain.checkers.workloads.set_full import SetFullChecker

        _note_nil_reads(history, context)
        return SetFullChecker(linearizable=self._linearizable).check(
            history, {}, context.budget
        )


@declare_scope("key")
class GrowOnlySet(_Set):
    """Every node's final read includes every element that was added at any node.

    Args:
        converge_seconds: how long replicas may take to converge; see ``final_reads``.
    """

    extra_fields = _FINAL_MARKS

    def __init__(self, converge_seconds: float | None = None) -> None:
        self._wait_s = converge_seconds

    def _check(self, history: History, context: Context) -> Result:
        from splitbrain.checkers.workloads.replicated_set import ReplicatedSetChecker

        _note_nil_reads(history, context)
        checker = ReplicatedSetChecker(
            settle_s=DEFAULT_WAIT_S if self._wait_s is None else self._wait_s,
            final=final_reads(history, self._wait_s, context),
        )
        return checker.check(history, {}, context.budget)


@declare_scope("key")
class Broadcast(GrowOnlySet):
    """Every node's final read includes every message that was broadcast from any node."""

    noun = "a broadcast"
    functions = ("broadcast", "add", "read")

    def _translate(self, history: History) -> Mapping[int, Op]:
        broadcasts = (op for op in history if op.f == "broadcast")
        return {op.index: msgspec.structs.replace(op, f="add") for op in broadcasts}


@declare_scope("key")
class PnCounter(FileModel):
    """Every node's final read equals the sum of all adds (negative adds are allowed).

    Args:
        converge_seconds: how long replicas may take to converge; see ``final_reads``.
    """

    noun = "a counter"
    functions = ("add", "read")
    extra_fields = _FINAL_MARKS

    def __init__(self, converge_seconds: float | None = None) -> None:
        self._wait_s = converge_seconds

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if invoke.f == "add":
            if not is_integral(invoke.value):
                raise bad_value(invoke, "an integer")
            require_no_result(invoke, ok)
            return
        require_no_argument(invoke, ok)
        if ok is not None and ok.value is not None and not is_integral(ok.value):
            raise bad_value(ok, "an integer")

    def _translate(self, history: History) -> Mapping[int, Op]:
        return {
            op.index: msgspec.structs.replace(op, value=int(op.value or 0))
            for op in history
            if (type(op.value) is float and is_integral(op.value))
            or (op.type, op.f, op.value) == ("ok", "read", None)
        }

    def _check(self, history: History, context: Context) -> Result:
        checker = CounterChecker(
            settle_s=DEFAULT_WAIT_S if self._wait_s is None else self._wait_s,
            final=final_reads(history, self._wait_s, context),
        )
        return checker.check(history, {}, context.budget)


@declare_scope("key")
class GCounter(PnCounter):
    """Every node's final read equals the sum of all adds (negative adds are not allowed)."""

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        super()._validate(invoke, ok)
        if invoke.f == "add" and invoke.value < 0:
            raise bad_value(
                invoke, "a non-negative integer (use --model pn-counter to allow negative adds)"
            )


FILE_MODELS = {
    "set": SetFull,
    "set-full": SetFull,
    "g-set": GrowOnlySet,
    "broadcast": Broadcast,
    "g-counter": GCounter,
    "pn-counter": PnCounter,
}
