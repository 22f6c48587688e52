"""The record of an experiment, and its conclusions: how the arms rank, and whether the claim holds.

The page and the table are written from the record.  The conclusions are pure functions of the figures
of each run, by arm and seed.

>>> fast, slow = {1: {"p99-ms": 5.0}, 2: {"p99-ms": 7.0}}, {1: {"p99-ms": 50.0}, 2: {"p99-ms": 6.0}}
>>> rank({"fast": fast, "slow": slow}, "p99-ms", larger=False)
Ranking(order=(('fast',), ('slow',)), agree=(1,), seeds=(1, 2))
>>> half = Condition(arm="fast", figure="p99-ms", at_most=0.5, of="slow")
>>> half.words, [half.is_met({"fast": fast, "slow": slow}, seed) for seed in (1, 2)]
('fast: p99 at most 0.5 times that of slow', [True, False])
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import combinations
from statistics import median
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from splitbrain.results.drill.record import RunRecord, Status
from splitbrain.results.measurements import FIGURES, figure_of
from splitbrain.results.runs import CiJob
from splitbrain.results.text import count

EXPERIMENTS = "experiments"
"""The directory of experiments in a store, and of the bundled ones in the package."""

ALIKE = 0.05
"""Arms whose medians differ by at most this share are considered alike."""

Figures = Mapping[str, Mapping[int, Mapping[str, float]]]
"""Arm -> seed -> figure -> value."""
Outcome = Literal["holds", "holds if", "refuted", "undecided"]


class Ranking(msgspec.Struct, frozen=True):
    """How arms rank by one figure.

    Attributes:
        order: best first, by their medians; arms that are alike stand together.
        agree: seeds on which no arm does better than one that stands before it.
        seeds: seeds on which every arm has the figure.
    """

    order: tuple[tuple[str, ...], ...]
    agree: tuple[int, ...]
    seeds: tuple[int, ...]


class Condition(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, rename="kebab"
):
    """A limit for a figure of one arm.

    Attributes:
        arm: the arm.
        figure: the name of the figure.
        at_most: the upper limit; with `of`, a multiple of that arm's figure.
        at_least: the lower limit; likewise.
        of: the arm with whose figure this one is compared; empty: the limits are plain numbers.
        when: in words, the case to which this limit applies; limits of one case belong together.
    """

    arm: Annotated[str, Meta(min_length=1)]
    figure: Annotated[str, Meta(min_length=1)]
    at_most: float | None = None
    at_least: float | None = None
    of: str = ""
    when: str = ""

    @property
    def words(self) -> str:
        """The limit in words."""
        return f"{self.arm}: {figure_of(self.figure).title} {self.limits}{self._measure}"

    @property
    def limits(self) -> str:
        """The numbers in words."""
        limits = [("at least", self.at_least), ("at most", self.at_most)]
        return " and ".join(f"{word} {limit:g}" for word, limit in limits if limit is not None)

    @property
    def _measure(self) -> str:
        unit = figure_of(self.figure).unit
        return f" times that of {self.of}" if self.of else f" {unit}".rstrip()

    @property
    def full_words(self) -> str:
        """The limit in words, with its case."""
        return f"{self.words} ({self.when})" if self.when else self.words

    def measured_text(self, figures: Figures, seeds: Iterable[int]) -> str:
        """The measured value in words: the median over the seeds."""
        pairs = [self._values(figures, seed) for seed in seeds]
        values = [value for value, _ in pairs if value is not None]
        shares = [value / measure for value, measure in pairs if value is not None and measure]
        title = f"{self.arm}: {figure_of(self.figure).title}"
        if shares:
            return f"{title} {_digits(shares)}{self._measure}"
        return f"{title} {_digits(values)} ({self.of} has 0)" if values else f"{title} unknown"

    def _values(self, figures: Figures, seed: int) -> tuple[float | None, float | None]:
        """The arm's value, and the value with which it is compared."""
        value = figures[self.arm].get(seed, {}).get(self.figure)
        return value, figures[self.of].get(seed, {}).get(self.figure) if self.of else 1.0

    def is_met(self, figures: Figures, seed: int) -> bool | None:
        """Whether the limit is met with that seed; None if the figure was not measured."""
        value, measure = self._values(figures, seed)
        if value is None or measure is None:
            return None
        low = self.at_least is None or value >= self.at_least * measure
        return low and (self.at_most is None or value <= self.at_most * measure)


