"""Chooses the disk calls at which a sequence crashes a node next.

A *crash point* is a kind of call on a pattern of file names, such as ``after-rename(snap/*)``. The
calls that switch between files come first, because recovery code most often mishandles those.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from splitbrain.checkers.runs.plays import NO_NEW_CALL

_TIERS: Final = (
    ("after-rename", "after-truncate"),
    ("after-unlink", "after-create", "before-fsync"),
    ("after-write", "after-fsync", "before-rename"),
)
_POINTS_PER_TIER: Final = 8
"""The next tier is admitted after this many points, since random file names never run out."""


def current_pass(results: Sequence[str]) -> Sequence[str]:
    """Return the results since all points were last exhausted. They are then tried again."""
    misses = [index for index, point in enumerate(results) if point == NO_NEW_CALL]
    # Each miss admits one more tier, so a pass ends after as many misses as there are tiers.
    ends = misses[len(_TIERS) - 1 :: len(_TIERS)]
    return results[ends[-1] + 1 :] if ends else results


def next_calls(results: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the kinds of calls to wait for and the points to skip, given the earlier results.

    >>> next_calls(["after-rename(a)"])
    (['after-rename', 'after-truncate'], ['after-rename(a)'])
    >>> "before-fsync" in next_calls(["after-rename(a)", NO_NEW_CALL])[0]
    True
    >>> next_calls(["after-rename(a)", *[NO_NEW_CALL] * 3]) == next_calls([])
    True
    """
    results = current_pass(results)
    tried = [point for point in dict.fromkeys(results) if point != NO_NEW_CALL]
    tiers = 1 + results.count(NO_NEW_CALL) + len(tried) // _POINTS_PER_TIER
    return [call for tier in _TIERS[:tiers] for call in tier], tried


def point_to_repeat(results: Sequence[str]) -> str:
    """Return the latest point if it has had only its kill, and still needs its power loss.

    A kill keeps the state between two calls, which a power loss may undo.

    >>> point_to_repeat(["a", "a", "b"]), point_to_repeat(["a", "a"])
    ('b', '')
    """
    if not results or results[-1] == NO_NEW_CALL:
        return ""
    is_repeated = len(results) > 1 and results[-2] == results[-1]
    return "" if is_repeated else results[-1]
