"""Decides how many faults each recorded call gets. It does no I/O.

A call that may write gets faults, unless it is byte for byte an idle call that has already got them.
Resembling other calls can only reduce the number of its faults.

The reason is that resemblance is a guess: the last write of a loop, or the poll that removes a job,
looks like the others. Calls that only read can be skipped if they repeat or vary, which keeps loops
and polls from multiplying the attempts.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from splitbrain.campaigns.sweep.calls import UNPARSED, Observed
from splitbrain.campaigns.sweep.planning.ledger import (
    IDLE,
    REPEATED,
    UNSTABLE,
    VARYING_STARTUP,
    CallEntry,
)
from splitbrain.nemesis.triggers.call_points import BEFORE, CallPoint

Recording = Sequence[Observed]
_FLUSHES_MAX: Final = 2
"""Which idle call follows a write varies between attempts, so more than one gets faults."""


def select_calls(recordings: Sequence[Recording], occurrences: int) -> list[CallEntry]:
    """Return an entry for each point of the test. The recording that asks for more faults wins."""
    counts = Counter(point for calls in recordings for point in {call.point for call in calls})
    entries: dict[CallPoint, CallEntry] = {}
    for calls in recordings:
        for call, is_copy in _with_copies(calls):
            point = call.point
            following = point._replace(occurrence=point.occurrence + 1)
            is_last = counts[point] == len(recordings) and following not in counts
            is_early = point.occurrence <= occurrences
            entry = CallEntry(call, is_optional=call.is_idle or counts[point] < len(recordings))
            is_unparsed_push = call.protocol in UNPARSED and not call.before
            if is_unparsed_push:  # it may be only the end of a slow reply
                entry.is_optional = True
            is_stable = counts[point] >= min(2, len(recordings))
            if call.is_idle:
                _limit_idle(entry, is_copy=is_copy, is_early=is_early, is_stable=is_stable)
            elif call.is_possible_write:
                entry.is_reduced = is_copy and not (is_early or is_last)
            elif not (is_early or is_last):
                entry.skipped = REPEATED
            elif not is_stable:
                entry.skipped = UNSTABLE
            if point not in entries or _thrift(entry) <= _thrift(entries[point]):
                entries[point] = entry
    return list(entries.values())


def select_startup_calls(startups: Sequence[Recording], occurrences: int) -> list[CallEntry]:
    """Return an entry for each point of the startups. The first startup lasts longer than others."""
    counts = Counter(
        point for calls in startups for call in calls for point in (call.before, call.after)
    )
    entries: dict[CallPoint, CallEntry] = {}
    later_startups = startups[1:]
    for calls in later_startups or startups:
        for call, is_copy in _with_copies(calls):
            point = call.point
            is_stable = counts[point] == len(startups)
            is_early = point.occurrence <= occurrences
            entry = CallEntry(call, is_optional=not is_stable)
            entries[point] = entry
            if call.before and counts[call.before] < len(startups):
                # A varying number of failed tries has preceded it.
                entry.call = replace(call, before=point._replace(side=BEFORE, outcome=""))
            if call.is_idle and (point.occurrence > 1 or not is_stable):
                entry.skipped = IDLE
            elif call.needs_fault:
                entry.is_reduced = is_copy and not is_early
            elif not is_early:
                entry.skipped = REPEATED
            elif not is_stable:
                entry.skipped = VARYING_STARTUP
    return list(entries.values())


def _limit_idle(entry: CallEntry, *, is_copy: bool, is_early: bool, is_stable: bool) -> None:
    """Reduce or skip the faults at a call that looks idle. Its first occurrence gets all of them.

    The test may have caused such a call, especially during an action.
    """
    call = entry.call
    if call.point.occurrence == 1:
        return
    is_blocking = call.has_reply and not call.outcome and call.protocol not in UNPARSED
    if call.may_write and not is_blocking:
        if call.is_in_action:
            entry.is_reduced = not is_early
        elif is_copy:
            entry.skipped = IDLE
        else:
            entry.is_reduced = True
    elif not (call.is_in_action and is_early and is_stable):
        entry.skipped = IDLE


def _with_copies(calls: Recording) -> Iterator[tuple[Observed, bool]]:
    """Yield each call, and whether an earlier one is known to have been the very same.

    An idle call must also have got the same reply, because a poll may have removed a job. The first
    ones after a write to the same callee are no copies, because they may flush or commit that write.
    """
    requests = set[Hashable]()
    since_write = defaultdict[str, Counter[Hashable]](Counter)
    for call in calls:
        is_known = bool(call.request_digests) and call.protocol not in UNPARSED
        request = (call.kind, call.request_digests)
        callee = call.name.callee
        if call.is_idle:
            exchange = request, call.reply_digests
            is_copy = since_write[callee][exchange] >= _FLUSHES_MAX
            since_write[callee][exchange] += 1
        else:
            is_copy = request in requests
            requests.add(request)
            if call.is_possible_write:
                since_write[callee].clear()
        yield call, is_known and is_copy


def _thrift(entry: CallEntry) -> tuple[bool, bool, bool]:
    """Return a key that is smaller for the entry with more faults, and then for one not idle."""
    return bool(entry.skipped), entry.is_reduced, entry.call.is_idle
