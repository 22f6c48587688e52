"""Which figures of two runs differ by more than chance, for each kind of fault.

A single run only shows how much its own faults differ from each other.  Conditions that hold for a
whole run are a sample of one: how busy the machine was, and in a simulation everything that follows
from the seed, such as the delays of messages.  So a difference is clear only if

- chance alone would make even one figure differ so much in less than 1 of 20 comparisons;
- it remains when each run is compared with its own figure without faults: on a slow machine all is
  slow;
- the runs are not simulated with two seeds.

Without faults, differences between real runs are never clear, because the machine may explain them,
too.

The more figures are tested, the lower the p-value of each must be (Bonferroni).  Figures with too few
values to ever reach such a p-value do not count.  (R. E. Tarone, "A modified Bonferroni method for
discrete data", Biometrics 46, 1990.)
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import comb
from statistics import median
from typing import Final, Literal

import numpy as np

from splitbrain.results.compare.fault_effects import FIGURES, QUIET, SEVERAL
from splitbrain.results.compare.record import ComparedRun, FaultKind, FigureDifference
from splitbrain.results.experiment.record import ALIKE, spread

Effects = Mapping[str, Sequence[Mapping[str, float]]]
"""Kind of fault -> the figures of each fault."""
Pair = tuple[Sequence[float], Sequence[float]]
"""The values of both runs."""
Confounder = Literal["one", "two machines", "two seeds"]
"""What may explain a difference besides the settings: nothing (``one``) in simulations of one seed."""

_SIGNIFICANCE: Final = 0.05
"""The significance level: how often chance alone may make any figure clear."""
_PERHAPS_FACTOR: Final = 2.0
"""If all values differ by this factor, the difference is reported although chance may explain it."""
_RELATIVE_FACTOR: Final = 1.25
"""Figures relative to the baseline must differ by this factor, because the baseline is inexact."""
_OUTAGE_DIFFERENCE_MIN_S: Final = 0.1
"""A smaller difference between outages is irrelevant."""

_VALUES_MAX: Final = 30
"""Of each run at most so many values are tested, evenly chosen: the effort grows with their cube."""


def confounder_of(first: ComparedRun, second: ComparedRun) -> Confounder:
    """What may explain differences between two runs, besides their settings."""
    if not first.substrate == second.substrate == "sim":
        return "two machines"
    return "one" if first.seed == second.seed else "two seeds"


def fault_kinds(
    first: Effects, second: Effects, confounder: Confounder
) -> tuple[FaultKind, ...]:
    """The figures of both runs: without faults, then under each kind of fault."""
    runs = (first, second)
    kinds = sorted({*first, *second}, key=lambda kind: (kind != QUIET, kind))
    thresholds = dict.fromkeys(kinds, 0.0)  # no p-value is below it
    if confounder != "two seeds":
        untested = {SEVERAL} if confounder == "one" else {SEVERAL, QUIET}
        tested = [kind for kind in kinds if kind not in untested]
        thresholds |= dict.fromkeys(tested, _threshold(tested, runs))
    return tuple(
        FaultKind(
            kind=kind,
            first=len(first.get(kind, ())),
            second=len(second.get(kind, ())),
            figures=tuple(
                _difference(kind, name, runs, thresholds[kind])
                for name in FIGURES
                if any(_values(run, kind, name) for run in runs)
            ),
        )
        for kind in kinds
    )


def _threshold(kinds: Sequence[str], runs: Sequence[Effects]) -> float:
    """The p-value below which a difference is clear."""
    sizes = [
        [len(_values(run, kind, name)) for run in runs] for kind in kinds for name in FIGURES
    ]
    smallest_p_values = [
        2 / comb(first + second, first) for first, second in sizes if first and second
    ]
    return next(
        _SIGNIFICANCE / tests
        for tests in range(1, len(smallest_p_values) + 2)
        if sum(smallest <= _SIGNIFICANCE / tests for smallest in smallest_p_values) <= tests
    )


def _difference(
    kind: str, name: str, runs: Sequence[Effects], threshold: float
) -> FigureDifference:
    """That figure in both runs; the difference is clear if its p-value is at most ``threshold``."""
    first_values, second_values = (_values(run, kind, name) for run in runs)
    if not first_values or not second_values:
        sides = (spread(values) if values else None for values in (first_values, second_values))
        return FigureDifference(figure=name, first=next(sides), second=next(sides))
    pairs: list[Pair] = [(first_values, second_values)]
    # Groups of overlapping faults are not comparable.
    is_relevant = kind != SEVERAL and _is_relevant(
        name, median(first_values), median(second_values), runs
    )
    if kind != QUIET and name != "outage-s":  # an election takes as long on any machine
        pairs.append(_relative_to_baseline(name, runs, first_values, second_values))
        low, high = sorted(map(median, pairs[-1]))
        is_relevant = is_relevant and high > _RELATIVE_FACTOR * low
    return FigureDifference(
        figure=name,
        first=spread(first_values),
        second=spread(second_values),
        chance=p_value(first_values, second_values),
        differs=_certainty(pairs, threshold) if is_relevant else "no",
    )


def _certainty(pairs: Sequence[Pair], threshold: float) -> Literal["clearly", "perhaps", "no"]:
    """How certain the difference is, both as measured and relative to the baseline."""
    if len({median(first) < median(second) for first, second in pairs}) > 1:
        return "no"
    if all(p_value(*pair) <= threshold for pair in pairs):
        return "clearly"
    sorted_pairs = (sorted(pair, key=median) for pair in pairs)
    return (
        "perhaps"
        if all(min(high) > _PERHAPS_FACTOR * max(low) for low, high in sorted_pairs)
        else "no"
    )


def _is_relevant(
    name: str, first_median: float, second_median: float, runs: Sequence[Effects]
) -> bool:
    """Whether the difference between two medians is large enough to matter."""
    least_difference = ALIKE * max(first_median, second_median)
    if name == "outage-s":
        least_difference = max(least_difference, _OUTAGE_DIFFERENCE_MIN_S)
    if FIGURES[name].larger:  # no relative difference matters if both are near 0
        baseline = [value for run in runs for value in _values(run, QUIET, "throughput")]
        least_difference = max(least_difference, ALIKE * max(baseline, default=0.0))
    return abs(first_median - second_median) > least_difference


def _relative_to_baseline(
    name: str,
    runs: Sequence[Effects],
    first_values: Sequence[float],
    second_values: Sequence[float],
) -> Pair:
    """The values relative to each run's median without faults; unchanged if that is unknown."""
    baselines = [_values(run, QUIET, name.removeprefix("after-")) for run in runs]
    if not all(values and median(values) for values in baselines):
        return first_values, second_values
    first_baseline, second_baseline = map(median, baselines)
    return [value / first_baseline for value in first_values], [
        value / second_baseline for value in second_values
    ]


