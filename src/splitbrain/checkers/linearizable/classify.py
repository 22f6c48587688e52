"""Classifies a violation: gives it a kind and a sentence.

===========================  ===================================================================
``garbage-read``             a value was read that nobody ever tried to write
``failed-write-visible``     a value was read of which all writes had failed
``future-read``              a value was read before its write began
``stale-read``               a value was read that had been overwritten before the read began
``lost-write``               the same, and the overwriting value was acknowledged but never read
``write-applied-twice``      a value was read, overwritten, and read again, though written once
``not-linearizable``         none of these: no order explains all calls, though each pair may be fine
===========================  ===================================================================

**Stale or lost?**  An old value may come from a replica that lagged, or the newer write is lost.  If
any read saw the newer value, the old one was stale.  If none did, the write is lost if there is more
evidence than one read:

    write 1, write 2, read 1, read 1      a second read returns the old value, too
    write 1, write 2, read 1              no later write replaced 2, and still no read saw it
    write 1, write 2, cas 1 to 5          the object continued from the old value

Otherwise the read is called stale, and the sentence names both possibilities.  Calls of other keys do
not matter.

**Stale or applied twice?**  A write of unknown outcome that was read, overwritten and read again was
applied twice, unless the overwriting value is read again later: then the second read was stale.

A successful cas observes its old value as a read does.  The sentence is about the first calls that
show the violation; the verdict never depends on it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from splitbrain.checkers.linearizable.model import NIL, Model
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls, Outcome, soonest_ends
from splitbrain.checkers.result_text import show
from splitbrain.checkers.time_text import in_order, when
from splitbrain.checkers.verdict import INVALID
from splitbrain.history.history import History
from splitbrain.history.op import Op

OBSERVERS_MAX: Final = 50
"""If a history could not be shrunk in time, only the last ones are tried; each costs O(calls)."""


class Diagnosis(NamedTuple):
    """A kind, a sentence, and the calls that the sentence names."""

    kind: str
    explanation: str
    calls: Calls


class _Key:
    """All calls of one key, by what they do."""

    def __init__(self, history: History, calls: Calls, model: Model) -> None:
        self.history = history
        self.model = model
        self.initial = model.init()
        self.writes = [call for call in calls if call.action[0] in ("write", "cas")]
        self.reads = [call for call in calls if call.action[0] == "read"]
        self.observations = [call for call in calls if _observes(call)]

    def writers(self, value: Any) -> list[Call]:
        return [call for call in self.writes if call.action[-1] == value]

    def find_overwrite(self, observer: Call) -> _Overwrite | None:
        """What had certainly overwritten the value that a call observed, before the call began."""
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

    def failed_write(self, value: Any, before: int = OPEN) -> Op | None:
        """The last invocation before an event of a write of the value that failed."""
        failed = None
        for invoke, completion in self.history.invocations():
            if completion is None or completion.type != "fail" or invoke.f in ("read", "get"):
                continue
            if invoke.index >= before:
                break
            action = self.model.action(invoke, None)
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
        """The newest write, or the newest read if no write had ended."""
        return max(self.newer_writes or self.newer_reads, key=lambda call: call.end)


def classify(
    shrunk: Calls, calls: Calls, history: History, model: Model, others: object = ()
) -> Diagnosis:
    """Name the violation shown by ``shrunk``, with all ``calls`` of the key for context.

    Calls are identified by the index of their invocation, as ``shrunk`` has numbers of its own.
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
    other_count = len(shrunk) - 1
    text = (
        f"{model.describe(last_call.action)} {_process_text(last_call)} has no linearization point in "
        f"any order of the {other_count} other operation{'' if other_count == 1 else 's'} around it"
    )
    return Diagnosis("not-linearizable", text, (last_call,))


def _observes(call: Call) -> bool:
    """Whether the call is known to have observed a value."""
    return call.action[0] in ("read", "cas") and not call.crashed


def _process_text(call: Call) -> str:
    return f"by process {call.invoke.process} at {when(call.last)}"


def _observation_text(observer: Call) -> str:
    text = f"read {show(observer.action[1])}"
    if observer.action[0] == "cas":
        text = f"cas of {show(observer.action[1])} to {show(observer.action[2])}"
    elif observer.last.type == "fail":
        text = f"failed {observer.invoke.f} that saw {show(observer.action[1])}"
    return f"{text} {_process_text(observer)}"


def _write_text(call: Call) -> str:
    if call.action[0] == "cas":
        return f"the cas to {show(call.action[2])}"
    if call.action == ("write", NIL):
        return "the delete"
    return f"the write of {show(call.action[1])}"


def _find_unwritten(observer: Call, key: _Key) -> Diagnosis | None:
    value = observer.action[1]
    invocations = [call.invoke for call in key.writers(value)]
    if value == key.initial or any(invoke.index < observer.end for invoke in invocations):
        return None
    failed = key.failed_write(value, observer.end)
    if failed is not None:
        text = (
            f"{_observation_text(observer)} returned a value whose write had failed: process "
            f"{failed.process} tried to write it at {when(failed)}, without success"
        )
        return Diagnosis("failed-write-visible", text, (observer,))
    later_failure = key.failed_write(value)
    first = min(
        [*invocations, *([later_failure] if later_failure else [])],
        key=lambda op: op.index,
        default=None,
    )
    if first is None:
        text = f"{_observation_text(observer)} returned a value that nobody ever tried to write there"
        return Diagnosis("garbage-read", text, (observer,))
    text = (
        f"{_observation_text(observer)} is from the future: the first write of {show(value)}, by "
        f"process {first.process}, began only at {when(first)}"
    )
    writes = [call for call in key.writes if call.invoke is first]
    return Diagnosis("future-read", text, (observer, *writes))


