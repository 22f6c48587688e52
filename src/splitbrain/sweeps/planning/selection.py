"""Compares the recordings, so that ``decisions`` can select their calls. It does no I/O.

An idle call that may write counts as a copy once the same request and reply have occurred
``_FLUSHES_MAX`` times since the last other write to its callee.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from splitbrain.nemesis.triggers.call_points import BEFORE, CallPoint
from splitbrain.sweeps.calls import UNPARSED, Observed
from splitbrain.sweeps.planning import decisions, file_kills
from splitbrain.sweeps.planning.ledger import (
    CallEntry,
)
from splitbrain.sweeps.planning.treatments import Extent

Recording = Sequence[Observed]
_LONG_RUN: Final = 10
"""This many times ``occurrences`` consecutive writes to one file get faults."""
_LONG_SERIES: Final = 4
"""A series is sampled if it has more than this many times ``occurrences`` calls."""
_FLUSHES_MAX: Final = 2
"""Which idle call follows a write varies between attempts, so more than one gets faults."""


def select_calls(recordings: Sequence[Recording], occurrences: int) -> list[CallEntry]:
    """Return an entry for each point of the test. The recording that asks for more faults wins."""
    counts = Counter(point for calls in recordings for point in {call.point for call in calls})
    entries: dict[CallPoint, CallEntry] = {}
    for calls in recordings:
        in_runs = file_kills.inside_long_runs(calls, occurrences)
        in_long_runs = file_kills.inside_long_runs(calls, _LONG_RUN * occurrences)
        unsampled = _unsampled(calls, occurrences)
        for call, is_copy in _with_copies(calls):
            point = call.point
            following = point._replace(occurrence=point.occurrence + 1)
            is_in_all = counts[point] == len(recordings)
            known = decisions.Recurrence(
                is_copy=is_copy,
                is_early=point.occurrence <= occurrences,
                is_last=is_in_all and following not in counts,
                is_stable=counts[point] >= min(2, len(recordings)),
                is_in_long_run=call in in_long_runs,
            )
            is_optional = decisions.may_be_absent(call, is_in_all_recordings=is_in_all)
            entry = CallEntry(call, decisions.in_test(call, known), is_optional=is_optional)
            entry.is_minor = call in in_runs or call in unsampled
            if point not in entries or _thrift(entry) <= _thrift(entries[point]):
                entries[point] = entry
    return list(entries.values())


def _unsampled(calls: Recording, occurrences: int) -> set[Observed]:
    """Return the calls of long series that get no faults at the first depth.

    A sample has the first calls, the last, every power of two, and the first with other words.
    """
    series = defaultdict(list)
    for call in calls:
        if not (call.is_idle or call.is_file):
            series[call.kind].append(call)
    limit = _LONG_SERIES * occurrences
    unsampled = set()
    for similar in series.values():
        if len(similar) <= limit:
            continue
        fingerprints = set[Hashable]()
        for number, call in enumerate(similar[:-1], 1):
            is_new = call.fingerprint not in fingerprints and len(fingerprints) < limit
            fingerprints.add(call.fingerprint)
            if not (number <= occurrences or number.bit_count() == 1 or is_new):
                unsampled.add(call)
    return unsampled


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
            known = decisions.Recurrence(
                is_copy=is_copy,
                is_early=point.occurrence <= occurrences,
                is_stable=counts[point] == len(startups),
            )
            treatment = decisions.in_startup(call, known)
            entry = CallEntry(call, treatment, is_optional=not known.is_stable)
            entries[point] = entry
            if call.before and counts[call.before] < len(startups):
                # A varying number of failed tries has preceded it.
                entry.call = replace(call, before=point._replace(side=BEFORE, outcome=""))
    return list(entries.values())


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


def _thrift(entry: CallEntry) -> tuple[Extent, bool]:
    """Return a key that is smaller for the entry with more faults, and then for one not idle."""
    return entry.treatment.extent, entry.call.is_idle
