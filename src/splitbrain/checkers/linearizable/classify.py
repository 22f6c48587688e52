"""Classify a linearizability violation, and describe it.

- ``garbage-read``: a read returned a value that no operation tried to write.
- ``failed-write-visible``: a read returned a value whose writes had all failed.
- ``future-read``: a read returned a value before its write began.
- ``stale-read``: a read returned a value that had been overwritten before the read began.
- ``lost-write``: a stale read in which the newer value was acknowledged but never read.
- ``write-applied-twice``: a value that was written once was read, overwritten and read again.
- ``not-linearizable``: any other violation.  No order explains all calls, although each pair of
  them
  may be consistent.

**Stale or lost?**  An old value may come from a lagging replica, or the newer write may be lost.
If any read returned the newer value, the old one was stale.  If none did, the write counts as lost
when there is more evidence than a single read:

    write 1, write 2, read 1, read 1      a second read also returns the old value
    write 1, write 2, read 1              no later write replaced 2, and still no read saw it
    write 1, write 2, cas 1 to 5          the object continued from the old value

Otherwise the read is classified as stale.  Calls on other keys are not considered.  The kind is only
the likelier reading: a replica can lag forever, and a value can be lost after it was read.  The
explanation of either kind therefore names both causes.

**Stale or applied twice?**  An indeterminate write that was read, overwritten and read again was
applied twice, unless the newer value is read again later.  In that case the second read was stale.

A successful cas observes its old value, just as a read does.  The explanation covers the first
calls that show the violation, and the verdict never depends on it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from splitbrain.checkers.linearizable.model import NIL, Model
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls, Outcome, soonest_ends
from splitbrain.checkers.result_text import because, counted, process_step, show
from splitbrain.checkers.time_text import TimeFormat, when
from splitbrain.checkers.verdict import (
    ACKNOWLEDGED,
    FAILED,
    INDETERMINATE,
    INVALID,
    Step,
    WriteOutcome,
)
from splitbrain.checkers.write_outcomes import outcome_of
from splitbrain.history.history import History
from splitbrain.history.op import Op

OBSERVERS_MAX: Final = 50
"""How many of the last observers are tried if shrinking ran out of time.  Each costs O(calls)."""


_PAST_TENSE: Final = {
    "enqueue": "enqueued",
    "dequeue": "dequeued",
    "push": "pushed",
    "pop": "popped",
}


class Diagnosis(NamedTuple):
    """The kind of a violation, its explanation, the calls that prove it, and its evidence lines."""

    kind: str
    explanation: str
    calls: Calls
    steps: tuple[Step, ...] = ()
    write_outcome: WriteOutcome | None = None


class _Key:
    """All calls on one key, grouped by what they do."""

    def __init__(self, history: History, calls: Calls, model: Model) -> None:
        self.history = history
        self.model = model
        self.initial = model.init()
        self.writes = [call for call in calls if call.action[0] in ("write", "cas")]
        self.reads = [call for call in calls if call.action[0] == "read"]
        self.observations = [call for call in calls if _observes(call)]

    def writers(self, value: Any) -> list[Call]:
        return [call for call in self.writes if call.action[-1] == value]

    def write_outcome(self, call: Call) -> WriteOutcome | None:
        """Return the outcome of a write, or of the write that a read saw, unless it is ambiguous."""
        writes = self._sources(call) if call.action[0] == "read" else [call]
        outcomes = {outcome_of([write.completion]) for write in writes}
        return outcomes.pop() if len(outcomes) == 1 else None

    def _sources(self, read: Call) -> list[Call]:
        """Return the writes of a read's value that had begun, and were not yet overwritten."""
        value = read.action[1]
        other_reads = [call for call in self.reads if call.action[1] != value]
        replaced_at = max(
            (call.begin for call in (*self.writes, *other_reads) if call.end < read.begin),
            default=-1,
        )
        return [
            write
            for write in self.writers(value)
            if write.begin < read.end and write.end > replaced_at
        ]

    def find_overwrite(self, observer: Call) -> _Overwrite | None:
        """Find the calls that show that an observed value was overwritten before the observer began."""
        value = observer.action[1]
        writes = [call for call in self.writers(value) if call.begin < observer.end]
        if observer in writes or any(call.crashed for call in writes):
            return None
        last_origin_end = max((call.end for call in writes), default=-1)
        if value != self.initial and not writes:
            return None

        def between(calls: Iterable[Call]) -> list[Call]:
            return [
                call
                for call in calls
                if last_origin_end < call.begin
                and call.end < observer.begin
                and call.action[-1] != value
            ]

        origin = max(writes, key=lambda call: call.end, default=None)
        overwrite = _Overwrite(origin, between(self.writes), between(self.reads))
        return overwrite if overwrite.newer_writes or overwrite.newer_reads else None


