"""The summary of an attempt: the test's requests, the faults, and the differences that they made."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Final

import msgspec

from splitbrain.results.attempt_calls import (
    MISSING,
    NEW,
    OTHER_REPLY,
    REPEATED,
    AttemptComparison,
    CallKey,
    StoredCall,
    by_name,
)
from splitbrain.results.attempts import FAULT_NOUNS, call_result
from splitbrain.results.call_effects import effect_text

_FIRST_SCREEN_ROWS: Final = 12
_REQUEST_ROWS: Final = 4
_REQUESTS: Final = "test's request"
_FAULTS: Final = "fault"
_STYLES: Final = {_FAULTS: "fault", MISSING: "missing"}
_NOT_MADE: Final = "not made"
_GROUP_MAX: Final = 300
_REPLIES_MAX: Final = 6


class Line(msgspec.Struct, frozen=True, kw_only=True):
    """All calls with one name. ``usual`` and ``actual`` list their replies in both attempts.

    The line of a fault stands for one ``occurrence``. Its ``effect`` is from ``effect_text``.
    """

    call: StoredCall
    writes: bool
    usual: str
    actual: str
    occurrence: int = 1
    effect: tuple[str, str] | None = None


class LineGroup(msgspec.Struct, kw_only=True):
    """Lines under one heading. The first screen has room for ``shown`` of them."""

    heading: str
    lines: Sequence[Line]
    total: int
    shown: int = 0

    @property
    def style(self) -> str:
        """Its class in the style sheet, if it has one."""
        return _STYLES.get(self.heading, "")


def overview_of(calls: Sequence[StoredCall], comparison: AttemptComparison) -> list[LineGroup]:
    """Return the groups that have lines. Among the differences, writes come first."""
    made = [call for call in calls if not call.is_background]
    struck = [call for call in made if call.fault]
    lines = _lines(made, comparison.usual)
    requests = [line for line in lines.values() if line.call.is_own_request]
    faults = [
        msgspec.structs.replace(
            lines[call.key],
            occurrence=[other for other in made if other.key == call.key].index(call) + 1,
            actual=call_result(msgspec.structs.asdict(call)),
            effect=effect_text(
                call.effect, "the kernel" if call.is_file else call.callee, call.status
            ),
        )
        for call in struck
    ]
    groups = {_REQUESTS: requests, _FAULTS: faults}
    struck_names = {call.name for call in struck}
    for mark in (MISSING, REPEATED, NEW, OTHER_REPLY):
        marked = (call for call, call_mark in comparison.marks.items() if call_mark == mark)
        groups[mark] = sorted(
            (lines[key] for key in dict.fromkeys(call.key for call in marked)),
            key=lambda line: (
                line.call.name not in struck_names,
                not line.writes,
                line.actual != _NOT_MADE,
            ),
        )
    return _share_rows(groups)


def background_of(calls: Sequence[StoredCall]) -> list[tuple[StoredCall, int]]:
    """Count the background calls by their name, the most frequent first."""
    groups = by_name(call for call in calls if call.is_background).values()
    return [(group[0], len(group)) for group in sorted(groups, key=len, reverse=True)]


def _lines(made: Sequence[StoredCall], usual: Sequence[StoredCall]) -> dict[CallKey, Line]:
    actual = defaultdict[CallKey, list[StoredCall]](list)
    for call in made:
        actual[call.key].append(call)
    expected = defaultdict[CallKey, list[StoredCall]](list)
    for call in usual:
        expected[call.key].append(call)
    lines = {}
    for key in dict.fromkeys([*actual, *expected]):
        calls = actual[key] + expected[key]
        lines[key] = Line(
            call=calls[0],
            writes=any(call.writes for call in calls),
            usual=_replies(expected[key]),
            actual=_replies(actual[key]),
        )
    return lines


def _replies(calls: Sequence[StoredCall]) -> str:
    replies = (FAULT_NOUNS[call.fault][0] if call.fault else call.reply for call in calls)
    runs = [(reply, len(list(run))) for reply, run in groupby(replies)]
    texts = [reply if count == 1 else f"{reply} (\u00d7{count})" for reply, count in runs]
    if len(texts) > _REPLIES_MAX:
        return f"{len(calls):,} calls: {', '.join(texts[:_REPLIES_MAX])}, …"
    return ", ".join(texts) or _NOT_MADE


def _share_rows(lines: Mapping[str, Sequence[Line]]) -> list[LineGroup]:
    """Give each group a row in turn, so that a large one cannot displace the others."""
    groups = [
        LineGroup(heading=heading, lines=members[:_GROUP_MAX], total=len(members))
        for heading, members in lines.items()
        if members
    ]
    for group in groups:
        if group.heading == _REQUESTS:
            group.shown = min(group.total, _REQUEST_ROWS)
    room = _FIRST_SCREEN_ROWS - sum(group.shown for group in groups)
    for _ in range(room):
        if waiting := [group for group in groups if group.shown < group.total]:
            min(waiting, key=lambda group: group.shown).shown += 1
    return groups
