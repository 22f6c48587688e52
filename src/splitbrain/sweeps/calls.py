"""The calls of an attempt, and the faults that it injects at them.

>>> step = FaultStep.parse("kill at after-request(worker->bank POST /charges => data)#2")
>>> step.fault, step.point.occurrence
('kill', 2)
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from splitbrain.checkers.runs.attempts import BEFORE_ACTION
from splitbrain.errors import RequestError
from splitbrain.nemesis.triggers.call_actions import CALL_FAULTS, ERROR_FAULTS
from splitbrain.nemesis.triggers.call_points import AFTER, BEFORE, CallPoint, Name
from splitbrain.substrates.proxy.details import NO_DETAILS, CallDetails
from splitbrain.substrates.proxy.digests import WORDS
from splitbrain.substrates.proxy.files import FILE, MAPPED_FILE, SQLITE_STEP

CLIENT: Final = "client"
"""The caller of the calls that the test makes itself."""
FILES: Final = "files"
"""The callee of a program's changes to its files."""
GRACEFUL_STOP: Final = "graceful-stop"
SERVER_RESTART: Final = "server-restart"
DATA_LOSS: Final = "data-loss"
REPLICA_LAG: Final = "replica-lag"
SQLITE_BUSY: Final = "sqlite-busy"
REDELIVERY: Final = "redelivery"
WEBHOOK_REDELIVERY: Final = "webhook-redelivery"
CUT_REPLY: Final = "cut-reply"
OVERTAKE: Final = "overtake"
OUTAGE, LONG_OUTAGE = OUTAGES = ("outage", "long-outage")
DISK_FAULTS: Final = {"power": AFTER, "disk-full": BEFORE, "disk-error": BEFORE}
"""The faults that need a lossy disk. Many applications promise nothing about them."""
FAULT_SIDES: Final = {
    "lost-reply": AFTER,
    "kill": AFTER,
    "callee-kill": AFTER,
    GRACEFUL_STOP: BEFORE,
    **CALL_FAULTS,
    "pause": BEFORE,
    "partition": BEFORE,
    "silent-partition": BEFORE,
    OUTAGE: BEFORE,
    OVERTAKE: BEFORE,
    **{fault: error.side for fault, error in ERROR_FAULTS.items()},
    SERVER_RESTART: BEFORE,
    REPLICA_LAG: BEFORE,
    SQLITE_BUSY: BEFORE,
    REDELIVERY: BEFORE,
    WEBHOOK_REDELIVERY: BEFORE,
    LONG_OUTAGE: BEFORE,
    DATA_LOSS: BEFORE,
    **DISK_FAULTS,
}
"""Whether each fault strikes before the callee receives the request, or after it has replied.

``CRASHES`` and ``SHUTDOWNS`` can strike on both sides.
"""
CRASHES: Final = ("kill", "power")
SHUTDOWNS: Final = (GRACEFUL_STOP, SERVER_RESTART)
ON_REQUEST: Final = (LONG_OUTAGE, WEBHOOK_REDELIVERY, DATA_LOSS, *DISK_FAULTS)
"""The faults that a correct application need not survive."""
DEFAULT_FAULTS: Final = tuple(name for name in FAULT_SIDES if name not in ON_REQUEST)
RESTARTS: Final = frozenset({SERVER_RESTART, DATA_LOSS})
SERVER_FAULTS: Final = RESTARTS | {REPLICA_LAG}
"""The faults that strike a database or a broker."""
PROCESS_FAULTS: Final = frozenset({"kill", "pause", GRACEFUL_STOP})
"""The faults that strike the caller's process."""
STORAGE_FAULTS: Final = frozenset({"callee-kill", *DISK_FAULTS})
"""The faults that strike only programs with data in files."""
UNPARSED: Final = {"tls": "TLS", "bytes": "an unknown protocol"}
"""The protocols whose calls are only exchanges of bytes, with their descriptions."""

ActionKind = Literal["act", "race"]
"""The method of ``Sweep`` with which the test has performed an action."""

_ORDER: Final = re.compile(r"order ([A-Z]+)")
_DOUBLE: Final = re.compile(r"double action ([1-9]\d{0,5})")
_BEFORE_ACTION: Final = re.compile(rf"{BEFORE_ACTION}\((\S+)\)#(0|[1-9]\d{{0,5}})")