def _find_overwritten(observer: Call, key: _Key) -> Diagnosis | None:
    overwrite = key.find_overwrite(observer)
    if overwrite is None:
        return None
    newest, observation = overwrite.newest, _observation_text(observer)
    writer = f"by process {newest.invoke.process}"
    ended_at, began_at = in_order(newest.last, observer.invoke)
    timing = f"before that {observer.invoke.f} began at {began_at}"
    involved = [call for call in (overwrite.origin, newest, observer) if call is not None]
    if not overwrite.newer_writes:
        because = f"{show(newest.action[1])} had been read {writer} at {ended_at}, {timing}"
        return _stale_read(observer, because, *involved)
    write, value = f"{_write_text(newest)} {writer}", show(newest.action[-1])
    first_begins = {newer.action[-1]: newer.begin for newer in reversed(overwrite.newer_writes)}
    witnesses = [
        call
        for call in key.observations
        if call is not observer and call.end > first_begins.get(call.action[1], OPEN)
    ]
    if witnesses:
        witness = min(witnesses, key=lambda call: abs(call.end - observer.begin))
        verb = "had seen" if witness.end < observer.begin else "saw"
        because = (
            f"{write} had finished at {ended_at}, {timing}, and process {witness.invoke.process} "
            f"{verb} {show(witness.action[1])} at {when(witness.last)}"
        )
        return _stale_read(observer, because, *involved, witness)
    if not overwrite.newer_reads and _is_lost(observer, overwrite, key):
        text = (
            f"{write} is lost: it was acknowledged at {ended_at}, yet {observation}, which began later "
            f"at {began_at}, found an older value, and nobody ever saw {value}"
        )
        return Diagnosis("lost-write", text, tuple(involved))
    text = (
        f"{observation} is stale, or {write} is lost: that had finished at {ended_at}, {timing}, and "
        f"nobody ever saw {value}"
    )
    return Diagnosis("stale-read", text, tuple(involved))


def _is_lost(observer: Call, overwrite: _Overwrite, key: _Key) -> bool:
    """Whether there is more evidence than this call that a newer write, which nobody read, is lost."""
    old_value, last_end = observer.action[1], overwrite.newest.end
    other_reads = [read for read in key.reads if read is not observer]
    was_read_again = any(
        read.begin > last_end and read.action[1] == old_value for read in other_reads
    )
    was_overwritten = any(
        call.end > last_end and call.action[-1] != old_value for call in key.writes
    )
    return was_read_again or not was_overwritten or observer.action[0] == "cas"


def _stale_read(observer: Call, because: str, *involved: Call) -> Diagnosis:
    return Diagnosis(
        "stale-read", f"{_observation_text(observer)} is stale: {because}", involved
    )


def _find_applied_twice(observer: Call, key: _Key) -> Diagnosis | None:
    """The only write of the value took effect before another write began, and again after that."""
    value = observer.action[1]
    origins = key.writers(value)
    witnesses = [read for read in key.reads if read.action[1] == value]
    if len(origins) != 1 or value == key.initial or not witnesses or key.failed_write(value):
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
    replaced_text = (
        f"{_write_text(last_write)} by process {last_write.invoke.process} had replaced it by"
    )
    ended_at, began_at = in_order(last_write.last, observer.invoke)
    newer_values = {call.action[-1] for call in between}
    newer_read = next(
        (c for c in key.observations if c.action[1] in newer_values and c.begin > observer.end),
        None,
    )
    if newer_read is not None:
        because = (
            f"it had been read {_process_text(first_read)}, {replaced_text} {ended_at}, before that "
            f"{observer.invoke.f} began at {began_at}, and {_observation_text(newer_read)} came after "
            "it"
        )
        return _stale_read(
            observer, because, origins[0], first_read, last_write, observer, newer_read
        )
    text = (
        f"{_write_text(origins[0])} by process {origins[0].invoke.process} took effect twice: process "
        f"{first_read.invoke.process} read {show(value)} at {when(first_read.last)}, {replaced_text} "
        f"{when(last_write.last)}, and {_observation_text(observer)} saw it again"
    )
    return Diagnosis(
        "write-applied-twice", text, (origins[0], first_read, last_write, observer)
    )


# --- violations that two or three calls prove -------------------------------------------------


def contradiction(calls: Calls, model: Model) -> Outcome | None:
    """Invalid, with the calls that prove it; None if there is no such contradiction.

    A read, or a successful cas, observed a value although

    - nobody had begun to write it by then; or
    - every write of it had ended before another write began, which itself ended before the observer
      began: the other write replaced the value, and nothing restores it.

    O(n log n), however many calls are concurrent.  Such a contradiction proves that the calls are not
    linearizable; without one they may or may not be.  So this is tried on keys that are too hard for
    the first round of the engines.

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