class Judged(msgspec.Struct, frozen=True, kw_only=True):
    """What became of a claim.

    Attributes:
        claim: as the file has it.
        outcome: `holds` on every seed; `holds if` for some cases or seeds; `refuted` on every seed;
            `undecided` where nothing was measured.
        words: when it holds, or what was found where a limit is broken, in words.
        conditions: the limits in words, and the seeds that keep each.
        found: what was measured for each limit, in words.
    """

    claim: str
    outcome: Outcome
    words: str
    conditions: tuple[tuple[str, tuple[int, ...]], ...]
    found: tuple[str, ...] = ()


class Spread(msgspec.Struct, frozen=True):
    """One figure of an arm over its seeds.

    Attributes:
        median: over the seeds.
        least: of any seed.
        most: of any seed.
    """

    median: float
    least: float
    most: float


class ArmRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One arm, and what came of it.

    Attributes:
        name: unique in its experiment.
        line: where it begins in the file.
        differs: what it has that another arm has not, by the name of the option or field.
        status: `passed` if every history is as expected, see a drill's scenarios.
        why: for runs that were left out: the reason.
        runs: one for each seed, with its figures by name.
        figures: the figures over all seeds.
    """

    name: str
    line: int = 0
    differs: Mapping[str, str] = {}
    status: Status = "pending"
    why: str = ""
    runs: tuple[RunRecord, ...] = ()
    figures: Mapping[str, Spread] = {}


class ExperimentRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A whole experiment.

    Attributes:
        name: of the experiment.
        question: what it asks, in a sentence.
        file: the TOML file that describes it.
        directory: where its outputs lie; run directories lie below it.
        started: UTC, ISO 8601.
        command: the command line that runs it again.
        setting: what all arms share, in words.
        finished: false while it goes on, and for ever if it was killed.
        exit: the exit code.
        seeds: each arm runs once with each.
        measure: the figure by which arms rank.
        better: which of two values is the better one.
        arms: in the order of the file.
        ranking: how they rank; null if the measure is missing.
        judged: what became of the claim; null without one.
        ci: the CI job that runs it.
    """

    name: str
    question: str = ""
    file: str = ""
    directory: str = ""
    started: str = ""
    command: str = ""
    setting: str = ""
    finished: bool = False
    exit: int = 0
    seeds: tuple[int, ...] = ()
    measure: str = "throughput"
    better: Literal["larger", "smaller"] = "larger"
    arms: tuple[ArmRecord, ...] = ()
    ranking: Ranking | None = None
    judged: Judged | None = None
    ci: CiJob | None = None

    @property
    def interrupted(self) -> bool:
        """Whether the user ended it early."""
        reasons = {run.reason for arm in self.arms for run in arm.runs}
        return bool(reasons & {"unfinished", "Abandoned"}) or any(
            arm.why.startswith("interrupted") for arm in self.arms
        )

    @property
    def columns(self) -> tuple[str, ...]:
        """The figures that some arm has, in order."""
        names = {name for arm in self.arms for name in arm.figures}
        return (*(name for name in FIGURES if name in names), *sorted(names - FIGURES.keys()))


def spread(values: list[float]) -> Spread:
    """The median and the range of some values.

    >>> spread([3.0, 1.0, 2.0])
    Spread(median=2.0, least=1.0, most=3.0)
    """
    return Spread(median(values), min(values), max(values))


# --- conclusions ----------------------------------------------------------------------------------


