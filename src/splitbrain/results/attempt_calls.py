"""The stored calls of an attempt, and how they differ from those of an attempt without faults.

Calls are matched by their caller, callee and signature, and then by their number. Their order is
not compared, because concurrent calls change places between any two attempts.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from splitbrain.errors import MalformedFile
from splitbrain.results.attempts import CALL, FAULT_NOUNS, FILE_PROTOCOLS, reply_text
from splitbrain.results.runs import StoredRun

CLIENT: Final = "client"
MISSING: Final = "missing"
REPEATED: Final = "repeated"
NEW: Final = "new"
OTHER_REPLY: Final = "other reply"

CallName = tuple[str, str, str]
CallKey = tuple[bool, CallName]


class StoredCall(msgspec.Struct, frozen=True, kw_only=True, eq=False):
    """An event of the kind ``call``. ``sweeps.calls.Observed`` describes its fields."""

    time_ns: int
    caller: str
    callee: str
    shape: str
    """The signature, under its stored name."""
    node: str = ""
    replied_ns: int | None = None
    outcome: str = ""
    status: str = ""
    writes: bool = False
    idle: bool = False
    startup: bool = False
    fault: str = ""
    actor: str = ""
    protocol: str = ""
    statement: str = ""
    """The whole SQL without its values, if the signature abbreviates it."""
    effect: str = ""
    """A ``CallEffect``, if a fault has struck the call."""

    @property
    def text(self) -> str:
        return self.statement or self.shape

    @property
    def is_file(self) -> bool:
        return self.protocol in FILE_PROTOCOLS

    @property
    def is_own_request(self) -> bool:
        """Whether the test itself has sent it to a service."""
        return self.caller == CLIENT and not self.is_file

    @property
    def is_sqlite_step(self) -> bool:
        return self.protocol == "sqlite"

    @property
    def name(self) -> CallName:
        return self.caller, self.callee, self.shape

    @property
    def key(self) -> CallKey:
        """A call during startup is never the counterpart of a call during the test."""
        return self.startup, self.name

    @property
    def reply(self) -> str:
        return reply_text(self.protocol, self.outcome, self.status)

    @property
    def is_background(self) -> bool:
        return self.idle and not self.fault and self.caller != CLIENT


class AttemptComparison(msgspec.Struct, frozen=True, kw_only=True):
    """How an attempt differs from one without faults. Background calls are not compared.

    Attributes:
        usual: the compared calls of the attempt without faults.
        marks: how a call of either attempt differs, if it does.
        missing: the usual calls that were not made, each with the time at which it was due.
    """

    usual: Sequence[StoredCall] = ()
    marks: dict[StoredCall, str] = {}
    missing: dict[StoredCall, int] = {}


def calls_of(run: StoredRun) -> list[StoredCall]:
    """Return the calls of an attempt in the order of their requests, or raise MalformedFile."""
    events = [event for event in run.events if event.get("kind") == CALL]
    try:
        calls = msgspec.convert(events, list[StoredCall])
    except msgspec.ValidationError as error:
        raise MalformedFile(run.path, None, f"malformed call: {error}") from error
    for call in calls:
        if call.fault and call.fault not in FAULT_NOUNS:
            raise MalformedFile(run.path, None, f"a call has the unknown fault {call.fault!r}")
    return sorted(calls, key=lambda call: call.time_ns)


def has_startup(calls: Iterable[StoredCall]) -> bool:
    return any(call.startup for call in calls)


def is_startup_struck(calls: Iterable[StoredCall]) -> bool:
    return any(call.startup and call.fault for call in calls)


def by_name(calls: Iterable[StoredCall]) -> dict[CallName, list[StoredCall]]:
    groups = defaultdict[CallName, list[StoredCall]](list)
    for call in calls:
        groups[call.name].append(call)
    return dict(groups)


def without_startup_polls(
    calls: Sequence[StoredCall], others: Sequence[StoredCall]
) -> list[StoredCall]:
    """Remove the startup's calls that are idle in either attempt.

    The first recording learns which calls are idle only after its startup.
    """
    idle = {(call.name, call.outcome) for call in (*calls, *others) if call.is_background}
    return [call for call in calls if not (call.startup and (call.name, call.outcome) in idle)]


def compare(calls: Sequence[StoredCall], usual: Sequence[StoredCall]) -> AttemptComparison:
    """Compare the calls of the test, and those of a startup with a fault if both have been stored."""
    compares_startup = is_startup_struck(calls) and has_startup(usual)
    phases = (True, False) if compares_startup else (False,)  # values of StoredCall.startup
    calls, usual = without_startup_polls(calls, usual), without_startup_polls(usual, calls)
    usual = [call for call in usual if call.startup in phases and not call.is_background]
    busy = [call for call in calls if not call.idle or call.caller == CLIENT]
    marks: dict[StoredCall, str] = {}
    counterparts: dict[StoredCall, StoredCall] = {}
    for phase in phases:
        made = by_name(call for call in busy if call.startup == phase)
        expected = by_name(call for call in usual if call.startup == phase)
        for name, group in made.items():
            marks.update(_marks(group, expected.get(name, [])))
            counterparts.update(zip(expected.get(name, []), group, strict=False))
    # SQLite's own recovery repeats its steps, which reveals nothing about the application.
    marks = {call: mark for call, mark in marks.items() if not call.is_sqlite_step}
    missing = _missing([call for call in usual if not call.is_sqlite_step], counterparts)
    marks.update(dict.fromkeys(missing, MISSING))
    return AttemptComparison(usual=usual, marks=marks, missing=missing)


def _marks(made: Sequence[StoredCall], expected: Sequence[StoredCall]) -> dict[StoredCall, str]:
    """Compare the calls with one name."""
    marks = dict.fromkeys(made[len(expected) :], REPEATED if expected else NEW)
    replies = Counter(call.reply for call in expected)
    for call in made[: len(expected)]:
        if replies[call.reply]:
            replies[call.reply] -= 1
        elif not call.fault:
            marks[call] = OTHER_REPLY
    return marks


def _missing(
    usual: Sequence[StoredCall], counterparts: dict[StoredCall, StoredCall]
) -> dict[StoredCall, int]:
    """A call was due after all earlier requests, and after the earlier replies to its caller."""
    missing = {}
    sent_ns = 0
    replied_ns = defaultdict[str, int](int)
    for call in usual:
        if made := counterparts.get(call):
            sent_ns = max(sent_ns, made.time_ns)
            replied_ns[made.caller] = max(replied_ns[made.caller], made.replied_ns or 0)
        else:
            missing[call] = max(sent_ns, replied_ns[call.caller])
    return missing