def _failed_write(history: History, model: Model, value: Any, before: int = OPEN) -> Op | None:
    """Return the last failed write of ``value`` that was invoked before the event ``before``."""
    failed = None
    for invoke, completion in history.invocations():
        if completion is None or completion.type != "fail" or invoke.f in ("read", "get"):
            continue
        if invoke.index >= before:
            break
        action = model.action(invoke, None)
        if action == ("cas", value, value):  # it could not have introduced the value
            continue
        if action is not None and action[-1] == value:
            failed = invoke
    return failed


class _Overwrite(NamedTuple):
    """The write of a value, and the later writes and reads of other values."""

    origin: Call | None
    newer_writes: list[Call]
    newer_reads: list[Call]

    @property
    def newest(self) -> Call:
        """The newest write, or the newest read if no write had completed."""
        return max(self.newer_writes or self.newer_reads, key=lambda call: call.end)


def classify(
    shrunk: Calls, calls: Calls, history: History, model: Model, others: object = ()
) -> Diagnosis:
    """Classify the violation shown by ``shrunk``, using all ``calls`` of the key as context.

    Calls are identified by the index of their invocation, because ``shrunk`` is renumbered.
    ``others`` is ignored.
    """
    key = _Key(history, calls, model)
    by_index = {call.invoke.index: call for call in calls}
    observers = [by_index[call.invoke.index] for call in shrunk if _observes(call)]
    observers.sort(key=lambda call: call.end)
    if model.family == "register" and not any(call.action[0] == "append" for call in calls):
        for rule in (_find_unwritten, _find_overwritten, _find_applied_twice):
            for observer in observers[-OBSERVERS_MAX:]:
                finding = rule(observer, key)
                if finding is not None:
                    return finding
    last_call = max((call for call in shrunk if not call.crashed), key=lambda call: call.end)
    text = (
        f"at {when(last_call.last)}, {call_text(last_call, model)}. No order of that operation and the "
        f"{counted(len(shrunk) - 1, 'other')} around it explains their results"
    )
    return Diagnosis("not-linearizable", text, (last_call,))


def _observes(call: Call) -> bool:
    """Return whether the call is known to have observed a value."""
    return call.action[0] in ("read", "cas") and not call.crashed


def call_text(call: Call, model: Model) -> str:
    """Describe a call as a clause in the past tense, such as ``process 3 wrote 5``."""
    return call_step(call, model).text


def _action_text(call: Call, model: Model) -> str:
    action = call.action
    if call.crashed:
        status = "outcome unknown" if call.last.type == "info" else "not yet completed"
        return f"started {model.describe(action)} ({status})"
    if model.family != "register":
        return _object_call_text(call, model)
    value = show(action[1])
    if _is_mismatch(call, model):
        found = f"a value other than {value}" if action[0] == "not" else value
        return f"failed because it found {found}"
    if action[0] == "cas":
        return f"changed {value} to {show(action[2])} with a cas"
    if action == ("write", NIL):
        return "deleted the value"
    verb = {"read": "read", "write": "wrote", "append": "appended"}.get(action[0])
    return f"{verb} {value}" if verb else f"completed {model.describe(action)}"


def _is_mismatch(call: Call, model: Model) -> bool:
    """Return whether the call failed because of the value that it found in a register."""
    return model.family == "register" and not call.crashed and call.last.type == "fail"


