"""The state of an experiment: pure data, from which its page and table are written."""

from __future__ import annotations

from collections.abc import Mapping
from statistics import median
from typing import Literal

import msgspec

from splitbrain.results.drill.record import RunRecord, Status
from splitbrain.results.experiment.compare import Judged, Ranking
from splitbrain.results.measurements import FIGURES
from splitbrain.results.runs import CiJob

EXPERIMENTS = "experiments"
"""The directory of experiments in a store, and of the bundled ones in the package."""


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
