"""Describe a violation in a history with appends by the updates that a read reveals.

The rules apply to a read whose string has at most one origin (see ``lineage``):

- No sequence of updates produces the string, which may be that of a failed write.
- The string contains one append twice.
- The string has two updates in the opposite order of their times.
- The string misses an update that ended before the read began, and that began after one of the
  string's own updates had ended.  That update can be neither before nor after the string's updates.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from splitbrain.checkers.linearizable.classify import (
    Diagnosis,
    acknowledged_step,
    call_step,
    call_text,
    find_failed_write,
    start_step,
)
from splitbrain.checkers.linearizable.lineage import Ambiguous, Lineage, LineageVersion
from splitbrain.checkers.linearizable.model import OBSERVING, Model
from splitbrain.checkers.linearizable.prepare import Call, Calls
from splitbrain.checkers.result_text import show
from splitbrain.checkers.time_text import TimeFormat, when
from splitbrain.checkers.verdict import ACKNOWLEDGED
from splitbrain.history.history import History

_READS_MAX: Final = 10
"""How many of the last reads are tried.  Each costs O(calls)."""


def classify_appends(
    shrunk: Calls, calls: Calls, history: History, model: Model
) -> Diagnosis | None:
    """Describe one of the reads in ``shrunk``, or return None if no rule applies."""
    if model.family != "register" or not any(call.action[0] == "append" for call in calls):
        return None
    updates = [call for call in calls if call.action[0] not in OBSERVING]
    reads = sorted(
        (call for call in shrunk if call.action[0] == "read"), key=lambda call: -call.end
    )
    with suppress(Ambiguous):
        lineage = Lineage(updates, model.init())
        for read in reads[:_READS_MAX]:
            if not lineage.trace(read):
                return _unproduced(read, updates, history, model)
            diagnosis = _diagnose(read, lineage, updates, model)
            if diagnosis is not None:
                return diagnosis
    return None


def _unproduced(read: Call, updates: Calls, history: History, model: Model) -> Diagnosis:
    is_written = any(call.action[-1] == read.action[1] for call in updates)
    if not is_written and (diagnosis := find_failed_write(read, history, model)):
        return diagnosis._replace(kind="not-linearizable")  # the only kind with appends
    return _impossible(read, model, "no sequence of updates produces that value")


def _diagnose(read: Call, lineage: Lineage, updates: Calls, model: Model) -> Diagnosis | None:
    included: dict[int, Call] = {}
    oldest: Call | None = None  # the included update that ended first
    root: LineageVersion = lineage.of_value[read.action[1]]
    while (update := root.update) is not None:
        if update.number in included:
            if update.action[0] != "append":
                return None
            problem = f"{show(update.action[1])} was appended only once, and occurs twice"
            return _impossible(read, model, problem, update)
        if oldest is not None and oldest.end < update.begin:
            problem = (
                f"{model.describe(oldest.action)} completed before {model.describe(update.action)} "
                "started, and the value has them in the opposite order"
            )
            return _impossible(read, model, problem, oldest, update)
        if oldest is None or update.end < oldest.end:
            oldest = update
        included[update.number] = update
        if root.predecessor is None:
            break
        root = root.predecessor
    if root is lineage.initial:
        oldest = None
    elif oldest is None:
        return None
    missing = [
        call
        for call in updates
        if call.end < read.begin
        and (oldest is None or oldest.end < call.begin)
        and call.number not in included
    ]
    return _misses(read, missing[0], oldest, model) if missing else None


def _impossible(read: Call, model: Model, problem: str, *others: Call) -> Diagnosis:
    text = f"at {when(read.last)}, {call_text(read, model)}, but {problem}"
    steps = (
        *(call_step(call, model) for call in others),
        call_step(read, model, f", but {problem}"),
    )
    return Diagnosis("not-linearizable", text, (*others, read), steps)


def _misses(read: Call, missing: Call, oldest: Call | None, model: Model) -> Diagnosis:
    remark = (
        f", which does not reflect the {missing.invoke.f} by process {missing.invoke.process}"
    )
    times = TimeFormat.of(missing.last, read.last, oldest.last if oldest else None)
    text = (
        f"at {times.when(missing.last)}, {call_text(missing, model)}. At {times.when(read.last)}, "
        f"{call_text(read, model)}, which does not reflect that {missing.invoke.f}, although its "
        f"{read.invoke.f} started later"
    )
    earlier: list[Call] = []
    if oldest is not None:
        text += f". The value does reflect an earlier update: at {times.when(oldest.last)}, "
        text += call_text(oldest, model)
        earlier = [oldest]
    steps = (
        *(call_step(call, model) for call in earlier),
        acknowledged_step(missing, model),
        start_step(read),
        call_step(read, model, remark),
    )
    return Diagnosis("not-linearizable", text, (*earlier, missing, read), steps, ACKNOWLEDGED)