def _object_call_text(call: Call, model: Model) -> str:
    if model.family == "lock":
        f, owner, _ = call.action
        is_own = owner is None or owner == call.invoke.process
        return f"{f}d the lock" + ("" if is_own else f" as {show(owner)}")
    if model.family in ("queue", "unordered-queue", "stack"):
        f, value, result = call.action
        verb = _PAST_TENSE.get(f, f)
        if value is not None:
            return f"{verb} {show(value)}"
        if result is None:
            return f"found the {'stack' if model.family == 'stack' else 'queue'} empty"
        return f"{verb} {show(result)}"
    return f"completed {model.describe(call.action)}"


def call_step(
    call: Call, model: Model, remark: str = "", *, stated_outcome: WriteOutcome | None = None
) -> Step:
    """Return the evidence line for a call, at its completion or, if indeterminate, its invocation."""
    return process_step(
        call.invoke if call.crashed else call.last,
        _action_text(call, model) + remark,
        request=call.invoke.f if _is_mismatch(call, model) else "",
        stated_outcome=stated_outcome,
    )


def start_step(call: Call) -> Step:
    return process_step(call.invoke, f"started its {call.invoke.f}")


def acknowledged_step(write: Call, model: Model) -> Step:
    return call_step(
        write,
        model,
        f", and the {write.invoke.f} was acknowledged",
        stated_outcome=ACKNOWLEDGED,
    )


def find_failed_write(observer: Call, history: History, model: Model) -> Diagnosis | None:
    """Explain a value that no successful write has produced by a failed write of that value."""
    value = observer.action[1]
    failed = _failed_write(history, model, value, observer.end)
    if failed is None:
        return None
    observation = call_step(observer, model)
    attempt, failure = f"tried to write {show(value)}", f"but the {failed.f} failed"
    times = TimeFormat.of(observer.last, failed)
    text = (
        f"at {times.when(observer.last)}, {observation.text}. That value was never written "
        f"successfully: process {failed.process} {attempt} at {times.when(failed)}, {failure}"
    )
    steps = (process_step(failed, f"{attempt}, {failure}", stated_outcome=FAILED), observation)
    return Diagnosis("failed-write-visible", text, (observer,), steps, FAILED)


def _find_unwritten(observer: Call, key: _Key) -> Diagnosis | None:
    value = observer.action[1]
    invocations = [call.invoke for call in key.writers(value)]
    if value == key.initial or any(invoke.index < observer.end for invoke in invocations):
        return None
    if diagnosis := find_failed_write(observer, key.history, key.model):
        return diagnosis
    observation = call_step(observer, key.model)
    later_failure = _failed_write(key.history, key.model, value)
    first = min(
        [*invocations, *([later_failure] if later_failure else [])],
        key=lambda op: op.index,
        default=None,
    )
    if first is None:
        remark = f", but no operation ever wrote {show(value)}"
        read = call_step(observer, key.model, remark)
        text = f"at {when(observer.last)}, {read.text}"
        return Diagnosis("garbage-read", text, (observer,), (read,))
    first_write = process_step(first, f"started the first write of {show(value)}")
    times = TimeFormat.of(observer.last, first)
    text = (
        f"at {times.when(observer.last)}, {observation.text}. "
        f"Only later, at {times.when(first)}, {first_write.text}"
    )
    writes = [call for call in key.writes if call.invoke is first]
    steps = (observation, first_write)
    outcome = key.write_outcome(writes[0]) if writes else FAILED
    return Diagnosis("future-read", text, (observer, *writes), steps, outcome)


