"""The patterns of ``before-request`` and ``after-request``, which select calls between nodes.

>>> pattern = CallPattern.parse("worker->* POST /orders/? => data")
>>> pattern.matches(["worker-1", "worker"], ["bank-1", "bank"], "POST /orders/?", "data")
True
>>> pattern.matches(["worker"], ["bank"], "POST /orders/x", "data")
False
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

OUTCOMES: Final = ("data", "empty", "error")

_OUTCOME: Final = re.compile(r"(?:^|\s)=> (\w+)$")
_LINK: Final = re.compile(r"([^\s>]+)->([^\s>]+)(?: |$)")
_SQL_ASTERISK: Final = re.compile(r"(?<=SELECT )\*(?= FROM )|(?<=\w\()\*(?=\))")


def split_call(text: str) -> tuple[str, str, str, str]:
    """Return the caller, the callee, the signature and the outcome. Any of them may be missing.

    >>> split_call("web->db INSERT orders => data")
    ('web', 'db', 'INSERT orders', 'data')
    """
    caller = callee = outcome = ""
    if ending := _OUTCOME.search(text):
        text = text[: ending.start()]
        outcome = ending[1]
    if link := _LINK.match(text):
        text = text[link.end() :]
        caller = link[1]
        callee = link[2]
    return caller, callee, text, outcome


class CallPattern(NamedTuple):
    """A parsed pattern.

    Attributes:
        glob: the pattern without its outcome, in the syntax of ``fnmatch``.
        caller: the name of the caller, or "" if the pattern has none or it contains a wildcard.
        callee: the name of the callee, or "" in the same cases.
        outcome: the class of the reply, or "" for any.
    """

    glob: str
    caller: str = ""
    callee: str = ""
    outcome: str = ""

    @classmethod
    def parse(cls, text: str, *, is_counted: bool = False) -> CallPattern:
        """Parse a pattern. ``is_counted`` is whether its event has a count.

        A recorded point has a link and a count. Its ``SELECT * FROM`` and ``count(*)`` are literal,
        so that it does not match the queries for other columns.
        """
        caller, callee, _, outcome = split_call(text)
        if outcome:
            text = _OUTCOME.sub("", text)
        caller, callee = ("" if "*" in name else name for name in (caller, callee))
        glob = re.sub(r"[?\[]", r"[\g<0>]", text) or "*"
        if caller and callee and is_counted:
            glob = _SQL_ASTERISK.sub("[*]", glob)
        return cls(glob, caller, callee, outcome)

    def problem(self, side: str) -> str:
        """Return why an event on this side of a request cannot have the pattern, or ""."""
        if self.outcome and side == "before":
            return f"there is no reply before the request. Remove '=> {self.outcome}'"
        if self.outcome and self.outcome not in OUTCOMES:
            return f"expected data, empty or error after =>, not '{self.outcome}'"
        if self.callee and " " not in self.glob:
            return f"the pattern has no signature. For any call on this link, write '{self.glob} *'"
        return ""

    def may_match(self, callers: Sequence[str], callees: Sequence[str]) -> bool:
        """Whether calls can match on the link whose ends have these names."""
        return self.caller in ("", *callers) and self.callee in ("", *callees)

    def matches(
        self, callers: Sequence[str], callees: Sequence[str], signature: str, outcome: str
    ) -> bool:
        """Whether a call matches. Each of its ends has the name of a node and of a service."""
        texts = (signature, *(f"{a}->{b} {signature}" for a in callers for b in callees))
        return self.outcome in ("", outcome) and any(
            fnmatchcase(text, self.glob) for text in texts
        )
