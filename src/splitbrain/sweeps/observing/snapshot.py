"""Decides whether attempts begin from a *snapshot* of the data after a first start. It does no I/O.

A program that migrates its schema then does so only once. But a later start may differ from the
first one in other ways, such as a lock that was left behind. The snapshot is therefore used only if
it saves work, and the test passes from it with the same calls.

A first start is worth saving if it makes ``_MANY_WRITES`` kinds of writes, if a program still writes
``_LONG_S`` after its first call, or if it takes that long and leaves files.

If it also takes ``_COSTLY_S``, and no program has a setup, the depths below ``full`` save the
snapshot from the first attempt's own start.
"""

from __future__ import annotations

import operator
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import reduce
from typing import Final, Literal

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.results.verdict_layout import Label
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.remarks import OMITTED, Remark

FAILED: Final = "the test did not pass after a second start"
_MANY_WRITES: Final = 10
_LONG_S: Final = 2.0
_COSTLY_S: Final = 10.0
_NOTICEABLE_S: Final = 1.0
_NOISE: Final = 1.25
"""The factor by which two starts of one kind commonly differ."""

_Kind = tuple[Name, str]


@dataclass
class SnapshotPolicy:
    """Whether attempts begin from the snapshot. Each copy of the application saves its own.

    Attributes:
        state: ``trial`` means that no start from it has been compared with a first start yet.
        omitted_setups: the services whose setup may store something. It runs in every attempt, so
            it must not be in the snapshot.
        objection: why the snapshot was given up, or "" if it merely saved no work.
    """

    state: Literal["unused", "trial", "used"] = "unused"
    omitted_setups: frozenset[str] = frozenset()
    objection: str = ""

    def give_up(self, objection: str) -> None:
        self.state = "unused"
        self.objection = objection


@dataclass
class Start:
    """What the programs have done in one start without faults.

    Attributes:
        calls: all calls until the application was ready.
        startup_calls: those that can get faults.
        took_s: how long each node has worked until it was ready.
        writing_s: the time from the first launch until the last new kind of write.
        has_files: the programs and setups that may have stored files.
    """

    calls: Sequence[Observed]
    startup_calls: Sequence[Observed]
    took_s: Mapping[str, float]
    writing_s: float
    has_files: frozenset[str]

    @property
    def writes(self) -> list[Observed]:
        return [call for call in self.calls if is_write(call)]

    @property
    def seconds(self) -> float:
        return max(sum(self.took_s.values()), self.writing_s)

    @property
    def is_worth_saving(self) -> bool:
        """Whether the writes take time. A snapshot does not shorten the loading of a program."""
        if self.has_files and self.seconds >= _LONG_S:
            return True
        began_ns: dict[str, int] = {}
        for call in self.calls:
            began_ns.setdefault(call.node, call.sent_ns)
        writes = self.writes
        if len({call.name for call in writes}) >= _MANY_WRITES:
            return True
        return any(
            (call.replied_ns or call.sent_ns) - began_ns[call.node] >= _LONG_S * 1e9
            for call in writes
        )

    @property
    def is_costly(self) -> bool:
        """Whether even one repetition would noticeably prolong a short sweep."""
        return bool(self.writes) and self.is_worth_saving and self.seconds >= _COSTLY_S

    def storing(self) -> frozenset[str]:
        """Return the services that may have stored something, themselves or through their setup."""
        return self.has_files | {call.name.caller for call in self.writes}


def objection_remark(objection: str) -> Remark:
    """Return the verdict's line about a snapshot that was given up."""
    text = f"the snapshot was not used, so attempts repeated the first start: {objection}"
    return Remark(Label.TESTED, text, OMITTED)


def is_write(call: Observed) -> bool:
    return call.is_possible_write and call.outcome != "error" and not call.is_idle


def saves_work(first: Start, later: Start) -> bool:
    """Whether a start from the snapshot omits writes of the first start, or is faster."""
    first_s = _took_s(first, first.took_s)
    later_s = _took_s(later, first.took_s)
    return bool(_omitted_writes(first, later)) or first_s > _NOISE * later_s + _NOTICEABLE_S


def objection_to_start(first: Start, later: Start, volatile: Collection[str]) -> str:
    """Return why a start from the snapshot cannot replace a first start, or "".

    Args:
        volatile: the services whose data a snapshot may not hold.
    """
    for call in _omitted_writes(first, later):
        name = call.name
        if name.callee in volatile and not call.is_excluded:
            return (
                f"only a first start makes the call {name}, whose effect a restart of "
                f"{name.callee} may erase"
            )
    later_s = _took_s(later, first.took_s)
    if later_s > _NOISE * first.seconds + _NOTICEABLE_S:
        return (
            f"a second start took {later_s:.0f} s, and a first one only {first.seconds:.0f} s"
        )
    return ""


def _took_s(start: Start, nodes: Iterable[str]) -> float:
    return sum(start.took_s[node] for node in nodes)


def _omitted_writes(first: Start, later: Start) -> list[Observed]:
    repeated = {call.name for call in later.writes}
    return [call for call in first.writes if call.name not in repeated]


def difference(
    after_first: Sequence[Sequence[Observed]], after_later: Sequence[Sequence[Observed]]
) -> str:
    """Describe how the test's calls depend on the kind of start, given recordings after each.

    Calls that vary among the recordings of one kind do not count. Neither do additional reads after
    a later start, which get faults, nor the reads of timers between the actions.
    """
    first_writes = [_kinds(filter(is_write, calls)) for calls in after_first]
    later_writes = [_kinds(filter(is_write, calls)) for calls in after_later]
    for name, _ in _least(first_writes) - _most(later_writes):
        return f"the test made the call {name} less often after a second start"
    for name, _ in _least(later_writes) - _most(first_writes):
        return f"the test made the call {name} more often after a second start"
    in_actions = [
        _kinds(call for call in calls if call.is_in_action and not call.is_idle)
        for calls in after_first
    ]
    later_names = {call.name for calls in after_later for call in calls}
    for name, _ in _least(in_actions):
        if name not in later_names:
            return f"the test did not make the call {name} after a second start"
    return ""


def _kinds(calls: Iterable[Observed]) -> Counter[_Kind]:
    return Counter(call.kind for call in calls)


def _least(counts: Sequence[Counter[_Kind]]) -> Counter[_Kind]:
    return reduce(operator.and_, counts)


def _most(counts: Sequence[Counter[_Kind]]) -> Counter[_Kind]:
    return reduce(operator.or_, counts)
