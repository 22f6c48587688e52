"""Finds the attempt without faults with which another attempt of a sweep is compared."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from splitbrain.errors import MalformedFile, NewerStore
from splitbrain.results.attempt_calls import (
    StoredCall,
    by_name,
    calls_of,
    compare,
    is_startup_struck,
    without_startup_polls,
)
from splitbrain.results.runs import StoredRun, read_run
from splitbrain.results.sweeps import SweepRecord, attempt_directory
from splitbrain.results.text import plural, shorten

Reader = Callable[[Path], StoredRun]
UNREADABLE: Final = (MalformedFile, NewerStore, OSError)
_NAMED_MAX: Final = 2
_SIGNATURE_MAX: Final = 50


class Baseline(NamedTuple):
    """An attempt without faults. One with two submissions in a row has no number."""

    number: int | None
    calls: Sequence[StoredCall]


def serial_baseline_of(
    record: SweepRecord, directory: Path, run: str, read: Reader = read_run
) -> Baseline | None:
    """Return the attempt with two submissions in a row, if ``run`` is a lead's double submission."""
    for lead in (each for first in record.leads for each in (first, *first.stages)):
        if lead.run == run and lead.baseline:
            with suppress(*UNREADABLE):
                return Baseline(None, calls_of(read(directory / lead.baseline)))
    return None


def baseline_of(
    record: SweepRecord, directory: Path, calls: Sequence[StoredCall], read: Reader = read_run
) -> Baseline | None:
    """Return the last readable recording that has passed, for an attempt with these calls.

    Only some recordings may include the first start of a program. After a fault during startup,
    the one whose startup has the most different calls is therefore preferred.
    """
    candidates = []
    for attempt in reversed(record.attempts):
        if attempt.purpose != "recording" or attempt.result != "passed" or attempt.faults:
            continue
        try:
            usual = calls_of(read(attempt_directory(directory, attempt.number)))
        except UNREADABLE:
            continue
        candidates.append(Baseline(attempt.number, usual))
        if not is_startup_struck(calls):
            break
    return max(
        candidates, key=lambda baseline: _startup_size(baseline.calls, calls), default=None
    )


def _startup_size(usual: Sequence[StoredCall], calls: Sequence[StoredCall]) -> int:
    return len({call.name for call in without_startup_polls(usual, calls) if call.startup})


def missing_writes_text(record: SweepRecord, directory: Path, number: int) -> str:
    """Name the writes that only the attempt without faults has made, or return ""."""
    try:
        calls = calls_of(read_run(attempt_directory(directory, number)))
    except UNREADABLE:
        return ""
    baseline = baseline_of(record, directory, calls)
    if baseline is None:
        return ""
    writes = by_name(call for call in compare(calls, baseline.calls).missing if call.writes)
    names = [
        f"{caller} -> {callee} {shorten(signature, _SIGNATURE_MAX)}"
        for caller, callee, signature in writes
    ]
    if not names:
        return ""
    text = ", ".join(names[:_NAMED_MAX])
    if len(names) > _NAMED_MAX:
        text += f" and {plural(len(names) - _NAMED_MAX, 'more write')}"
    return f"{text}, which the attempt without faults made"
