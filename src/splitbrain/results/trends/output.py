"""What ``trends --json`` prints."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from splitbrain.results.store_index.entry import StoreEntry
from splitbrain.results.trends.series import Series, Shift, Trouble
from splitbrain.results.trends.words import doubt_text, settings_text, verdict_text


class SeriesOutput(msgspec.Struct, frozen=True, kw_only=True):
    """Runs of the same settings.

    Attributes:
        settings: what they have in common, in words.
        bad: whether the last run with a verdict was bad.
        summary: since when runs are good or bad, in a sentence.
        doubt: what speaks against the commit as the cause; mostly empty.
        trouble: the latest bad runs; null if none was bad.
        shifts: figures that moved, oldest first.
        runs: oldest first.
    """

    settings: str
    bad: bool
    summary: str
    doubt: str
    trouble: Trouble | None
    shifts: tuple[Shift, ...]
    runs: tuple[StoreEntry, ...]


class TrendsOutput(msgspec.Struct, frozen=True, kw_only=True):
    """What ``trends --json`` prints.

    Attributes:
        name: of the workload, drill or experiment.
        series: the one that ran last comes first.
    """

    name: str
    series: tuple[SeriesOutput, ...]


def trends_output(name: str, all_series: Iterable[Series]) -> TrendsOutput:
    return TrendsOutput(
        name=name,
        series=tuple(
            SeriesOutput(
                settings=settings_text(series),
                bad=series.bad,
                summary=verdict_text(series),
                doubt=doubt_text(series),
                trouble=series.trouble,
                shifts=tuple(series.shifts),
                runs=series.entries,
            )
            for series in all_series
        ),
    )
