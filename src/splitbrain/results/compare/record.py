"""The data of a comparison, from which the text, the JSON and the page are generated."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import msgspec

from splitbrain.checkers.verdict import Verdict
from splitbrain.results.bands import Application
from splitbrain.results.experiment.record import Spread


class ComparedRun(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One of the two runs. Times are relative to the start of its main phase.

    Attributes:
        run: the run directory.
        workload: the name of the workload.
        system: the name of the system.
        substrate: the substrate on which the nodes ran.
        seed: the seed of the run.
        verdict: the verdict; null if none was written.
        sentence: the first line of the verdict, or the reason why there is no verdict.
        details: the remaining lines of the verdict: the evidence and the totals.
        seconds: the length of the main phase.
        figures: the figures of the whole main phase, named as in experiments.
        curves: one value per step, or null for a step without data. `throughput` is successful
            operations per second. `latency` is the 99th percentile latency in ms of all operations,
            by invocation time. `load` is requests per second, if the clients counted them.
        faults: the faults, ordered by start time.
        notes: messages about data that was skipped while reading the run.
    """

    run: str
    workload: str
    system: str = ""
    substrate: str = ""
    seed: int = 0
    verdict: Verdict | None = None
    sentence: str = ""
    details: tuple[str, ...] = ()
    seconds: float = 0.0
    figures: Mapping[str, float] = {}
    curves: Mapping[str, tuple[float | None, ...]] = {}
    faults: tuple[Application, ...] = ()
    notes: tuple[str, ...] = ()


class SettingDifference(msgspec.Struct, frozen=True, kw_only=True):
    """A setting, option or version that differs between the runs.

    Attributes:
        name: its label in reports.
        first: its value in the first run, as text; null if it is the default or unknown.
        second: its value in the second run, as text; null if it is the default or unknown.
    """

    name: str
    first: str | None
    second: str | None


class AnomalyDifference(msgspec.Struct, frozen=True, kw_only=True):
    """A kind of anomaly that differs between the runs.

    Attributes:
        kind: the kind, such as `stale-read`.
        first: the number of these anomalies in the first run.
        second: the number of these anomalies in the second run.
        only_first: the keys that are affected only in the first run.
        only_second: the keys that are affected only in the second run.
        example: a description of the first of these anomalies.
    """

    kind: str
    first: int
    second: int
    only_first: tuple[str, ...] = ()
    only_second: tuple[str, ...] = ()
    example: str = ""


class FigureDifference(msgspec.Struct, frozen=True, kw_only=True):
    """One figure, summarized over all faults of one kind.

    Attributes:
        figure: `outage-s`, `p99-ms` or `throughput` during the fault, or `after-p99-ms` or
            `after-throughput` for the seconds after it.
        first: the values in the first run; null if nothing was measured.
        second: the values in the second run; null if nothing was measured.
        chance: the p-value of the difference; null if a run has no values.
        differs: `clearly` if the difference is statistically significant. `perhaps` if it is not,
            but all values of one run are more than twice those of the other. Otherwise `no`.
    """

    figure: str
    first: Spread | None = None
    second: Spread | None = None
    chance: float | None = None
    differs: Literal["clearly", "perhaps", "no"] = "no"


class FaultKind(msgspec.Struct, frozen=True, kw_only=True):
    """What clients observed during one kind of fault, or without faults.

    Attributes:
        kind: the kind of fault, such as `leader killed`, or `no fault`.
        first: the number of such faults (or fault-free stretches) in the first run.
        second: the number of such faults (or fault-free stretches) in the second run.
        figures: the measured figures.
    """

    kind: str
    first: int
    second: int
    figures: tuple[FigureDifference, ...]


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """Two runs and their differences.

    Attributes:
        summary: the main differences as sentences, most important first.
        first: the run that was given first.
        second: the run that was given second.
        settings: the settings and versions that differ.
        anomalies: the kinds of anomalies that differ, most informative first.
        faults: the figures without faults, followed by those for each kind of fault.
        step_s: the length of one step of the curves, in seconds.
    """

    summary: tuple[str, ...]
    first: ComparedRun
    second: ComparedRun
    settings: tuple[SettingDifference, ...] = ()
    anomalies: tuple[AnomalyDifference, ...] = ()
    faults: tuple[FaultKind, ...] = ()
    step_s: float = 1.0
