"""Checks the responses of one watch against each other, without looking at the writes."""

from __future__ import annotations

from splitbrain.checkers.verdict import Step
from splitbrain.checkers.watch.feed import Batch, Change, Event, Watch, client_step
from splitbrain.checkers.watch.findings import Findings


def check_delivery(watch: Watch, findings: Findings, *, atomic: bool) -> None:
    """Report the first response that contradicts an earlier one.

    A watch that goes back in time repeats many events, so later responses are not reported.
    """
    delivered: dict[tuple[int, Change], Event] = {}
    newest: Event | None = None
    notified: Batch | None = None  # has the highest progress
    latest: Batch | None = None  # has the most recent progress

    def report(kind: str, batch: Batch, event: Event | None, reason: str, *steps: Step) -> None:
        resumption = resumption_since(steps[0].op, batch)
        key = event.change[0] if event else None
        findings.add(kind, batch.op, key, reason, steps[0], *resumption, *steps[1:])

    for batch in watch.batches:
        earlier_batch = newest
        for event in batch.events:
            first = delivered.setdefault((event.revision, event.change), event)
            if first is not event:
                kind, before = "duplicate-event", first.step()
                reason = "a watch must deliver each event only once"
            elif watch.start is not None and event.revision < watch.start:
                kind, before = "event-order", watch.step()
                reason = "a watch must not deliver events from before its start revision"
            elif newest is not None and event.revision < newest.revision:
                kind, before = "event-order", newest.step()
                reason = "a watch must deliver events in revision order"
            elif notified is not None and event.revision <= (notified.progress or 0):
                kind, before = "false-progress", notified.progress_step()
                reason = (
                    "the notification claimed that every event up to revision "
                    f"{notified.progress} had already been delivered"
                )
            elif atomic and earlier_batch and earlier_batch.revision == event.revision:
                kind, before = "split-revision", earlier_batch.step()
                reason = "the events of one revision arrived in separate batches"
            else:
                newest = event
                continue
            note = " again" if first is not event else ""
            report(kind, batch, event, reason, before, event.step(note))
            return
        if batch.progress is None:
            continue
        # A token may be older than the last notification, which a resumed stream may then repeat.
        on_stream = latest if latest and latest.stream == batch.stream else None
        if passed := _passed(batch.progress, watch, newest, on_stream):
            reason = (
                "the watch was already past that revision, so a client that resumes from the "
                "notification would receive old events"
            )
            report("stale-progress", batch, None, reason, passed, batch.progress_step())
            return
        latest = batch
        if notified is None or batch.progress > (notified.progress or 0):
            notified = batch


def _passed(
    progress: int, watch: Watch, newest: Event | None, notified: Batch | None
) -> Step | None:
    """Return the evidence that the watch was beyond a progress notification, if it was."""
    if watch.start is not None and progress < watch.start - 1:
        return watch.step()
    if newest is not None and progress < newest.revision - 1:
        return newest.step()
    if notified is not None and progress < (notified.progress or 0):
        return notified.progress_step()
    return None


def resumption_since(index: int, batch: Batch) -> list[Step]:
    """Return a step if the watch was resumed from a token between a history event and a batch."""
    if batch.resumed is None or batch.resumed.index <= index:
        return []
    return [client_step(batch.resumed, "resumed its watch from a token")]