class ActionPoint(CallPoint):
    """The time before an action, at which a fault strikes a server. No call ever has this point.

    Its ``occurrence`` is the number of the action, or 0 for the time before the test's preparations.

    >>> str(ActionPoint.of("db", 2))
    'before-action(db)#2'
    """

    __slots__ = ()

    @classmethod
    def of(cls, server: str, action: int) -> ActionPoint:
        return cls(BEFORE, Name(CLIENT, server, ""), "", action)

    def __str__(self) -> str:
        return f"{BEFORE_ACTION}({self.name.callee})#{self.occurrence}"


class FaultStep(NamedTuple):
    """A fault at a point."""

    fault: str
    point: CallPoint

    @classmethod
    def parse(cls, text: str) -> FaultStep:
        fault, _, at = text.partition(" at ")
        if fault in RESTARTS and (match := _BEFORE_ACTION.fullmatch(at)):
            return cls(fault, ActionPoint.of(match[1], int(match[2])))
        try:
            point = None if fault == DATA_LOSS else CallPoint.parse(at)
        except RequestError:
            point = None
        has_both_sides = fault in (*CRASHES, *SHUTDOWNS)
        if point is None or not (has_both_sides or FAULT_SIDES.get(fault) == point.side):
            raise RequestError(
                f"invalid attempt {text!r}: expected a value from the command that a failing sweep "
                "prints, such as 'kill at after-request(web->db COMMIT[INSERT t] => data)#1' or "
                "'order ABB'"
            )
        return cls(fault, point)

    @property
    def is_between_actions(self) -> bool:
        return isinstance(self.point, ActionPoint)

    def __str__(self) -> str:
        return f"{self.fault} at {self.point}"


class Control(NamedTuple):
    """How an attempt departs from the test, so that its assertions may rightly fail.

    Attributes:
        kind: ``skip`` omits an action, ``repeat`` performs it twice, and ``double`` races it with
            itself. ``lose`` keeps a write from arriving. All are hidden from the test. ``warm``
            performs an action once before any fault, and ends the test after the second time.
        action: which call of ``act`` or ``race`` is affected, counted from 1.
        point: the first of the requests that are lost, unless a fault of the schedule does that.
    """

    kind: Literal["skip", "lose", "repeat", "double", "warm"]
    action: int = 0
    point: CallPoint | None = None

    def __str__(self) -> str:
        return "lose a write" if self.kind == "lose" else f"{self.kind} action {self.action}"


WARM_UP: Final = Control("warm", 1)


class AttemptSchedule(NamedTuple):
    """What one attempt does.

    Attributes:
        order: for a race, the request that continues at each of the first choices.
    """

    steps: tuple[FaultStep, ...] = ()
    order: str = ""
    control: Control | None = None

    @classmethod
    def parse(cls, texts: Sequence[str]) -> AttemptSchedule:
        """The inverse of ``texts``."""
        steps = []
        order = ""
        control = None
        for text in texts:
            if match := _ORDER.fullmatch(text):
                order += match[1]
            elif match := _DOUBLE.fullmatch(text):
                control = Control("double", int(match[1]))
            elif text == str(WARM_UP):
                control = WARM_UP
            elif text != "none":
                steps.append(FaultStep.parse(text))
        return cls(tuple(steps), order, control)

    @property
    def is_startup(self) -> bool:
        return any(step.point.is_startup for step in self.steps)

    @property
    def is_between_actions(self) -> bool:
        return any(step.is_between_actions for step in self.steps)

    @property
    def may_rightly_fail(self) -> bool:
        """A warm-up may not, because it ends before the test's assertions."""
        return self.control not in (None, WARM_UP)

    @property
    def texts(self) -> tuple[str, ...]:
        texts = [str(step) for step in self.steps]
        if self.control:
            texts.append(str(self.control))
        if self.order:
            texts.append(f"order {self.order}")
        return tuple(texts) if texts else ("none",)


NO_FAULTS: Final = AttemptSchedule()