def _find_overwritten(observer: Call, key: _Key) -> Diagnosis | None:
    overwrite = key.find_overwrite(observer)
    if overwrite is None:
        return None
    model, newest = key.model, overwrite.newest
    if not overwrite.newer_writes:
        newest = _most_harmful_miss(overwrite.newer_reads, key)
    earlier = [call for call in (overwrite.origin, newest) if call is not None]
    if not overwrite.newer_writes:
        return _stale_read(observer, key, earlier)
    first_begins = {newer.action[-1]: newer.begin for newer in reversed(overwrite.newer_writes)}
    witnesses = [
        call
        for call in key.observations
        if call is not observer and call.end > first_begins.get(call.action[1], OPEN)
    ]
    if witnesses:
        witness = min(witnesses, key=lambda call: abs(call.end - observer.begin))
        return _stale_read(observer, key, earlier, witness)
    new_value = newest.action[-1]
    is_reused = any(call.action[1] == new_value for call in key.observations)
    never_read = f"no {'later read' if is_reused else 'read ever'} returned {show(new_value)}"
    overwritten = _overwritten_text(
        observer, newest, model, TimeFormat.of(newest.last, observer.last)
    )
    text = f"{overwritten}, and {never_read}. {_causes_text(observer)}"
    may_be_replaced = any(read.end > newest.begin for read in overwrite.newer_reads)
    if not may_be_replaced and _is_lost(observer, overwrite, key):
        steps = (
            acknowledged_step(newest, model),
            call_step(observer, model, f"; {never_read}"),
        )
        return Diagnosis("lost-write", text, (*earlier, observer), steps, ACKNOWLEDGED)
    stale = _stale_read(observer, key, earlier)
    older = "" if observer.action[1] == NIL else ", an older value"
    remark = f"{older}; {never_read}, which may have been lost"
    return stale._replace(
        explanation=text, steps=(*stale.steps[:-1], call_step(observer, model, remark))
    )


def _most_harmful_miss(newer_reads: list[Call], key: _Key) -> Call:
    """Return the newest read that may have seen an acknowledged write, or else the newest read."""
    by_value = {read.action[1]: read for read in sorted(newer_reads, key=lambda read: read.end)}
    newest_first = sorted(by_value.values(), key=lambda read: -read.end)
    for read in newest_first[:OBSERVERS_MAX]:
        if key.write_outcome(read) != INDETERMINATE:
            return read
    return newest_first[0]


def _causes_text(observer: Call) -> str:
    """Name both causes of an old value, because a history cannot distinguish them."""
    return (
        f"Either the newer value was lost, or the {observer.invoke.f} was served from an "
        "outdated copy of the data"
    )


def _overwritten_text(observer: Call, newer: Call, model: Model, times: TimeFormat) -> str:
    return (
        f"at {times.when(newer.last)}, {call_text(newer, model)}. At {times.when(observer.last)}, "
        f"{call_text(observer, model)}, although its {observer.invoke.f} started after that "
        f"{newer.invoke.f} had completed"
    )


def _is_lost(observer: Call, overwrite: _Overwrite, key: _Key) -> bool:
    """Return whether there is evidence beyond this call that an unread newer write is lost."""
    old_value, last_end = observer.action[1], overwrite.newest.end
    other_reads = [read for read in key.reads if read is not observer]
    was_read_again = any(
        read.begin > last_end and read.action[1] == old_value for read in other_reads
    )
    was_overwritten = any(
        call.end > last_end and call.action[-1] != old_value for call in key.writes
    )
    return was_read_again or not was_overwritten or observer.action[0] == "cas"


def _stale_read(
    observer: Call, key: _Key, earlier: Calls, witness: Call | None = None
) -> Diagnosis:
    """Diagnose a stale read.

    Args:
        earlier: calls that led up to the read.  The last one proves that the value was replaced.
        witness: a call that observed a newer value.
    """
    *others, newer = earlier
    model = key.model
    times = TimeFormat.of(newer.last, observer.last, witness.last if witness else None)
    text = _overwritten_text(observer, newer, model, times)
    steps = [call_step(call, model) for call in others]
    steps.append(
        call_step(newer, model)
        if newer.action[0] == "read"
        else acknowledged_step(newer, model)
    )
    if witness is not None and witness is not newer:
        text += f". At {times.when(witness.last)}, {call_text(witness, model)}"
        steps.append(call_step(witness, model))
    text += f". {_causes_text(observer)}"
    if observer.action[1] == NIL:
        remark = f", although {show(newer.action[-1])} had already been written"
    else:
        remark = f", although {show(observer.action[1])} had been overwritten"
    steps += [start_step(observer), call_step(observer, model, remark)]
    calls = (*earlier, observer, *([witness] if witness else []))
    return Diagnosis("stale-read", text, calls, tuple(steps), key.write_outcome(newer))


