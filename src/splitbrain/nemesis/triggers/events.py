r"""*Events*: the trigger points that can be observed from outside a real or simulated program.

An event is written as ``NAME``, optionally followed by ``(PATTERN)`` and by ``#N``:

>>> Event.parse("after-fsync(*.wal)#3")
Event(name='after-fsync', pattern='*.wal', count=3)

Commas separate the events in a list, except inside parentheses:

>>> split_points(r"restart, log(term \d{1,3}: (won|lost), \)),leader-change")
('restart', 'log(term \\d{1,3}: (won|lost), \\))', 'leader-change')
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

import msgspec

from splitbrain.errors import RequestError, UnknownName
from splitbrain.nemesis.triggers.call_patterns import CallPattern

LOG, LEADER_CHANGE, RESTART, DISK_CALL = "log", "leader-change", "restart", "disk-call"
REQUESTS: Final = ("before-request", "after-request")
LEADER_POLL_S: Final = 0.05

_CALLS: Final = {
    "write": "a write to a file",
    "fsync": "an fsync or fdatasync of a file or directory",
    "rename": "a rename",
    "truncate": "the truncation of a file",
    "create": "the creation of a file or directory",
    "unlink": "the removal of a file or directory",
    DISK_CALL: "any disk call",
}

EVENTS: Final[Mapping[str, str]] = {
    LOG: "a node prints a line that matches a regular expression, as in log(became leader)",
    LEADER_CHANGE: "a node replaces another node as the leader",
    RESTART: "a node's program has just been restarted",
    "before-request": "a node has sent a request that the other node has not received yet; "
    "before-request(CALLER->CALLEE SIGNATURE)#N selects the Nth matching call",
    "after-request": "a node has not yet received the reply to its request; "
    "after-request(CALLER->CALLEE SIGNATURE => data)#N selects the Nth matching call",
    DISK_CALL: "a node is just before or just after any disk call, preferably a rare one",
    **{
        f"{side}-{call}": f"a node is just {side} {description}; {side}-{call}(FILES)#N selects "
        "the Nth one on matching files"
        for call, description in _CALLS.items()
        for side in ("before", "after")
    },
}
"""The description of each event, by name."""

_SYNTAX = re.compile(r"([a-z-]+)(?:\((.+)\))?(?:#([1-9][0-9]{0,8}))?", re.DOTALL)
_NAME = re.compile(r"[\w-]*")
_REQUEST_PATTERN = re.compile(r"\s*(?:before|after)-request\(.*?(\)(#\d+)?\s*)?", re.DOTALL)


class Event(msgspec.Struct, frozen=True):
    """An event that a fault waits for.

    Attributes:
        pattern: a regular expression for ``log``, or a wildcard pattern for a request or for the
            file of a disk call.
        count: which occurrence on a node triggers the fault, or 0 if that was not specified. The
            requests of a service are counted across its nodes.
    """

    name: str
    pattern: str = ""
    count: int = 0

    @classmethod
    def parse(cls, text: str) -> Event:
        """Parse a trigger point, or raise RequestError."""
        if not is_event(text):
            raise UnknownName("trigger point", text, EVENTS)
        match = _SYNTAX.fullmatch(text)
        if match is None:
            problem = (
                "expected NAME, NAME(PATTERN) or NAME(PATTERN)#N with N of at least 1, as in "
                "log(became leader) or after-fsync(*.wal)#3"
            )
        else:
            event = cls(match[1], match[2] or "", int(match[3] or 0))
            if not (problem := event._problem()):
                return event
        raise RequestError(f"invalid trigger point '{text}': {problem}")

    def _problem(self) -> str:
        if self.name == LOG:
            if not self.pattern:
                return "log needs a regular expression, as in log(became leader)"
            try:
                re.compile(self.pattern)
            except (re.error, OverflowError, RecursionError) as error:
                return f"the pattern is not a valid regular expression ({error})"
        elif self.is_request:
            return self.call_pattern.problem(self.side)
        elif not self.is_disk_call and self.pattern:
            return f"{self.name} does not take a pattern"
        elif self.pattern.startswith(("/", "./", "../")):
            return "write the pattern relative to the node's data directory, as in wal/*.log"
        return ""

    @property
    def is_disk_call(self) -> bool:
        return self.name not in (LOG, LEADER_CHANGE, RESTART, *REQUESTS)

    @property
    def is_request(self) -> bool:
        return self.name in REQUESTS

    @property
    def is_held(self) -> bool:
        """Whether a call is held at this event until the fault has struck."""
        return self.is_disk_call or self.is_request

    @property
    def call_pattern(self) -> CallPattern:
        """For a request, its pattern."""
        return CallPattern.parse(self.pattern, is_counted=self.count > 0)

    @property
    def side(self) -> str:
        """For a disk call or a request, ``before``, ``after``, or "" for both."""
        return "" if self.name == DISK_CALL else self.name.partition("-")[0]

    @property
    def call(self) -> str:
        """For a disk call, its kind, or "" for all kinds."""
        return self.name.removeprefix(f"{self.side}-").removeprefix(DISK_CALL)


def is_event(text: str) -> bool:
    """Whether a trigger point begins with the name of an event. The rest may be malformed."""
    match = _NAME.match(text)
    return match is not None and match[0] in EVENTS


def is_request(text: str) -> bool:
    """Whether a trigger point begins with ``before-request`` or ``after-request``."""
    return is_event(text) and text.startswith(REQUESTS)


def split_points(text: str) -> tuple[str, ...]:
    """Split a list of trigger points at the commas outside parentheses."""
    points, depth = [""], 0
    for token in re.finditer(r"\\.|.", text, re.DOTALL):
        character = token[0]
        depth += (character == "(") - (character == ")")
        if character == "," and _is_complete(points[-1], depth, text[token.end() :]):
            points.append("")
            depth = 0
        else:
            points[-1] += character
    return tuple(filter(None, map(str.strip, points)))


def _is_complete(point: str, depth: int, rest: str) -> bool:
    """Whether a comma ends a point. The shortened signature of a call may have unpaired parentheses."""
    request = _REQUEST_PATTERN.fullmatch(point)
    if request is None:
        return depth <= 0
    return bool(request[2] or (request[1] and depth <= 0 and is_event(rest.lstrip())))