@dataclass(eq=False, slots=True, kw_only=True)
class Observed:
    """A call during an attempt. ``substrates.proxy.HeldCall`` describes the remaining attributes.

    Attributes:
        node: the caller's node. ``target`` is the callee's.
        before: its point before the request, if faults could strike when it was sent.
        after: its point after the reply, if there was one.
        stage: how many ``eventually`` checks had passed.
        delay_s: how long after the start of the first action it occurred.
        is_idle: whether the same request and reply also occur while the application is idle.
        is_poll: whether the same request does.
        is_observer: whether a check or a fixture caused it, so that it is not swept.
        is_startup: whether the startup of a program caused it, before the test.
        is_excluded: whether the setting ``exclude`` selects it.
        is_in_action: whether an action was running when it was sent or answered.
        is_background: whether a program has made it while it was handling no request.
        follows_fault: whether a fault had struck before it ended.
        is_withdrawn: whether a shutdown has ended its caller or its server while the request was held.
        actor: the letter of the racing request that caused it.
    """

    name: Name
    node: str
    target: str
    protocol: str
    writes: bool
    sent_ns: int
    connection: int = 0
    may_write: bool = False
    has_reply: bool = True
    errors: tuple[str, ...] = ()
    is_repeatable: bool = False
    request_digests: tuple[str, ...] = ()
    reply_digests: tuple[str, ...] = ()
    details: CallDetails = NO_DETAILS
    replied_ns: int | None = None
    before: CallPoint | None = None
    after: CallPoint | None = None
    outcome: str = ""
    status: str = ""
    stage: int = 0
    delay_s: float = 0.0
    is_idle: bool = False
    is_poll: bool = False
    is_observer: bool = False
    is_startup: bool = False
    is_excluded: bool = False
    is_in_action: bool = False
    is_background: bool = False
    follows_fault: bool = False
    fault: str = ""
    is_withdrawn: bool = False
    actor: str = ""

    @property
    def point(self) -> CallPoint:
        """The point that identifies the call."""
        point = self.after or self.before
        assert point is not None
        return point

    @property
    def kind(self) -> tuple[Name, str]:
        return self.name, self.outcome

    @property
    def fingerprint(self) -> tuple[Name, str]:
        """The name, and the words of the request. It distinguishes the methods of one endpoint."""
        words = self.request_digests[WORDS] if self.request_digests else ""
        return self.name, words

    @property
    def is_file(self) -> bool:
        return self.target == FILES

    @property
    def is_notice(self) -> bool:
        """Whether it only stands for a file whose changes are not calls."""
        return self.is_file and self.protocol not in (FILE, SQLITE_STEP)

    @property
    def change(self) -> str:
        """The kind of a change to a file, such as ``sync`` or ``commit``, or else ""."""
        is_change = self.is_file and not self.is_notice
        return self.name.signature.partition(" ")[0] if is_change else ""

    @property
    def shows_storage(self) -> bool:
        """Whether it shows that its caller may keep data in files."""
        return self.protocol in (FILE, SQLITE_STEP, MAPPED_FILE) and not self.is_excluded

    @property
    def has_effect(self) -> bool:
        """A guess, which may only order the attempts."""
        if self.protocol == SQLITE_STEP:  # the commit is the write
            return False
        is_executed = self.outcome == "data" or self.status == "OK" or not self.has_reply
        return self.writes and is_executed and not self.is_idle

    @property
    def is_possible_write(self) -> bool:
        """Whether nothing rules out a lasting effect."""
        return self.may_write or self.has_effect

    @property
    def needs_fault(self) -> bool:
        """Whether the verdict is unknown if the call gets no fault and has no reason for that.

        The test's author knows what its own GET requests do, and clients commonly cache them.
        """
        is_own_read = self.name.caller == CLIENT and not self.writes
        return self.is_possible_write and not is_own_read and self.outcome != "error"


class RaceChoice(NamedTuple):
    """A step of a race at which several requests could continue.

    Attributes:
        chosen: the letter of the request that continued.
        enabled: the letters of all that could have.
        previous: the letter of the one that ran before, or "" if that one could not continue.
        next_change: the call that that one was about to make, if it may change something.
    """

    chosen: str
    enabled: str
    previous: str
    next_change: Name | None = None
