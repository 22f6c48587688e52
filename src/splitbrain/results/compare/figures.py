"""Tests which figures of two runs differ significantly, for each kind of fault.

A single run only reveals the variation between its own faults. Conditions that last for a whole run
are a sample of one: the load on the machine and, in a simulation, everything that depends on the
seed, such as message delays. A difference is therefore "clear" only if all of these hold:

- It is significant at a family-wise error rate of 5%.
- It remains after each run is normalized by its own fault-free baseline, because a slow machine
  slows everything down.
- The runs are not simulations with different seeds.

A difference between the fault-free periods of real runs is never clear, because the load on the
machine could explain it.

The more figures are tested, the lower each p-value must be (Bonferroni correction). Figures with
too few values to ever reach that p-value are not counted (R. E. Tarone, "A modified Bonferroni
method for discrete data", Biometrics 46, 1990).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import comb
from statistics import median
from typing import Final, Literal

import numpy as np

from splitbrain.contracts.substrate_traits import traits_of
from splitbrain.results.compare.fault_effects import FIGURES, QUIET, SEVERAL
from splitbrain.results.compare.record import ComparedRun, FaultKind, FigureDifference
from splitbrain.results.experiment.record import ALIKE, spread

Effects = Mapping[str, Sequence[Mapping[str, float]]]
"""Maps each kind of fault to the figures of its injections."""
Pair = tuple[Sequence[float], Sequence[float]]
"""The values of both runs."""
Confounder = Literal["one", "two machines", "two seeds"]
"""What could explain a difference besides the settings. ``one``: same seed, so nothing."""

_SIGNIFICANCE: Final = 0.05
"""The family-wise error rate: the probability that chance alone makes any figure clear."""
_PERHAPS_FACTOR: Final = 2.0
"""If all values differ by this factor, the difference is reported even if not significant."""
_RELATIVE_FACTOR: Final = 1.25
"""Normalized figures must differ by this factor, because the baseline is itself noisy."""
_OUTAGE_DIFFERENCE_MIN_S: Final = 0.1
"""A smaller difference between outages is irrelevant."""

_VALUES_MAX: Final = 30
"""At most this many evenly spaced values of each run are tested, because the cost is cubic."""


def confounder_of(first: ComparedRun, second: ComparedRun) -> Confounder:
    """Return what could explain differences between two runs, besides their settings."""
    if not all(traits_of(run.substrate).is_simulated for run in (first, second)):
        return "two machines"
    return "one" if first.seed == second.seed else "two seeds"


def fault_kinds(
    first: Effects, second: Effects, confounder: Confounder
) -> tuple[FaultKind, ...]:
    """Compare the figures of two runs, first without faults and then for each kind of fault."""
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
    """Compare one figure. The difference is clear if its p-value is at most ``threshold``."""
    first_values, second_values = (_values(run, kind, name) for run in runs)
    if not first_values or not second_values:
        sides = (spread(values) if values else None for values in (first_values, second_values))
        return FigureDifference(figure=name, first=next(sides), second=next(sides))
    pairs: list[Pair] = [(first_values, second_values)]
    # Groups of overlapping faults are not comparable.
    is_relevant = kind != SEVERAL and _is_relevant(
        name, median(first_values), median(second_values), runs
    )
    # Election time does not depend on the machine's speed
    if kind != QUIET and name != "outage-s":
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
    """Rate the certainty of a difference, using both the raw and the normalized values."""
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
    if FIGURES[name].larger:  # ignore differences between values that are both near 0
        baseline = [value for run in runs for value in _values(run, QUIET, "throughput")]
        least_difference = max(least_difference, ALIKE * max(baseline, default=0.0))
    return abs(first_median - second_median) > least_difference


def _relative_to_baseline(
    name: str,
    runs: Sequence[Effects],
    first_values: Sequence[float],
    second_values: Sequence[float],
) -> Pair:
    """Divide the values by each run's fault-free median, or return them as is if it is unknown."""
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
    """Return the two-sided p-value of the Wilcoxon rank-sum test.

    Operations during one fault wait for the same election, so they are not independent. Each value
    therefore represents a whole fault, or a whole fault-free stretch. In the rank-sum test (Frank
    Wilcoxon, "Individual comparisons by ranking methods", Biometrics Bulletin 1, 1945), an outlier
    has no more weight than any other value. This implementation is exact, even with ties. Very
    small samples can never be significant:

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
    # Use twice the mean rank, so that tied ranks are also integers.
    ordered = np.sort([*first, *second])
    bounds = [np.searchsorted(ordered, ordered, side=side) for side in ("left", "right")]
    ranks = (bounds[0] + bounds[1] + 1).tolist()
    rank_sum = int(
        (np.searchsorted(ordered, first) + np.searchsorted(ordered, first, "right") + 1).sum()
    )
    # ways[n, s] is the number of ways to choose n values whose ranks sum to s.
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