def rank(figures: Figures, measure: str, *, larger: bool) -> Ranking | None:
    """How the arms rank, and with which seeds; None unless all arms have the figure with some seed."""
    seeds = [
        seed
        for seed in sorted(set().union(*figures.values()))
        if all(measure in by_seed.get(seed, {}) for by_seed in figures.values())
    ]
    if not seeds:
        return None
    sign = -1 if larger else 1
    values = {
        arm: {seed: sign * by_seed[seed][measure] for seed in seeds}
        for arm, by_seed in figures.items()
    }
    medians = {arm: median(by_seed.values()) for arm, by_seed in values.items()}
    order: list[list[str]] = []
    for arm in sorted(values, key=medians.__getitem__):
        if order and abs(medians[arm] - medians[order[-1][0]]) <= ALIKE * abs(medians[arm]):
            order[-1].append(arm)
        else:
            order.append([arm])
    pairs = [(a, b) for better, worse in combinations(order, 2) for a in better for b in worse]
    agree = [
        seed for seed in seeds if all(values[a][seed] <= values[b][seed] for a, b in pairs)
    ]
    return Ranking(tuple(map(tuple, order)), tuple(agree), tuple(seeds))


def judge(claim: str, conditions: Sequence[Condition], figures: Figures) -> Judged:
    """Whether a claim holds, by its limits; those without a case apply to every case."""
    all_seeds = sorted(set().union(*figures.values()))
    seeds = [
        seed
        for seed in all_seeds
        if all(limit.is_met(figures, seed) is not None for limit in conditions)
    ]
    kept_by = {limit: {s for s in seeds if limit.is_met(figures, s)} for limit in conditions}
    cases = dict.fromkeys(limit.when for limit in conditions if limit.when) or {"": None}
    seeds_by_case = {
        case: set(seeds).intersection(
            *(kept_by[limit] for limit in conditions if limit.when in ("", case))
        )
        for case in cases
    }
    measured_texts = {limit: limit.measured_text(figures, seeds) for limit in conditions}
    outcome, words = _outcome(seeds_by_case, seeds)
    if outcome == "refuted":
        words = "; ".join(
            f"{measured_texts[limit]}, "
            f"{f'with {len(kept_by[limit])} of {len(seeds)} seeds' if kept_by[limit] else 'not'} "
            f"{limit.limits}"
            for limit in conditions
            if len(kept_by[limit]) < len(seeds)
        )
    return Judged(
        claim=claim,
        outcome=outcome,
        words=words,
        conditions=tuple(
            (limit.full_words, tuple(sorted(kept_by[limit]))) for limit in conditions
        ),
        found=tuple(measured_texts.values()),
    )


def _digits(values: Sequence[float]) -> str:
    """The median to three digits."""
    return count(float(f"{median(values):.3g}"))


def _case_text(case: str, seeds_met: Sequence[int], seeds: int) -> str:
    """A case, followed by the seeds with which it holds, unless it does with all.

    >>> _case_text("there are 512 clients", [1, 3], 5), _case_text("", [2], 2)
    ('there are 512 clients and the seed is 1 or 3 (2 of 5)', 'the seed is 2 (1 of 2)')
    """
    seeds_text = " or ".join(map(str, seeds_met))
    seeds_clause = (
        f"the seed is {seeds_text} ({len(seeds_met)} of {seeds})"
        if len(seeds_met) < seeds
        else ""
    )
    return " and ".join(filter(None, (case, seeds_clause)))


def _outcome(
    seeds_by_case: Mapping[str, set[int]], seeds: Sequence[int]
) -> tuple[Outcome, str]:
    """The outcome, and in words when the claim holds; ``seeds_by_case``: seeds that meet each case."""
    if not seeds:
        return "undecided", "no seed has all of its figures"
    if all(len(case_seeds) == len(seeds) for case_seeds in seeds_by_case.values()):
        seeds_text = "the one seed" if len(seeds) == 1 else f"all {len(seeds)} seeds"
        return "holds", f"true with {seeds_text}"
    cases_met = [
        _case_text(case, sorted(case_seeds), len(seeds))
        for case, case_seeds in seeds_by_case.items()
        if case_seeds
    ]
    if cases_met:
        return "holds if", "; or ".join(cases_met)
    return "refuted", ""
