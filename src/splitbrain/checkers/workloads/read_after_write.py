"""Read-after-write consistency: a read returns the last acknowledged write, or a newer one.

The writes of a key must have one order that respects real time. Each read must return a write that
began before the read ended, and that precedes no write that was acknowledged before the read began.
Unlike with linearizability, reads do not constrain each other: while a write is in progress, they may
alternate between the new value and the old one. A write with an unknown outcome never finishes.

``impossible_reads`` finds the reads that are wrong in every order. ``order_conflict`` then builds the
order from its end. A write can come last if no other write began after it was acknowledged, and every
read that began after that returned its value. It is removed, together with all reads that it can
explain. A removal never prevents another one, so no choice has to be undone.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import accumulate, takewhile
from operator import attrgetter
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.classify import call_step
from splitbrain.checkers.linearizable.model import NIL, OBSERVING, as_state, make_model
from splitbrain.checkers.linearizable.prepare import Call, Calls, calls_of
from splitbrain.checkers.observations import successful_reads
from splitbrain.checkers.result_text import anomaly_from_steps, because, process_step, result
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import (
    ACKNOWLEDGED,
    FAILED,
    Anomaly,
    Result,
    Step,
    WriteOutcome,
)
from splitbrain.history.history import History
from splitbrain.history.op import Op

READ_AFTER_WRITE: Final = "read-after-write"

_BEGIN: Final = attrgetter("begin")
_END: Final = attrgetter("end")


def allows(observer: Call, value: Any) -> bool:
    """Whether a call with the action ``read`` or ``not`` can have observed this value."""
    kind, operand = observer.action
    if kind == "not":
        return bool(value != operand)
    return bool(value == operand)


class RegisterCalls:
    """The calls of one register, with the actions ``write``, ``read`` and ``not``.

    Args:
        failed_writes: the completions of the writes that failed, by value.
        describe: returns the line of evidence for a call, such as ``process 3 wrote 5``.
    """

    def __init__(
        self,
        key: Any,
        calls: Calls,
        failed_writes: Mapping[Any, Op],
        describe: Callable[[Call], Step],
    ) -> None:
        self.key = key
        self.calls = calls
        self.failed_writes = failed_writes
        self.describe = describe
        self.observers = [call for call in calls if call.action[0] in OBSERVING]
        self.writes = [call for call in calls if call.action[0] == "write"]
        self._unfinished = [call for call in self.writes if call.crashed]
        self._acknowledged = sorted((c for c in self.writes if not c.crashed), key=_END)
        self._latest_so_far = list(accumulate(self._acknowledged, partial(max, key=_BEGIN)))
        begins = map(_BEGIN, reversed(self._acknowledged))
        self._earliest_begin_from = list(accumulate(begins, min))[::-1]

    def latest_before(self, call: Call) -> Call | None:
        """Of the writes that were acknowledged before a call began, return the last to begin."""
        count = bisect_left(self._acknowledged, call.begin, key=_END)
        return self._latest_so_far[count - 1] if count else None

    def possible_writes(self, call: Call) -> list[Call]:
        """Return the other writes whose value the register can have had during a call."""
        latest = self.latest_before(call)
        candidates = list(self._unfinished)
        first = 0 if latest is None else bisect_left(self._acknowledged, latest.begin, key=_END)
        for position in range(first, len(self._acknowledged)):
            if self._earliest_begin_from[position] > call.end:
                break
            candidates.append(self._acknowledged[position])
        return [write for write in candidates if write is not call and write.begin < call.end]

    def possible_values(self, call: Call) -> set[Any]:
        values = {write.action[1] for write in self.possible_writes(call)}
        if self.latest_before(call) is None:
            values.add(NIL)
        return values

    def is_possible(self, observer: Call) -> bool:
        return any(allows(observer, value) for value in self.possible_values(observer))

    def anomaly(
        self,
        kind: str,
        calls: Iterable[Call | None],
        conclusion: str,
        write_outcome: WriteOutcome | None = None,
        *,
        stated_outcome: WriteOutcome | None = None,
    ) -> Anomaly:
        """Return an anomaly with a line of evidence for each call."""
        shown = {call.begin: call for call in calls if call is not None}.values()
        steps = [self.describe(call) for call in shown]
        events = [event for call in shown for event in (call.invoke, call.last)]
        return anomaly_from_steps(
            kind,
            [*steps, because(conclusion, stated_outcome=stated_outcome)],
            *events,
            key=self.key,
            write_outcome=write_outcome,
        )


def impossible_reads(register: RegisterCalls) -> Iterator[tuple[Call, Anomaly]]:
    """Yield the successful reads that no order of the writes explains, each with its anomaly.

    A missed write counts as lost if no later read is correct, and no node's last read is.
    """
    wrong = []
    last_correct_end = -1
    is_last_correct: dict[str | None, bool] = {}
    for read in register.observers:
        if read.last.type != "ok":
            continue
        is_correct = is_last_correct[read.invoke.node] = register.is_possible(read)
        if is_correct:
            last_correct_end = max(last_correct_end, read.end)
        else:
            wrong.append(read)
    writers = defaultdict(list)
    for write in register.writes:
        writers[write.action[1]].append(write)
    for read in wrong:
        value = read.action[1]
        origin = next(iter(writers[value]), None)
        if value is NIL or (origin is not None and origin.begin < read.end):
            has_survived = last_correct_end > read.begin or any(is_last_correct.values())
            kind = "stale-read" if has_survived else "lost-write"
            calls = (None if value is NIL else origin, register.latest_before(read), read)
            conclusion = "the read missed a change that was acknowledged before the read began"
            yield (
                read,
                register.anomaly(
                    kind, calls, conclusion, ACKNOWLEDGED, stated_outcome=ACKNOWLEDGED
                ),
            )
        else:
            yield read, _unwritten(register, read, origin)


def _unwritten(register: RegisterCalls, read: Call, later_write: Call | None) -> Anomaly:
    if later_write is not None:
        conclusion = "the write began only after the read had ended"
        return register.anomaly("future-read", (read, later_write), conclusion)
    failure = register.failed_writes.get(read.action[1])
    if failure is None:
        return register.anomaly("garbage-read", (read,), "no operation wrote that value")
    steps = [
        process_step(failure, f"failed ({failure.error})", request=failure.f),
        register.describe(read),
        because(f"only the failed {failure.f} had that value"),
    ]
    return anomaly_from_steps(
        "failed-write-visible",
        steps,
        failure,
        read.invoke,
        read.last,
        key=register.key,
        write_outcome=FAILED,
    )


def order_conflict(register: RegisterCalls) -> Anomaly | None:
    """Return an anomaly if reads that are possible separately need different orders of the writes."""
    writes = sorted(register.writes, key=_END)
    by_begin = sorted(writes, key=_BEGIN)
    reads = sorted(filter(register.is_possible, register.observers), key=_END)
    while writes:
        objections: list[Call] = []
        for write in _ending_after(writes, by_begin[-1].begin):
            objection = _objection(write, reads)
            if objection is None:
                break
            objections += (write, objection)
        else:
            conclusion = (
                "the reads disagree about which of the acknowledged writes is the newest"
            )
            return register.anomaly("stale-read", objections, conclusion, ACKNOWLEDGED)
        writes.pop(writes.index(write, bisect_left(writes, write.end, key=_END)))
        by_begin.pop(bisect_left(by_begin, write.begin, key=_BEGIN))
        first = bisect_left(reads, write.begin, key=_END)
        reads[first:] = [read for read in reads[first:] if not allows(read, write.action[1])]
    return None


def _ending_after(calls: list[Call], index: int) -> Iterator[Call]:
    return takewhile(lambda call: call.end > index, reversed(calls))


def _objection(write: Call, reads: list[Call]) -> Call | None:
    """Return a read that shows that a write is not the last one."""
    for read in _ending_after(reads, write.end):
        if read.begin > write.end and not allows(read, write.action[1]):
            return read
    return None


@declare_scope("key", prefixes=True)
class ReadAfterWriteChecker:
    """Each read of a register returns the last acknowledged write, or a newer one."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        model = make_model("register")
        anomalies: list[Anomaly] = []
        reads = 0
        for key, part in history.by_key().items():
            failed_writes = {
                as_state(invoke.value): end
                for invoke, end in part.invocations()
                if invoke.f == "write" and end is not None and end.type == "fail"
            }
            calls = calls_of(part, model)
            register = RegisterCalls(key, calls, failed_writes, partial(call_step, model=model))
            reads += len(register.observers)
            anomalies += (anomaly for _, anomaly in impossible_reads(register))
            if conflict := order_conflict(register):
                anomalies.append(conflict)
        return result(
            READ_AFTER_WRITE,
            anomalies,
            {"reads": reads},
            "every read returned the last acknowledged write, or a newer one",
            observations=[successful_reads(reads)],
        )


CHECKERS = {READ_AFTER_WRITE: ReadAfterWriteChecker}