def _find_applied_twice(observer: Call, key: _Key) -> Diagnosis | None:
    """Detect a value whose only write took effect both before and after another write."""
    value = observer.action[1]
    origins = key.writers(value)
    witnesses = [read for read in key.reads if read.action[1] == value]
    if len(origins) != 1 or value == key.initial or not witnesses:
        return None
    if _failed_write(key.history, key.model, value):
        return None
    first_read = min(witnesses, key=lambda read: read.end)
    between = [
        call
        for call in key.writes
        if first_read.end < call.begin
        and call.end < observer.begin
        and call.action[-1] != value
    ]
    if not between or first_read is observer:
        return None
    last_write = max(between, key=lambda call: call.end)
    newer_values = {call.action[-1] for call in between}
    newer_read = next(
        (c for c in key.observations if c.action[1] in newer_values and c.begin > observer.end),
        None,
    )
    model, origin = key.model, origins[0]
    if newer_read is not None:
        return _stale_read(observer, key, (origin, first_read, last_write), newer_read)
    times = TimeFormat.of(first_read.last, last_write.last, observer.last)
    text = (
        f"the only write of {show(value)}, by process {origin.invoke.process}, was visible both "
        "before and after another write. "
        f"Process {first_read.invoke.process} read that value at {times.when(first_read.last)}, and "
        f"{call_text(last_write, model)} at {times.when(last_write.last)}. After that, at "
        f"{times.when(observer.last)}, {call_text(observer, model)}"
    )
    steps = (
        process_step(
            origin.invoke,
            f"started the only write of {show(value)}",
        ),
        call_step(first_read, model),
        acknowledged_step(last_write, model),
        call_step(observer, model, f", although {show(value)} had been overwritten"),
        because(
            "the write was repeated, a read returned an uncommitted or outdated value, or the "
            "later write was lost"
        ),
    )
    calls = (origin, first_read, last_write, observer)
    return Diagnosis("write-applied-twice", text, calls, steps, key.write_outcome(origin))


# --- violations that two or three calls prove -------------------------------------------------


def contradiction(calls: Calls, model: Model) -> Outcome | None:
    """Look for two or three calls that prove a violation.  Return an invalid outcome, or None.

    The contradiction is that a read or a successful cas observed a value although

    - no write of the value had begun by then; or
    - every write of the value had ended before another write began, and that write ended before the
      observer began.  The other write replaced the value, and nothing restored it.

    This takes O(n log n) time, however many calls are concurrent.  A contradiction proves that the
    calls are not linearizable, but its absence proves nothing.  It is tried on keys that are too
    hard for the first round of the engines.

        p0  |-write 1-|                              |-read 1-|
        p1              |-write 2-|   |-write 3-|                     2 or 3, and never 1
    """
    if model.family != "register":
        return None
    first_writes: dict[Any, Call] = {}
    last_writes: dict[Any, Call] = {}
    writes: list[Call] = []
    for call in calls:
        kind = call.action[0]
        if kind == "append":
            return None
        if kind in ("write", "cas"):
            value = call.action[-1]
            first_writes.setdefault(value, call)
            if value not in last_writes or call.end > last_writes[value].end:
                last_writes[value] = call
            if not call.crashed:
                writes.append(call)
    begins = [write.begin for write in writes]
    first_to_end = soonest_ends(writes)
    for call in calls:
        if call.action[0] not in ("read", "cas") or call.crashed:
            continue
        value = call.action[1]
        origin = first_writes.get(value)
        if value != model.init() and (origin is None or origin.begin > call.end):
            return _invalid(call, origin)
        last_write = last_writes.get(value)
        i = 0 if last_write is None else bisect_right(begins, last_write.end)
        if i < len(writes) and first_to_end[i].end < call.begin:
            return _invalid(call, last_write, first_to_end[i])
    return None


def _invalid(*calls: Call | None) -> Outcome:
    numbers = sorted({call.number for call in calls if call is not None})
    return Outcome(verdict=INVALID, engine="plain", blamed=tuple(numbers))
