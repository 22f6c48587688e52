"""The exact trigger point of one call, as runs record it and sweeps plan it.

A call is identified by its caller, its callee, its signature, the class of its reply, and its
occurrence. Callers are services rather than nodes, because either replica may get the work.

>>> point = CallPoint.parse("after-request(worker->bank POST /charges => data)#2")
>>> point.name.callee, point.occurrence
('bank', 2)
>>> str(point)
'after-request(worker->bank POST /charges => data)#2'
"""

from __future__ import annotations

from typing import Final, NamedTuple

from splitbrain.checkers.runs.attempts import DURING_STARTUP
from splitbrain.errors import RequestError
from splitbrain.nemesis.triggers.call_patterns import split_call
from splitbrain.nemesis.triggers.events import Event

BEFORE, AFTER = "before", "after"
PROXY_SIDES: Final = {BEFORE: "request", AFTER: "reply"}
"""What the proxy holds on each side of a request."""
_EXCEPT_IDLE: Final = " except idle calls"


class Name(NamedTuple):
    """What is known of a call before its reply."""

    caller: str
    callee: str
    signature: str

    def __str__(self) -> str:
        return f"{self.caller}->{self.callee} {self.signature}"


class CallPoint(NamedTuple):
    """A trigger point that selects exactly one call.

    Attributes:
        outcome: the class of the reply, or "" before the request.
        occurrence: counts from the start of a run's wait, or from the first action of a sweep's test.
        is_startup: whether it counts from the start of a sweep's attempt instead.
        skips_idle: whether a sweep's idle calls with the same name are left out of the count.
    """

    side: str
    name: Name
    outcome: str
    occurrence: int
    is_startup: bool = False
    skips_idle: bool = False

    @classmethod
    def parse(cls, text: str) -> CallPoint:
        """The inverse of ``str``. Raises RequestError."""
        counted = text.removesuffix(DURING_STARTUP)
        event = Event.parse(counted.removesuffix(_EXCEPT_IDLE))
        caller, callee, signature, outcome = split_call(event.pattern)
        has_outcome_if_needed = bool(outcome) == (event.side == AFTER)
        if not (event.is_request and event.count and caller and has_outcome_if_needed):
            raise RequestError(f"the trigger point '{text}' does not select exactly one call")
        return cls(
            event.side,
            Name(caller, callee, signature),
            outcome,
            event.count,
            is_startup=counted != text,
            skips_idle=counted.endswith(_EXCEPT_IDLE),
        )

    def __str__(self) -> str:
        outcome = f" => {self.outcome}" if self.outcome else ""
        text = f"{self.side}-request({self.name}{outcome})#{self.occurrence}"
        if self.skips_idle:
            text += _EXCEPT_IDLE
        return text + DURING_STARTUP if self.is_startup else text