def _values(run: Effects, kind: str, name: str) -> list[float]:
    return [figures[name] for figures in run.get(kind, ()) if name in figures]


def p_value(first: Sequence[float], second: Sequence[float]) -> float:
    """The two-sided p-value: how often a random split of all values differs at least as much.

    Operations under one fault wait for the same election, so they are not independent.  Each value
    therefore stands for a whole fault, or a whole stretch without one.  This is the rank-sum test
    (Frank Wilcoxon, "Individual comparisons by ranking methods", Biometrics Bulletin 1, 1945), in
    which an outlier counts no more than any other value.  It is exact here, even with equal values.  A
    few values can never be significant:

    >>> p_value([1.2, 1.1, 1.3], [0.4, 0.5, 0.3])
    0.1
    >>> round(p_value([1.2, 1.1, 1.3, 1.4, 1.2], [0.4, 0.5, 0.3, 0.4, 0.4]), 4)
    0.0079
    >>> p_value([1.0, 2.0], [1.0, 2.0])
    1.0
    """
    first, second = _thin_out(first), _thin_out(second)
    if not first or not second:
        return 1.0
    # Twice the mean rank, so that the ranks of equal values are integers, too.
    ordered = np.sort([*first, *second])
    bounds = [np.searchsorted(ordered, ordered, side=side) for side in ("left", "right")]
    ranks = (bounds[0] + bounds[1] + 1).tolist()
    rank_sum = int(
        (np.searchsorted(ordered, first) + np.searchsorted(ordered, first, "right") + 1).sum()
    )
    # ways[n, s]: in how many ways n of the values can be chosen so that their ranks add up to s.
    ways = np.zeros((len(first) + 1, sum(ranks) + 1))
    ways[0, 0] = 1
    for rank in ranks:
        ways[1:, rank:] += ways[:-1, :-rank].copy()
    sums = ways[-1] / ways[-1].sum()
    return min(1.0, 2 * float(min(sums[: rank_sum + 1].sum(), sums[rank_sum:].sum())))


def _thin_out(values: Sequence[float]) -> Sequence[float]:
    if len(values) <= _VALUES_MAX:
        return list(values)
    return [values[len(values) * index // _VALUES_MAX] for index in range(_VALUES_MAX)]
