"""The names of calls, and the points at which faults strike.

A call is identified by its caller, its callee, its shape, the class of its reply, and its
occurrence. Callers are services rather than nodes, because either replica may get the work.

>>> step = Step.parse("kill at after-request(worker->bank POST /charges => data)#2")
>>> step.point.name.callee, step.point.occurrence
('bank', 2)
>>> str(step)
'kill at after-request(worker->bank POST /charges => data)#2'
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from splitbrain.checkers.attempts import DURING_STARTUP
from splitbrain.errors import RequestError

CLIENT: Final = "client"
"""The caller of the calls that the test makes itself."""
BEFORE, AFTER = "before", "after"
FAULT_SIDES: Final = {
    "lost-reply": AFTER,
    "kill": AFTER,
    "dropped-request": BEFORE,
    "late-request": BEFORE,
    "pause": BEFORE,
    "partition": BEFORE,
}
"""Whether each fault strikes before the callee receives the request, or after it has replied."""
PROCESS_FAULTS: Final = frozenset({"kill", "pause"})

_STEP: Final = re.compile(
    r"([a-z-]+) at (before|after)-request\((\S+?)->(\S+) (.+?)(?: => (data|empty|error))?\)"
    r"#([1-9]\d{0,8})"
    f"({DURING_STARTUP})?"
)
_ORDER: Final = re.compile(r"order ([A-Z]+)")


class Name(NamedTuple):
    """What is known of a call before its reply."""

    caller: str
    callee: str
    shape: str

    def __str__(self) -> str:
        return f"{self.caller}->{self.callee} {self.shape}"


class Point(NamedTuple):
    """A trigger point. ``outcome`` is empty before the request.

    Occurrences count from the test's first action, or for ``is_startup`` from the attempt's start.
    """

    side: str
    name: Name
    outcome: str
    occurrence: int
    is_startup: bool = False

    def __str__(self) -> str:
        outcome = self.outcome and f" => {self.outcome}"
        phase = DURING_STARTUP * self.is_startup
        return f"{self.side}-request({self.name}{outcome})#{self.occurrence}{phase}"


class Step(NamedTuple):
    """A fault at a point."""

    fault: str
    point: Point

    @classmethod
    def parse(cls, text: str) -> Step:
        match = _STEP.fullmatch(text)
        if (
            not match
            or FAULT_SIDES.get(match[1]) != match[2]
            or bool(match[6]) != (match[2] == AFTER)
        ):
            raise RequestError(
                f"invalid attempt {text!r}: expected a value from the command that a failing sweep "
                "prints, such as 'kill at after-request(web->db COMMIT[INSERT t] => data)#1' or "
                "'order ABB'"
            )
        name = Name(match[3], match[4], match[5])
        return cls(
            match[1], Point(match[2], name, match[6] or "", int(match[7]), bool(match[8]))
        )

    def __str__(self) -> str:
        return f"{self.fault} at {self.point}"


class Schedule(NamedTuple):
    """What one attempt does.

    Attributes:
        order: for a race, the request that continues at each of the first choices.
    """

    steps: tuple[Step, ...] = ()
    order: str = ""

    @classmethod
    def parse(cls, texts: Sequence[str]) -> Schedule:
        """The inverse of ``texts``."""
        orders = [match[1] for text in texts if (match := _ORDER.fullmatch(text))]
        steps = [text for text in texts if text != "none" and not _ORDER.fullmatch(text)]
        return cls(tuple(map(Step.parse, steps)), "".join(orders))

    @property
    def is_startup(self) -> bool:
        return any(step.point.is_startup for step in self.steps)

    @property
    def texts(self) -> tuple[str, ...]:
        order = (f"order {self.order}",) if self.order else ()
        return (*map(str, self.steps), *order) or ("none",)


@dataclass(eq=False, slots=True, kw_only=True)
class Observed:
    """A call during an attempt.

    Attributes:
        node: the caller's node. ``target`` is the callee's.
        before: its point before the request, if faults could strike when it was sent.
        after: its point after the reply, if there was one.
        stage: how many ``eventually`` checks had passed.
        is_poll: whether the same request also occurs while the application is idle.
        is_observer: whether a check or a fixture caused it, so that it is not swept.
        is_startup: whether the startup of a program caused it, before the test.
        actor: the letter of the racing request that caused it.
    """

    name: Name
    node: str
    target: str
    protocol: str
    writes: bool
    sent_ns: int
    replied_ns: int | None = None
    before: Point | None = None
    after: Point | None = None
    outcome: str = ""
    status: str = ""
    stage: int = 0
    is_idle: bool = False
    is_poll: bool = False
    is_observer: bool = False
    is_startup: bool = False
    fault: str = ""
    actor: str = ""

    @property
    def point(self) -> Point:
        """The point that identifies the call."""
        point = self.after or self.before
        assert point is not None
        return point

    @property
    def has_effect(self) -> bool:
        return self.writes and self.outcome == "data" and not self.is_idle


class Choice(NamedTuple):
    """A step of a race at which several requests could continue. ``previous`` ran before it."""

    chosen: str
    enabled: str
    previous: str
