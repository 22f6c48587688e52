"""Chooses the configurations to run when a failure is intermittent and runs are expensive.

A run that fails proves that its reductions are harmless. A run that passes proves little, because
it may have passed by chance. The search therefore keeps, for each reduction, the probability that
it prevents the failure, and raises that probability after each run that passes. The next run
combines the reductions with the highest expected gain: many at first, and fewer as the risks grow.

This is probabilistic delta debugging (Wang et al., ESEC/FSE 2021), extended with an estimate of the
failure rate. The module does no I/O.

Reductions that make most failures rarer, such as fewer clients or a run of less than 15 s, are
tried only while at least half of the runs are estimated to fail.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Generic, Protocol, TypeVar

import msgspec

T = TypeVar("T")

_RISK_MAX = 0.9
"""A reduction with a higher risk is no longer tried."""
_RATE_TO_SPARE = 0.5
"""Reductions that make the failure rarer are tried only if its rate is at least this high."""
_DILUTION = 0.6
"""The factor by which such a reduction is assumed to lower the rate that earlier runs showed."""
_PRIOR_FAILURES, _PRIOR_RUNS = 1.0, 2.5


class Reduction(msgspec.Struct, frozen=True, kw_only=True):
    """One step towards a smaller configuration.

    Attributes:
        setting, value: the change, which also identifies the reduction.
        risk: the initial probability that the change prevents the failure.
        gain: how much simpler the configuration becomes. Removing an option has a gain of 1.
        dilutes: whether the change makes most failures rarer, as a shorter run does.
    """

    setting: str
    value: str | float
    risk: float
    gain: float = 1.0
    dilutes: bool = False


class Space(Protocol[T]):
    """The configurations that a search can reach."""

    def of(self, configuration: T, /) -> Sequence[Reduction]:
        """Return the reductions of a configuration."""

    def apply(self, configuration: T, reductions: Sequence[Reduction], /) -> T | None:
        """Return the reduced configuration, or None if it is not allowed."""


class FlakySearch(Generic[T]):
    """Proposes candidates, and learns from the outcome of one run of each.

    Attributes:
        best: the smallest configuration that has failed.
    """

    def __init__(self, failed: T, space: Space[T]) -> None:
        self.best = failed
        self._space = space
        self._risks: dict[tuple[str, str | float], float] = {}
        self._proposal: tuple[T, Sequence[Reduction]] | None = None
        self._failures, self._runs = _PRIOR_FAILURES, _PRIOR_RUNS

    @property
    def rate(self) -> float:
        """The estimated failure rate of a configuration that can fail."""
        return self._failures / self._runs

    def _risk(self, reduction: Reduction) -> float:
        return self._risks.get((reduction.setting, reduction.value), reduction.risk)

    def propose(self) -> T | None:
        """Return the configuration to run next, or None if no reduction is worth a run."""
        reductions = [
            reduction
            for reduction in self._space.of(self.best)
            if self._risk(reduction) <= _RISK_MAX
            and (not reduction.dilutes or self.rate >= _RATE_TO_SPARE)
        ]
        reductions.sort(key=lambda each: -math.log1p(-self._risk(each)) / each.gain)
        batch: list[Reduction] = []
        self._proposal = None
        for reduction in reductions:
            larger = [*batch, reduction]
            if self._expected_gain(larger) <= self._expected_gain(batch):
                continue
            if (candidate := self._space.apply(self.best, larger)) is not None:
                batch, self._proposal = larger, (candidate, larger)
        return None if self._proposal is None else self._proposal[0]

    def _chance(self, batch: Sequence[Reduction]) -> float:
        """Return the probability that the failure is still possible after these reductions."""
        return math.prod(1 - self._risk(reduction) for reduction in batch)

    def _expected_gain(self, batch: Sequence[Reduction]) -> float:
        return self._chance(batch) * sum(reduction.gain for reduction in batch)

    def record(self, *, failed: bool) -> None:
        """Record the outcome of a run of the last proposal."""
        assert self._proposal is not None
        candidate, batch = self._proposal
        if failed:
            self.best = candidate
            self._failures *= _DILUTION ** sum(reduction.dilutes for reduction in batch)
            self._failures += 1
            self._runs += 1
            return
        chance = self._chance(batch)
        passing = 1 - chance * self.rate
        for reduction in batch:
            self._risks[reduction.setting, reduction.value] = self._risk(reduction) / passing
        # The run counts only to the extent that it could have failed.
        self._runs += chance * (1 - self.rate) / passing
