"""The record of an experiment and its conclusions: how the arms rank, and if the claim holds.

The page and the table are generated from the record. The conclusions are pure functions of each
run's figures, by arm and seed.

>>> fast, slow = {1: {"p99-ms": 5.0}, 2: {"p99-ms": 7.0}}, {1: {"p99-ms": 50.0}, 2: {"p99-ms": 6.0}}
>>> rank({"fast": fast, "slow": slow}, "p99-ms", larger=False)
Ranking(order=(('fast',), ('slow',)), agree=(1,), seeds=(1, 2))
>>> half = Condition(arm="fast", figure="p99-ms", at_most=0.5, of="slow")
>>> half.words, [half.is_met({"fast": fast, "slow": slow}, seed) for seed in (1, 2)]
('"fast" has at most 0.5 times the p99 latency of "slow"', [True, False])
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import combinations
from statistics import median
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from splitbrain.results.drill.record import RunRecord, SkipCause, Status, skip_cause
from splitbrain.results.measurements import BYTES, FIGURES, figure_of
from splitbrain.results.provenance import Build
from splitbrain.results.runs import CiJob
from splitbrain.results.text import count

EXPERIMENTS = "experiments"
"""The subdirectory for experiments, in a results directory and in the package."""

ALIKE = 0.05
"""Arms whose medians differ by at most this fraction are tied."""

Figures = Mapping[str, Mapping[int, Mapping[str, float]]]
"""Arm -> seed -> figure -> value."""
Outcome = Literal["holds", "holds if", "refuted", "undecided"]


class Ranking(msgspec.Struct, frozen=True):
    """The ranking of the arms by one figure.

    Attributes:
        order: groups of tied arms, ordered by median, best first.
        agree: the seeds with which no arm beats an arm that is ranked above it.
        seeds: the seeds with which the figure was measured in every arm.
    """

    order: tuple[tuple[str, ...], ...]
    agree: tuple[int, ...]
    seeds: tuple[int, ...]


class Condition(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, rename="kebab"
):
    """A limit on one figure of one arm.

    Attributes:
        arm: the name of the arm.
        figure: the name of the figure.
        at_most: the upper limit. With `of`, it is a multiple of that arm's figure.
        at_least: the lower limit. With `of`, it is a multiple of that arm's figure.
        of: the arm to compare with. If empty, the limits are absolute values.
        when: a description of the case to which the limit applies. Limits with the same case are
            evaluated together.
    """

    arm: Annotated[str, Meta(min_length=1)]
    figure: Annotated[str, Meta(min_length=1)]
    at_most: float | None = None
    at_least: float | None = None
    of: str = ""
    when: str = ""

    @property
    def words(self) -> str:
        """A description of the limit."""
        return self._describe(self.limits, "has")

    @property
    def limits(self) -> str:
        """The bounds as text, such as ``at most 2``."""
        limits = [("at least", self.at_least), ("at most", self.at_most)]
        return " and ".join(f"{word} {limit:g}" for word, limit in limits if limit is not None)

    def _describe(self, amount: str, verb: str) -> str:
        if not self.of:
            return self._describe_absolute(amount, verb)
        if amount == "1":
            return f'"{self.arm}" {verb} the same {self._noun} as "{self.of}"'
        return f'"{self.arm}" {verb} {amount} times the {self._noun} of "{self.of}"'

    def _describe_absolute(self, amount: str, verb: str) -> str:
        noun, unit = self._noun, figure_of(self.figure).unit
        if self.figure == "kept":
            return f'"{self.arm}" {verb} {amount} times its normal throughput during faults'
        if noun.endswith("s") and unit in ("", BYTES):
            return f'"{self.arm}" {verb} {amount} {noun}'
        article = "an" if noun.startswith(tuple("aeiou")) else "a"
        return f'"{self.arm}" {verb} {article} {noun} of {amount} {unit}'.rstrip()

    @property
    def _noun(self) -> str:
        """The name of the figure in a sentence.  Its title is abbreviated for table columns."""
        figure = figure_of(self.figure)
        if self.figure.endswith(("p50-ms", "p99-ms")):
            return f"{figure.title} latency"
        if self.figure in ("outage-s", "recovery-s"):
            return f"{figure.title} time"
        return f"{figure.title} bytes" if figure.unit == BYTES else figure.title

    @property
    def full_words(self) -> str:
        """A description of the limit, with its case."""
        return f"{self.words} ({self.when})" if self.when else self.words

    def measured_text(self, figures: Figures, seeds: Iterable[int]) -> str:
        """Describe the measured value, as the median over the seeds."""
        pairs = [self._values(figures, seed) for seed in seeds]
        values = [value for value, _ in pairs if value is not None]
        ratios = [value / measure for value, measure in pairs if value is not None and measure]
        if ratios:
            return self._describe(_digits(ratios), "had")
        if values:
            return f'{self._describe_absolute(_digits(values), "had")}, and "{self.of}" had 0'
        return f'"{self.arm}" had no measurement of {self._noun}'

    def _values(self, figures: Figures, seed: int) -> tuple[float | None, float | None]:
        """The arm's value, and the value with which it is compared."""
        value = figures[self.arm].get(seed, {}).get(self.figure)
        return value, figures[self.of].get(seed, {}).get(self.figure) if self.of else 1.0

    def is_met(self, figures: Figures, seed: int) -> bool | None:
        """Return whether the limit is met with this seed, or None if the figure was not measured."""
        value, measure = self._values(figures, seed)
        if value is None or measure is None:
            return None
        low = self.at_least is None or value >= self.at_least * measure
        return low and (self.at_most is None or value <= self.at_most * measure)


