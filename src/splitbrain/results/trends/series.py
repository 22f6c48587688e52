"""Series of runs with the same settings: when they began to fail, and which figures changed."""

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
"""After this many consecutive passing runs, a failure counts as a new problem."""


class Trouble(msgspec.Struct, frozen=True, kw_only=True):
    """A period of failing runs, which may include some passing ones.

    Attributes:
        before: the last passing run before the period, or None.
        first: the first failing run.
        last: the last failing run.
        good_again: the first passing run after ``last``, or None.
        bad: the number of failing runs since ``first``, inclusive.
        decided: the number of runs with a definite verdict since ``first``, inclusive.
        good: the number of passing runs since ``last``.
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
        """Whether the last passing run and the first failing run tested the same commit."""
        return self.before is not None and "" != self.first.commit == self.before.commit


def trouble_of(entries: Iterable[StoreEntry]) -> Trouble | None:
    """Return the latest period of failures in ``entries`` (oldest first), or None.

    A run with a different seed may miss a bug, so it takes ``RECOVERY_RUNS`` consecutive passing
    runs to end the period. The same rule applies to the failing seeds of a drill.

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


# --- change points --------------------------------------------------------------------------------


Floats = npt.NDArray[np.float64]

FIGURES = ("rate", "p50_ms", "p99_ms", "duration_s")
RUNS_MAX = 400
"""In a longer series, only this many of the latest runs are tested."""
LEAST_CHANGE = 0.05
_CHANCE = 0.01
_ORDERS = 4_000
_BATCHES = 20
"""Permutations are generated in batches, because all of them together would take 50 MB."""


class Shift(msgspec.Struct, frozen=True, kw_only=True):
    """A lasting change in a figure.

    Attributes:
        figure: the figure's name, as in ``StoreEntry``.
        before: the median of the runs since the previous shift.
        after: the median of the runs up to the next shift.
        last: the last run before the shift.
        first: the first run after the shift.
    """

    figure: str
    before: float
    after: float
    last: StoreEntry
    first: StoreEntry


def shifts_of(entries: Sequence[StoreEntry]) -> list[Shift]:
    """Return the shifts of all figures in ``entries``. Both are ordered oldest first."""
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
    """Return a figure of a finished run, or None if it is unknown."""
    value: float | None = getattr(entry, figure)
    return None if value is None or (figure == "duration_s" and value <= 0) else float(value)


def shift_indexes(values: Sequence[float]) -> list[int]:
    """Find change points with a permutation test. Return the first index after each.

    If nothing has changed, all orders of the values are equally likely. Each split into earlier and
    later values is scored by how many standard deviations the earlier rank sum is from its
    expectation. The best split is a shift if its score exceeds that of 99% of random permutations
    and the median changed by at least 5%. Both sides are then tested recursively.

    Using ranks makes the test robust against a single slow run. Fewer than ten runs are never
    significant, and a change is detected at the fourth or fifth run after it.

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
    """Return the absolute z-score of the earlier rank sum, for each split."""
    count = ranks.shape[-1]
    sizes = np.arange(1, count)
    sums = ranks.cumsum(axis=-1)[..., :-1]
    deviations = np.sqrt(sizes * (count - sizes) * (count + 1) / 12)
    distances: Floats = np.abs(sums - sizes * (count + 1) / 2) / deviations
    return distances


@cache
def _largest_by_chance(count: int) -> float:
    """Return the 99th percentile of the largest score in random permutations of this length."""
    random = np.random.default_rng(count)
    ordered = np.tile(np.arange(1.0, count + 1), (_ORDERS // _BATCHES, 1))
    largest = [
        _distances(random.permuted(ordered, axis=1)).max(axis=-1) for _ in range(_BATCHES)
    ]
    return float(np.quantile(largest, 1 - _CHANCE, method="higher"))


# --- series ---------------------------------------------------------------------------------------


class Series(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """Runs that differ only in their seed and the tested commit, as far as the results show.

    Attributes:
        entries: at least one run, oldest first.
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
        """Whether the last run with a definite verdict failed."""
        return self.trouble is not None and not self.trouble.good

    @cached_property
    def shifts(self) -> list[Shift]:
        return shifts_of(self.entries)


def series_of(entries: Iterable[StoreEntry]) -> list[Series]:
    """Group runs by their settings, most recently run first. Runs in progress are omitted."""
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
        # A drill or experiment is identified by its name alone, because its content may change.
        return entry.kind, entry.name
    faults = tuple(sorted(entry.faults))
    conditions = entry.system, entry.substrate, faults, entry.bug, entry.settings
    return entry.kind, entry.name, *conditions
