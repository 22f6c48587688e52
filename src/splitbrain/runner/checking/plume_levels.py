"""The isolation levels of a Plume file, which include the session order but never real time.

The tools that use this format include the session order in every level, so checking the plain
level of the same name would accept histories that they reject. The format records no times, so a
real-time level would hold without evidence. Such a level cannot be requested, and is not reported.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

import msgspec

from splitbrain.checkers.isolation.levels import (
    LEVELS,
    level_of,
    stronger,
    strongest,
    weaker,
    weakest,
)
from splitbrain.checkers.restating import restated
from splitbrain.checkers.statement import in_detail
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result
from splitbrain.errors import RequestError
from splitbrain.runner.checking.ambiguity import CheckedHistory
from splitbrain.runner.checking.options import CheckOptions

_PREFIX: Final = "strong-session-"
_SESSION_LEVELS: Final = {
    **{level.removeprefix(_PREFIX): level for level in LEVELS if level.startswith(_PREFIX)},
    "read-committed": "strong-session-monotonic-atomic-view",
}
"""The meaning of level names in the tools that use the format."""

_CheckLevel = Callable[[str | None], CheckedHistory]


def check_with_sessions(
    file: str | os.PathLike[str], options: CheckOptions, check_level: _CheckLevel
) -> CheckedHistory:
    """Check the requested level together with the session order.

    Raises:
        RequestError: an option needs real time.
    """
    _reject_real_time(file, options)
    level = None if options.level is None else level_of(options.level)
    notes = []
    if level is None or level.startswith(_PREFIX):
        outcome = check_level(level)
    else:
        meaning = _SESSION_LEVELS.get(level)
        outcome = check_level(meaning) if meaning else _check_by_neighbors(level, check_level)
        notes.append(
            f"{file}: in this format, --level {level} includes the session order; in the "
            f"output, only the names that start with {_PREFIX} do"
        )
    result = outcome.result
    if "holds" in result.stats:
        result = _without_real_time_levels(result)
    return CheckedHistory(
        result, outcome.history, (*notes, *outcome.notes), assumed=outcome.assumed
    )


def _check_by_neighbors(level: str, check_level: _CheckLevel) -> CheckedHistory:
    """Decide a level that has no session variant by the nearest levels that have one.

    The history is invalid if it violates a weaker session level, or the level without sessions. It
    is valid if it satisfies a stronger session level. Otherwise, the verdict is unknown.
    """
    above = _SESSION_LEVELS[weakest(stronger([level]) & _SESSION_LEVELS.keys())[0]]
    below = _PREFIX + strongest(weaker(level) & _SESSION_LEVELS.keys())[0]
    for other, decisive in ((below, INVALID), (above, VALID), (level, INVALID)):
        outcome = check_level(other)
        if outcome.result.verdict == decisive or outcome.result.reason in ("budget", "vacuous"):
            return outcome
    statement = in_detail(
        f"{level} with the session order could be neither proven nor ruled out",
        f"check {below} or {above} instead",
    )
    result = restated(outcome.result, statement, verdict=UNKNOWN, reason="undecided")
    return msgspec.structs.replace(outcome, result=result)


def _needs_real_time(level: str) -> bool:
    return "strong-read-uncommitted" in weaker(level)


def _without_real_time_levels(result: Result) -> Result:
    """Remove the real-time levels from a result. They hold trivially if no times were recorded."""
    holding = set[str]().union(*map(weaker, result.stats["holds"]))
    stats = {
        **result.stats,
        "holds": strongest([level for level in holding if not _needs_real_time(level)]),
        "ruled_out": [
            level for level in result.stats["ruled_out"] if not _needs_real_time(level)
        ],
    }
    return msgspec.structs.replace(result, stats=stats)


def _reject_real_time(file: str | os.PathLike[str], options: CheckOptions) -> None:
    """Reject options that need the real-time order of transactions, which the format omits."""
    if options.level and _needs_real_time(level_of(options.level)):
        given, remedy = f"--level {options.level}", "choose a strong-session-* level instead"
    elif "realtime" in (options.versions or ""):
        given, remedy = "--versions realtime", "remove it"
    else:
        return
    raise RequestError(
        f"{file}: {given} needs the start and end times of transactions, which this file "
        f"format does not record; {remedy}"
    )
