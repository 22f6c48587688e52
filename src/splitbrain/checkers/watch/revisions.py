"""Matches events with writes, and checks the revisions that they assign to the writes."""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise
from operator import attrgetter
from typing import Any, Final

from splitbrain.checkers.result_text import show
from splitbrain.checkers.verdict import Step
from splitbrain.checkers.watch.feed import (
    Change,
    Event,
    Feed,
    Write,
    changes_of,
    client_step,
    describe,
)
from splitbrain.checkers.watch.findings import Findings

_REVISION: Final = attrgetter("revision")


def match_events(feed: Feed, findings: Findings) -> None:
    """Give each write the revision of its first event, and report the events that fit no write."""
    events = (event for watch in feed.watches for event in watch.events())
    reported: set[Change] = set()
    for event in sorted(events, key=lambda event: event.op.index):
        write = feed.write_of.get(event.change)
        if write is None:
            kind, reason, steps = "phantom-event", "no client made that change", []
        elif write.invoke.index > event.op.index:
            kind, reason = "phantom-event", "the event arrived before its write began"
            steps = [write.step()]
        elif write.last.type == "fail":
            kind, reason = "failed-write-event", "a write that failed must have no effect"
            steps = [write.step()]
        elif write.revision not in (None, event.revision):
            kind, steps = "revision-conflict", [*evidence(write)]
            reason = (
                "one write has two revisions, so it was applied twice or in parts, or the "
                "nodes disagree about the history"
            )
        else:
            write.revision, write.event = event.revision, write.event or event
            if event.change not in write.changes:  # the delete did find its key
                write.changes.append(event.change)
            continue
        if event.change not in reported:
            reported.add(event.change)
            findings.add(kind, event.op, event.change[0], reason, *steps, event.step())


def evidence(write: Write) -> Iterator[Step]:
    """Yield the write, and the event that shows its revision unless its completion does."""
    yield write.step()
    if write.event is not None and write.reported is None:
        yield write.event.step()


def _newer(first: Write, second: Write) -> Write:
    return max(first, second, key=_REVISION)


def _older(first: Write, second: Write) -> Write:
    return min(first, second, key=_REVISION)


class Timeline:
    """Writes with known revisions that must follow real time: those of one key, or all of them."""

    def __init__(self, writes: Sequence[Write]) -> None:
        self.by_revision = sorted(writes, key=_REVISION)
        applied = sorted(writes, key=attrgetter("applied_by"))
        self._applied = [write.applied_by for write in applied]
        self._highest = list(accumulate(applied, _newer))
        self._invoked = [write.invoke.index for write in writes]
        self._lowest = list(accumulate(reversed(writes), _older))[::-1]

    def before(self, write: Write) -> Write | None:
        """Return the newest write that had taken effect when ``write`` began."""
        count = bisect_left(self._applied, write.invoke.index)
        return self._highest[count - 1] if count else None

    def after(self, write: Write) -> Write | None:
        """Return the oldest write that began after ``write`` had taken effect."""
        return self.since(write.applied_by)

    def since(self, index: float) -> Write | None:
        """Return the oldest write that began after an event of the history."""
        position = bisect_right(self._invoked, index)
        return self._lowest[position] if position < len(self._lowest) else None


