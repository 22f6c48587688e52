"""Decides what the error of an operation says about its outcome.

Only the user's options and a few unmistakable texts have a meaning. Any other text has none, and
``runner.checking.readings`` refuses a verdict that depends on it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

_NO_ERROR: Final = re.compile(
    r"|ok|none|nil|null|<nil>|success|false|0|20[0-4]|\[\]", re.IGNORECASE
)
_ABSENT: Final = re.compile(
    r"(err.?)?(not.?found|no.?(such.?)?key|empty)|(\w+: )?(err.?)?key.?(not.?found|does.not.exist)",
    re.IGNORECASE,
)
_INTERRUPTED: Final = re.compile(
    r"timed?.?out|deadline.?exceeded|context.cancell?ed|unavailable|broken.?pipe|\beof\b|dial.tcp"
    r"|connection.?(reset|refused|closed|lost|loss)|(not?|wrong).?leader|^(unknown|50[0234])$",
    re.IGNORECASE,
)
_REJECTED: Final = re.compile(r"aborted|rejected|rolled.?back", re.IGNORECASE)
_QUOTED: Final = re.compile(r"""(?<!\w)("[^"]*"|'[^']*'|`[^`]*`)(?!\w)""")


def stated_meaning(text: str, stated: Mapping[str, str]) -> str | None:
    """Return the meaning of the longest stated part of a text. Numbers and successes match whole.

    >>> stated = {"not found": "absent", "leader not found": "fail", "200": "ok"}
    >>> stated_meaning("n1: leader not found", stated), stated_meaning("after 200 ms", stated)
    ('fail', None)
    """
    if text in stated:
        return stated[text]
    parts = [
        part
        for part, meaning in stated.items()
        if part in text and meaning != "ok" and not part.lstrip("-").isdecimal()
    ]
    return stated[max(parts, key=len)] if parts else None


def meaning_of(text: str, stated: Mapping[str, str] = {}) -> str | None:
    """Return ok, absent, fail or info, or None if the meaning of the text is uncertain.

    >>> [meaning_of(text) for text in ("OK", "ErrNoKey", "i/o timeout", "session not found")]
    ['ok', 'absent', 'info', None]
    """
    if stated:
        meaning = stated_meaning(text, stated)
        if meaning:
            return meaning
    return _usual_meaning(text)


def typed_part(text: str) -> str:
    """Return a part of an error that an option can name, and that a verdict prints exactly."""
    printable = "".join(character if character.isprintable() else "," for character in text)
    return max(printable.split(","), key=len).strip()[:80]


@lru_cache(maxsize=1024)
def _usual_meaning(text: str) -> str | None:
    if _NO_ERROR.fullmatch(text):
        return "ok"
    words = _without_quoted(text)
    if _ABSENT.fullmatch(words if "key" in words.lower() else text):
        return "absent"
    if _REJECTED.fullmatch(text):
        return "fail"
    return "info" if _INTERRUPTED.search(words) else None


def _without_quoted(text: str) -> str:
    """Remove the names that an error quotes, unless it is JSON or one quotation."""
    if text.startswith(("{", '["', "[{")):
        return text
    return " ".join(_QUOTED.sub("", text).split()) or text