class Judged(msgspec.Struct, frozen=True, kw_only=True):
    """The result of evaluating a claim.

    Attributes:
        claim: the claim, as written in the file.
        outcome: `holds` with every seed, `holds if` for some cases or seeds only, `refuted` with
            every seed, or `undecided` if nothing was measured.
        words: a description of when the claim holds, or of the measurements that refute it.
        conditions: a description of each limit, and the seeds with which it was met.
        found: a description of the measured value for each limit.
        unmet: for a refuted claim, a description of each limit that was not met; absent before 0.3.0.
    """

    claim: str
    outcome: Outcome
    words: str
    conditions: tuple[tuple[str, tuple[int, ...]], ...]
    found: tuple[str, ...] = ()
    unmet: tuple[str, ...] = ()


class Spread(msgspec.Struct, frozen=True):
    """The distribution of one figure over an arm's seeds.

    Attributes:
        median: the median value.
        least: the minimum value.
        most: the maximum value.
    """

    median: float
    least: float
    most: float


class ArmRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One arm of an experiment, and its results.

    Attributes:
        name: unique within the experiment.
        line: its line number in the file.
        differs: the options and settings in which it differs from other arms, by name.
        status: `passed` if every history had the expected verdict. The values are those of a
            drill's scenarios.
        why: the reason why runs were skipped, if any were.
        runs: one run per seed, with its figures.
        figures: the distribution of each figure over all seeds.
    """

    name: str
    line: int = 0
    differs: Mapping[str, str] = {}
    status: Status = "pending"
    why: str = ""
    runs: tuple[RunRecord, ...] = ()
    figures: Mapping[str, Spread] = {}


class ExperimentRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An experiment and its results.

    Attributes:
        name: the name of the experiment.
        question: the question that it answers, in one sentence.
        file: the experiment's TOML file.
        directory: the directory of its outputs, which also contains its run directories.
        started: the start time in UTC, in ISO 8601 format.
        command: the command line that reruns the experiment.
        setting: a description of the settings that all arms share.
        finished: false while the experiment is running, or if it was killed.
        exit: the exit code.
        seeds: the seeds. Each arm runs once per seed.
        measure: the figure by which the arms are ranked.
        better: whether larger or smaller values are better.
        arms: the arms, in file order.
        ranking: the ranking of the arms; null if the measure is missing.
        judged: the result of evaluating the claim; null if there is no claim.
        ci: the CI job that runs the experiment.
        recorded_by: the version of splitbrain that ran the experiment; null or absent before 0.2.0.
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
    recorded_by: Build | None = None

    @property
    def interrupted(self) -> bool:
        """Whether the user stopped the experiment early."""
        reasons = {run.reason for arm in self.arms for run in arm.runs}
        return bool(reasons & {"unfinished", "Abandoned"}) or any(
            skip_cause(arm.why) is SkipCause.INTERRUPTED for arm in self.arms
        )

    @property
    def columns(self) -> tuple[str, ...]:
        """The figures that at least one arm has, in display order."""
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
    """Rank the arms. Return None unless, for some seed, all arms have the figure."""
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


def evaluate_claim(claim: str, conditions: Sequence[Condition], figures: Figures) -> Judged:
    """Evaluate a claim against its limits. A limit without a case applies to every case."""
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
    unmet: tuple[str, ...] = ()
    if outcome == "refuted":
        unmet = tuple(
            f"{measured_texts[limit]}, but the claim requires {limit.limits}"
            + (f" (met with {met} of {len(seeds)} seeds)" if met else "")
            for limit in conditions
            if (met := len(kept_by[limit])) < len(seeds)
        )
        words = "; ".join(unmet)
    return Judged(
        claim=claim,
        outcome=outcome,
        words=words,
        conditions=tuple(
            (limit.full_words, tuple(sorted(kept_by[limit]))) for limit in conditions
        ),
        found=tuple(measured_texts.values()),
        unmet=unmet,
    )


def _digits(values: Sequence[float]) -> str:
    """Format the median with three significant digits."""
    return count(float(f"{median(values):.3g}"))


def _case_text(case: str, seeds_met: Sequence[int], seeds: int) -> str:
    """Describe a case and, unless it holds with all seeds, the seeds with which it holds.

    >>> _case_text("there are 512 clients", [1, 3], 5)
    'there are 512 clients (but only with 2 of 5 seeds)'
    >>> _case_text("", [1, 2, 4], 5)
    'the run uses random seed 1, 2 or 4 (only 3 of 5 seeds)'
    """
    if len(seeds_met) == seeds:
        return case
    count_text = f"{len(seeds_met)} of {seeds} seeds"
    if case:
        return f"{case} (but only with {count_text})"
    *others, last = map(str, seeds_met)
    choices = f"{', '.join(others)} or {last}" if others else last
    return f"the run uses random seed {choices} (only {count_text})"


def _outcome(
    seeds_by_case: Mapping[str, set[int]], seeds: Sequence[int]
) -> tuple[Outcome, str]:
    """Return the outcome and when the claim holds, given the seeds that satisfy each case."""
    if not seeds:
        return "undecided", "no seed produced all the figures that the claim needs"
    if all(len(case_seeds) == len(seeds) for case_seeds in seeds_by_case.values()):
        seeds_text = "the only seed" if len(seeds) == 1 else f"all {len(seeds)} seeds"
        return "holds", f"confirmed with {seeds_text}"
    cases_met = [
        _case_text(case, sorted(case_seeds), len(seeds))
        for case, case_seeds in seeds_by_case.items()
        if case_seeds
    ]
    if cases_met:
        return "holds if", ", or if ".join(cases_met)
    return "refuted", ""