class Revisions:
    """The order of the writes. ``match_events`` must have been called.

    Args:
        linearizable: whether revisions follow real time across keys, and not only for each key.
    """

    def __init__(self, feed: Feed, *, linearizable: bool) -> None:
        self._feed = feed
        self.known = [write for write in feed.writes if write.revision is not None]
        writes_of: defaultdict[Any, list[Write]] = defaultdict(list)
        for write in self.known:
            for key, _ in write.changes:
                writes_of[key].append(write)
        self._of_key = {key: Timeline(writes) for key, writes in writes_of.items()}
        self._of_all = Timeline(self.known) if linearizable else None
        self._with_previous: dict[Change, Event] = {}
        """The first event of each change that has a plausible previous value."""
        self.overwritten: dict[Write, tuple[Write | None, Event]] = {}
        """For each write that appears only as a previous value, the last known write of its key
        and the event that overwrote it."""

    def _timelines(self, write: Write) -> list[Timeline]:
        if self._of_all is not None:
            return [self._of_all]
        return [self._of_key[key] for key, _ in write.changes if key in self._of_key]

    def check_order(self, findings: Findings) -> None:
        """Report revisions that are shared or that contradict real time."""
        for timeline in [self._of_all] if self._of_all else self._of_key.values():
            for first, second in pairwise(timeline.by_revision):
                if first.revision == second.revision:
                    reason = f"two writes have revision {first.revision}"
                    _report("revision-conflict", first, second, reason, findings)
        for write in self.known:
            earlier = self._earlier(write)
            if earlier is not None and _REVISION(earlier) > _REVISION(write):
                reason = (
                    f"the write with revision {write.revision} began after the write with "
                    f"revision {earlier.revision} had taken effect"
                )
                _report("version-order", earlier, write, reason, findings, _began_step(write))

    def _earlier(self, write: Write) -> Write | None:
        candidates = (timeline.before(write) for timeline in self._timelines(write))
        return max(filter(None, candidates), key=_REVISION, default=None)

    def check_previous_values(self, findings: Findings) -> None:
        """Report events whose previous value is not that of the key's preceding write."""
        checked = set()
        first_of = self._with_previous
        successor_of: dict[Change, Event] = {}
        for event in (event for watch in self._feed.watches for event in watch.events()):
            if not event.previous or (event.change, event.previous) in checked:
                continue
            checked.add((event.change, event.previous))
            write = self._feed.write_of.get(event.change)
            key, previous = event.change[0], event.previous[0]
            if write is None or write.revision != event.revision or key not in self._of_key:
                continue  # already reported
            writes = self._of_key[key].by_revision
            position = bisect_left(writes, event.revision, key=_REVISION)
            preceding = writes[position - 1] if position else None
            if not self._may_precede(event, preceding):
                reason = (
                    f"key {show(key)} did not have that value directly before this revision"
                )
                steps = list(evidence(preceding)) if preceding else []
            elif (first := first_of.setdefault(event.change, event)) is not event:
                reason, steps = "one change has two previous values", [_previous_step(first)]
            elif previous is not None and (
                (first := successor_of.setdefault((key, previous), event)) is not event
            ):
                reason = "that value was written once, so only one change can have replaced it"
                steps = [_previous_step(first)]
            else:
                continue
            steps.append(_previous_step(event))
            findings.add("wrong-previous-value", event.op, key, reason, *steps)

    def _may_precede(self, event: Event, preceding: Write | None) -> bool:
        """Whether an event's previous value is from ``preceding``, or from a write in between."""
        key, previous = event.change[0], event.previous[0]
        if previous == (dict(changes_of(preceding.invoke))[key] if preceding else None):
            return True
        source = self._feed.write_of.get((key, previous))
        if source is None or source.last.type == "fail":
            return False
        if source.revision is not None:
            # A delete is missing from the timeline if its key may not have existed.
            return bool(preceding and _REVISION(preceding) < source.revision < event.revision)
        began_after = source.invoke.index > self._feed.write_of[event.change].applied_by
        if began_after or (preceding and source.applied_by < preceding.invoke.index):
            return False
        self.overwritten.setdefault(source, (preceding, event))
        return True

    def check_passed_over(self, writes: Sequence[Write], findings: Findings) -> None:
        """Report applied writes without a revision for which previous values leave no room."""
        for write in writes:
            if write.revision is not None:
                continue
            low, high, _ = self.bounds(write)
            for change in write.changes:
                if events := self._excluding_events(write, change[0], low, high):
                    reason = f"the previous values leave no room for {describe(change)}"
                    steps = write.step(), *map(_previous_step, events)
                    findings.add(
                        "wrong-previous-value", events[-1].op, change[0], reason, *steps
                    )

    def _excluding_events(self, write: Write, key: Any, low: float, high: float) -> list[Event]:
        """Return the events of a key that could be the next after a write, if none of them is."""
        known = self._of_key[key].by_revision if key in self._of_key else []
        first, last = (
            bisect_left(known, low, key=_REVISION),
            bisect_right(known, high, key=_REVISION),
        )
        if last == len(known):
            return []
        events = []
        for position in range(first, last + 1):
            following = known[position]
            event = self._with_previous.get((key, dict(following.changes)[key]))
            if event is None or self._may_intervene((key, event.previous[0]), write, following):
                return []
            events.append(event)
        return events

    def _may_intervene(self, change: Change, write: Write, following: Write) -> bool:
        """Whether a change outside the timeline may belong to ``write``, or come between the two."""
        source = self._feed.write_of.get(change)
        return (
            source is not None
            and source.last.type != "fail"
            and (source.revision is None or change not in source.changes)
            and write.invoke.index < source.applied_by
            and source.invoke.index < following.applied_by
        )

    def bounds(self, write: Write) -> tuple[float, float, list[Step]]:
        """Return the lowest and highest possible revision of a write, with the evidence."""
        preceding, overwrite = self.overwritten.get(write, (None, None))
        earlier = max(
            filter(None, (self._earlier(write), preceding)), key=_REVISION, default=None
        )
        candidates = (timeline.after(write) for timeline in self._timelines(write))
        later = min(filter(None, candidates), key=_REVISION, default=None)
        low, high, steps = -math.inf, math.inf, []
        if earlier is not None:
            low = _REVISION(earlier) + 1
            steps.append(earlier.event.step() if earlier.event else earlier.step())
        if overwrite and (later is None or overwrite.revision <= _REVISION(later)):
            high = overwrite.revision - 1
            steps.append(_previous_step(overwrite))
        elif later is not None:
            high = _REVISION(later) - 1
            steps += [_began_step(later), later.event.step() if later.event else later.step()]
        return low, high, steps


def _began_step(write: Write) -> Step:
    change = describe(changes_of(write.invoke)[0])
    return client_step(write.invoke, f"then began {change}")


def _previous_step(event: Event) -> Step:
    return event.step(f", with the previous value {show(event.previous[0])}")


def _report(
    kind: str, first: Write, second: Write, reason: str, findings: Findings, *steps: Step
) -> None:
    culprit = second.event.op if second.event else second.last
    findings.add(kind, culprit, None, reason, *evidence(first), *steps, *evidence(second))
