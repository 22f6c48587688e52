"""Finds the kills at files that equal others, and long runs of writes. It does no I/O."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence

from splitbrain.nemesis.triggers.call_points import CallPoint
from splitbrain.sweeps.calls import Observed


def redundant_kills(recordings: Sequence[Sequence[Observed]]) -> set[CallPoint]:
    """Return the points after a change at which a kill equals the one before the next change.

    That holds if, in every recording, the same program makes that change next, and no request or
    reply passes between the two. Both kills then leave the same files and the same messages.
    """
    first, *others = (dict(_successors(calls)) for calls in recordings)
    return {
        point
        for point, following in first.items()
        if all(other.get(point) == following for other in others)
    }


def _successors(calls: Sequence[Observed]) -> Iterator[tuple[CallPoint, CallPoint]]:
    sides = []
    for call in filter(_is_visible, calls):
        sides.append((call.sent_ns, False, call))
        if call.replied_ns is not None:
            sides.append((call.replied_ns, True, call))
    sides.sort(key=lambda side: side[0])
    for (_, has_ended, call), (_, is_ending, following) in itertools.pairwise(sides):
        is_next = has_ended and not is_ending and call.node == following.node
        are_changes = call.is_file and following.is_file and not following.is_poll
        if is_next and are_changes and call.after and following.before:
            yield call.after, following.before


def inside_long_runs(calls: Sequence[Observed], occurrences: int) -> set[Observed]:
    """Return the consecutive writes to one file, except for the first few and the last one."""
    inside = set()
    work = (call for call in calls if not call.is_idle)
    for _, group in itertools.groupby(work, lambda call: (call.node, call.name)):
        run = list(group)
        if run[0].is_file and run[0].name.signature.startswith("write "):
            inside.update(run[occurrences:-1])
    return inside


def _is_visible(call: Observed) -> bool:
    return call.may_write or not call.is_file
