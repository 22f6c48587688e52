"""Finds the events that watches skipped.

A watch vouches for a range of revisions, from its start to its last event or progress notification.
An event is lost only if its revision is certainly in such a range. A watch that is merely behind
has a short range, and has lost nothing.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate
from operator import attrgetter
from typing import Final, NamedTuple

from splitbrain.checkers.watch.delivery import resumption_since
from splitbrain.checkers.watch.feed import Change, Feed, Watch, Write, describe
from splitbrain.checkers.watch.findings import Findings
from splitbrain.checkers.watch.revisions import Revisions, Timeline, evidence

_SINCE: Final = attrgetter("since")


class Span(NamedTuple):
    """The revisions from ``low`` to ``high`` that a watch must have delivered completely.

    ``since`` is the index of the operation that received its first event or notification.
    """

    low: int
    high: int
    since: int
    watch: Watch


def span_of(watch: Watch, *, atomic: bool) -> Span | None:
    """Return the span of a watch, or None if it received no event and no notification."""
    batches = [batch for batch in watch.batches if batch.events or batch.progress is not None]
    if not batches:
        return None
    partial = 0 if atomic else 1  # the first and the last revision may be incomplete
    first, low = batches[0], watch.start
    if low is None:
        # A progress of r - 1 may mean that the watch began in or directly after revision r.
        low = (
            first.events[0].revision if first.events else (first.progress or 0) + 1
        ) + partial
    claims = [batch.progress for batch in batches if batch.progress is not None]
    high = max(claims + [event.revision - partial for event in watch.events()])
    return Span(low, high, first.op.index, watch)


def check_spans(
    spans: Sequence[Span], revisions: Revisions, findings: Findings, *, atomic: bool
) -> None:
    """Report the first change with a known revision that each watch skipped."""
    changes = [
        (write.revision or 0, change, write)
        for write in revisions.known
        for change in write.changes
    ]
    changes.sort(key=lambda entry: entry[0])
    numbers = [revision for revision, _, _ in changes]
    timeline = Timeline(revisions.known)
    for low, high, since, watch in spans:
        delivered = {event.change for event in watch.events()}
        # A watch that began now must deliver all writes that began later, whatever their revisions.
        oldest = timeline.since(since) if watch.start is None else None
        first = low if oldest is None else min(low, oldest.revision or 0)
        # The loop ends at the first gap, so it is no longer than the watch.
        for position in range(bisect_left(numbers, first), bisect_right(numbers, high)):
            revision, change, write = changes[position]
            if change not in delivered and (revision >= low or write.invoke.index > since):
                _report_gap(watch, revision, change, write, findings, atomic=atomic)
                break


def _report_gap(
    watch: Watch,
    revision: int,
    change: Change,
    write: Write,
    findings: Findings,
    *,
    atomic: bool,
) -> None:
    """Report the responses on both sides of a skipped change."""
    before = watch.step()
    missing = f"{describe(change)} at revision {revision}"
    for batch in watch.batches:
        later = next((event for event in batch.events if event.revision > revision), None)
        earlier = [event for event in batch.events if event.revision <= revision]
        is_split = atomic and earlier and earlier[-1].revision == revision
        before = earlier[-1].step() if earlier else before
        if later is not None or is_split:
            kind, after = "lost-event", later.step() if later else before
            reason = f"the watch skipped {missing}, and reported no compaction"
        elif batch.progress is not None and batch.progress >= revision:
            resumes = any(event.revision > revision for event in watch.events())
            kind, after = "lost-event" if resumes else "false-progress", batch.progress_step()
            reason = f"the watch had not delivered {missing}"
        else:
            continue
        steps = [*evidence(write), before, *resumption_since(before.op, batch), after]
        findings.add(kind, batch.op, change[0], reason, *steps, skipped=_kind_of(change))
        return


def check_unseen(
    feed: Feed, spans: Sequence[Span], revisions: Revisions, findings: Findings
) -> tuple[list[Write], list[Write]]:
    """Check the writes that took effect, but have a change that no watch delivered.

    Returns:
        The writes that may precede the first watches or a reported compaction, and so need no
        event, and the writes whose events may be either lost or late.
    """
    delivered = {event.change for watch in feed.watches for event in watch.events()}
    covered = _union(spans)
    after_gaps = [span for span in spans if span.watch.follows_gap]
    floor = max((span.low for span in after_gaps), default=-math.inf)
    since = max((span.since for span in after_gaps), default=-1)
    live = sorted((span for span in spans if span.watch.start is None), key=_SINCE)
    furthest = list(accumulate(live, _further))
    excused: list[Write] = []
    undecided: list[Write] = []
    for write in feed.writes:
        took_effect = write.last.type == "ok" or write.event or write in revisions.overwritten
        missing = [change for change in write.changes if change not in delivered]
        if not took_effect or not missing:
            continue
        low, high, steps = (
            revisions.bounds(write)
            if write.revision is None
            else (write.revision, write.revision, [])
        )
        after = "" if low == -math.inf else f"after revision {low - 1} and "
        # A watch that began now must deliver every later write that is not beyond its span.
        count = bisect_left(live, write.invoke.index, key=_SINCE)
        if write.revision is None and count and furthest[count - 1].high >= low:
            if not after:
                steps.append(furthest[count - 1].watch.step())
            low = furthest[count - 1].high + 1
        position = bisect_right(covered, (low, math.inf))
        is_lost = low > high or (position > 0 and high <= covered[position - 1][1])
        if not is_lost:
            (excused if low < floor and write.invoke.index < since else undecided).append(write)
        elif write.revision is None:  # otherwise, check_spans reports the watch
            reason = (
                f"{describe(missing[0])} must come {after}before revision {high + 1}, but no "
                "watch delivered it, and no compaction explains the gap"
            )
            findings.add(
                "lost-event",
                write.last,
                missing[0][0],
                reason,
                write.step(),
                *steps,
                skipped=_kind_of(missing[0]),
            )
    return excused, undecided


def _kind_of(change: Change) -> str:
    return "delete" if change[1] is None else "put"


def _further(first: Span, second: Span) -> Span:
    return second if second.high > first.high else first


def _union(spans: Sequence[Span]) -> list[tuple[float, float]]:
    """Merge the spans into sorted, disjoint ranges."""
    ranges: list[tuple[float, float]] = []
    for low, high in sorted(span[:2] for span in spans if span.low <= span.high):
        if ranges and low <= ranges[-1][1] + 1:
            ranges[-1] = (ranges[-1][0], max(high, ranges[-1][1]))
        else:
            ranges.append((low, high))
    return ranges
