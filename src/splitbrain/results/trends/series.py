"""Series of runs with the same settings: when their verdicts turned bad, and which figures moved."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache, cached_property
from statistics import median

import msgspec
import numpy as np
import numpy.typing as npt

from splitbrain.results.store_index.entries import StoreEntry

GOOD, BAD = ("valid", "passed"), ("invalid", "failed")
RECOVERY_RUNS = 5
"""After so many good runs in a row, a bad one counts as a new problem."""


class Trouble(msgspec.Struct, frozen=True, kw_only=True):
    """Bad runs, among which there may be good ones.

    Attributes:
        before: the last good run before; None if there was none.
        first: the first bad run.
        last: the last bad run.
        good_again: the first good run after that; None if there was none.
        bad: how many runs were bad, from the first bad one on.
        decided: how many runs had a verdict in that time.
        good: how many runs were good since the last bad one.
    """

    before: StoreEntry | None
    first: StoreEntry
    last: StoreEntry
    good_again: StoreEntry | None = None
    bad: int = 1
    decided: int = 1
    good: int = 0

    @property
    def same_commit(self) -> bool:
        """Whether the tested code was the same before and after."""
        return self.before is not None and "" != self.first.commit == self.before.commit


def trouble_of(entries: Iterable[StoreEntry]) -> Trouble | None:
    """The latest bad runs of a series, oldest run first; None if none was bad.

    A run with another seed may miss a bug, so only ``RECOVERY_RUNS`` good runs in a row end a sequence
    of bad ones.  The same rule applies to the failed seeds of a drill.

    >>> runs = [StoreEntry(kind="run", path=str(n), verdict=verdict) for n, verdict in
    ...         enumerate(["valid", "valid", "invalid", "unknown", "valid", "invalid"])]
    >>> trouble = trouble_of(runs)
    >>> trouble.before.path, trouble.first.path, trouble.bad, trouble.decided
    ('1', '2', 2, 3)
    """
    trouble: Trouble | None = None
    last_good: StoreEntry | None = None
    for entry in entries:
        if entry.verdict in BAD:
            if trouble is None or trouble.good >= RECOVERY_RUNS:
                trouble = Trouble(before=last_good, first=entry, last=entry)
            else:
                trouble = msgspec.structs.replace(
                    trouble,
                    last=entry,
                    good_again=None,
                    bad=trouble.bad + 1,
                    decided=trouble.decided + 1,
                    good=0,
                )
        elif entry.verdict in GOOD:
            last_good = entry
            if trouble is not None:
                trouble = msgspec.structs.replace(
                    trouble,
                    good_again=trouble.good_again or entry,
                    decided=trouble.decided + 1,
                    good=trouble.good + 1,
                )
    return trouble


# --- figures that moved ---------------------------------------------------------------------------


Floats = npt.NDArray[np.float64]

FIGURES = ("rate", "p50_ms", "p99_ms", "duration_s")
RUNS_MAX = 400
"""Of a longer series only the latest runs are tested."""
LEAST_CHANGE = 0.05
_CHANCE = 0.01
_ORDERS = 4_000
_BATCHES = 20
"""Random orders are made in batches: all at once would need 50 MB of memory."""


class Shift(msgspec.Struct, frozen=True, kw_only=True):
    """A figure that moved.

    Attributes:
        figure: its name, as in ``StoreEntry``.
        before: its median over the runs before, back to the shift before.
        after: over the runs after, up to the next shift.
        last: the last run before.
        first: the first run after.
    """

    figure: str
    before: float
    after: float
    last: StoreEntry
    first: StoreEntry


def shifts_of(entries: Sequence[StoreEntry]) -> list[Shift]:
    """All shifts of all figures, oldest first; ``entries``: oldest first, too."""
    shifts = []
    for figure in FIGURES:
        runs = [entry for entry in entries if value_of(entry, figure) is not None][-RUNS_MAX:]
        values = [value_of(entry, figure) or 0.0 for entry in runs]
        cuts = [0, *shift_indexes(values), len(values)]
        for start, index, stop in zip(cuts, cuts[1:], cuts[2:], strict=False):
            shifts.append(
                Shift(
                    figure=figure,
                    before=median(values[start:index]),
                    after=median(values[index:stop]),
                    last=runs[index - 1],
                    first=runs[index],
                )
            )
    return sorted(shifts, key=lambda shift: shift.first.time_s)


def value_of(entry: StoreEntry, figure: str) -> float | None:
    """A figure of a finished run; None if it is unknown."""
    value: float | None = getattr(entry, figure)
    return None if value is None or (figure == "duration_s" and value <= 0) else float(value)


def shift_indexes(values: Sequence[float]) -> list[int]:
    """The index of the first value after each shift.

    If nothing has changed, all orders of the values are equally likely.  Each split into earlier and
    later values is scored by the number of standard deviations between the sum of the earlier ranks and
    its expectation.  The best split is a shift if its score is larger than in 99 of 100 random orders,
    and if the median changed by at least 5 %.  Both sides are then tested in the same way.

    Ranks are robust against a single slow run.  Fewer than ten runs are never significant, and a change
    is detected with the fourth or fifth run after it.

    >>> shift_indexes([10, 11, 10, 12, 11, 10, 12, 11, 20, 21, 19, 20, 22, 21])
    [8]
    >>> shift_indexes([10, 11, 10, 12, 11, 50, 12, 11, 10, 12])
    []
    """
    index = _shift_index(values)
    if index is None:
        return []
    before, after = values[:index], values[index:]
    return [
        *shift_indexes(before),
        index,
        *(index + later_index for later_index in shift_indexes(after)),
    ]


def _shift_index(values: Sequence[float]) -> int | None:
    count = len(values)
    if count < 2:
        return None
    distances = _distances(_ranks(values))
    index = int(distances.argmax()) + 1
    if distances[index - 1] <= _largest_by_chance(count):
        return None
    before, after = median(values[:index]), median(values[index:])
    has_changed = abs(after - before) >= LEAST_CHANGE * max(abs(before), abs(after))
    return index if has_changed else None


def _ranks(values: Sequence[float]) -> Floats:
    """Ranks from 1; equal values share the mean of their ranks."""
    _, positions, counts = np.unique(values, return_inverse=True, return_counts=True)
    ranks: Floats = (np.cumsum(counts) - (counts - 1) / 2)[positions]
    return ranks


def _distances(ranks: Floats) -> Floats:
    """For each split: the distance of the earlier rank sum from its expectation, in deviations."""
    count = ranks.shape[-1]
    sizes = np.arange(1, count)
    sums = ranks.cumsum(axis=-1)[..., :-1]
    deviations = np.sqrt(sizes * (count - sizes) * (count + 1) / 12)
    distances: Floats = np.abs(sums - sizes * (count + 1) / 2) / deviations
    return distances


@cache
def _largest_by_chance(count: int) -> float:
    """The 99th percentile of the largest distance in random orders of so many values."""
    random = np.random.default_rng(count)
    ordered = np.tile(np.arange(1.0, count + 1), (_ORDERS // _BATCHES, 1))
    largest = [
        _distances(random.permuted(ordered, axis=1)).max(axis=-1) for _ in range(_BATCHES)
    ]
    return float(np.quantile(largest, 1 - _CHANCE, method="higher"))


# --- series ---------------------------------------------------------------------------------------


class Series(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """Runs that differ only in their seed and the tested code, as far as the store shows it.

    Attributes:
        entries: oldest first; at least one.
    """

    entries: tuple[StoreEntry, ...]

    @property
    def latest(self) -> StoreEntry:
        return self.entries[-1]

    @cached_property
    def trouble(self) -> Trouble | None:
        return trouble_of(self.entries)

    @property
    def bad(self) -> bool:
        """Whether the last run with a verdict was bad."""
        return self.trouble is not None and not self.trouble.good

    @cached_property
    def shifts(self) -> list[Shift]:
        return shifts_of(self.entries)


def series_of(entries: Iterable[StoreEntry]) -> list[Series]:
    """The runs grouped by their settings, the latest series first; unfinished runs are left out."""
    groups: dict[tuple[object, ...], list[StoreEntry]] = {}
    for entry in sorted(entries, key=lambda entry: (entry.time_s, entry.path)):
        if not entry.running and entry.kind != "unreadable":
            groups.setdefault(_settings(entry), []).append(entry)
    series = [Series(entries=tuple(group)) for group in groups.values()]
    return sorted(
        series, key=lambda group: (group.latest.time_s, group.latest.path), reverse=True
    )


def _settings(entry: StoreEntry) -> tuple[object, ...]:
    if entry.kind != "run":
        # The content of a drill or an experiment may change; it is identified by its name.
        return entry.kind, entry.name
    faults = tuple(sorted(entry.faults))
    conditions = entry.system, entry.substrate, faults, entry.bug, entry.settings
    return entry.kind, entry.name, *conditions
