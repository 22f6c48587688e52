"""Describes the thread stalls of a simulated Python program that may explain an anomaly."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from splitbrain.contracts.shared_options import StallOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.results.text import and_list
from splitbrain.results.verdict_layout import Entry, Label

Event = Mapping[str, Any]

_SITES_MAX: Final = 3


def stalls_before(events: Iterable[Event], end_ns: int) -> list[Event]:
    """Return the stalls that began by ``end_ns``, latest first.

    Those without a rival and those in the standard library are unlikely causes, and come last.
    """
    stalls = [
        event
        for event in events
        if event.get("kind") == "stall"
        and "rivals" in event
        and event["time_ns"] - event["duration_ns"] <= end_ns
    ]
    return sorted(
        stalls,
        key=lambda event: (
            not event["rivals"],
            event["origin"] == "standard",
            -event["time_ns"],
        ),
    )


def _selected_sites(spec: TestSpec) -> list[str]:
    return [site for site in StallOptions.of(spec).sim_stalls if ":" in site]


def race_lines(spec: TestSpec, events: Sequence[Event], end_ns: int) -> list[Entry]:
    """Name the lines of a race, once shrinking has selected the stalls that it needs."""
    stalls = stalls_before(events, end_ns)
    if not _selected_sites(spec):
        has_faults = bool(spec.nemesis or spec.schedule)
        if stalls and stalls[0]["rivals"] and not has_faults:
            return [
                Entry(
                    Label.NEXT,
                    "if this is a race between threads, splitbrain shrink names its lines",
                )
            ]
        return []
    if len(_selected_sites(spec)) > _SITES_MAX:
        return [
            Entry(
                Label.NEXT, "to find the lines of this race, shrink the run with more --minutes"
            )
        ]
    by_site: dict[str, Event] = {}
    for stall in stalls:
        by_site.setdefault(stall["site"], stall)
    return [Entry(Label.DETAIL, f"race: {_stall_text(stall)}") for stall in by_site.values()]


def _stall_text(stall: Event) -> str:
    text = f"on {stall['node']}, {stall['thread']} was stopped at {stall['at']}"
    by_thread: dict[str, list[str]] = {}
    for thread, location in stall["rivals"]:
        by_thread.setdefault(thread, []).append(location)
    rivals = [f"{thread} ran {and_list(lines)}" for thread, lines in by_thread.items()]
    if not rivals:
        return f"{text} for {stall['duration_ns'] / 1e6:.1f} ms"
    return f"{text} while {', and '.join(rivals)}"


def unused_site_lines(spec: TestSpec, events: Sequence[Event]) -> list[Entry]:
    """Name the selected sites at which no thread was stalled, as after an edit of the program."""
    return [
        Entry(
            Label.UNTESTED,
            f"no thread was stalled at {site}, which the option sim-stalls selects",
        )
        for site in _selected_sites(spec)
        if not any(event.get("site") == site for event in events)
    ]
