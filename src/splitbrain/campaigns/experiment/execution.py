"""A whole experiment: each arm runs with each seed; all outputs are written after each run.

experiment = read_experiment(path, catalogs)             # refuses mistakes; nothing is started
record = perform(experiment, store, catalogs, reporter)  # the runs, experiment.json, index.html
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping
from pathlib import Path

import msgspec

from splitbrain.campaigns.drill.execution import Campaign, Reporter, new_directory
from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.drill.plan import Plan, Turn
from splitbrain.campaigns.drill.runner import DrillSettings
from splitbrain.campaigns.drill.verdicts import exit_code
from splitbrain.campaigns.experiment.form import Experiment
from splitbrain.results.drill.outputs import record_json
from splitbrain.results.drill.record import DrillRecord, RunRecord, ScenarioRecord
from splitbrain.results.experiment.page import page
from splitbrain.results.experiment.record import (
    EXPERIMENTS,
    ArmRecord,
    ExperimentRecord,
    Figures,
    judge,
    rank,
    spread,
)
from splitbrain.results.measurements import Measurements, figures_of, measure
from splitbrain.results.runs import ci_job, read_run, write_bytes
from splitbrain.results.text import plural


def plan_of(experiment: Experiment) -> Plan:
    """The arms in turn; each seed starts with another arm, so none always has a warmed-up machine."""
    arm_count = len(experiment.drill.scenarios)
    turns = [
        Turn((arm_index + seed_index) % arm_count, seed)
        for seed_index, seed in enumerate(experiment.seeds)
        for arm_index in range(arm_count)
    ]
    return Plan(drill=experiment.drill, turns=tuple(turns), members=frozenset(range(arm_count)))


def perform(
    experiment: Experiment,
    store: Path,
    catalogs: Catalogs,
    reporter: Reporter,
    *,
    jobs: int = 1,
) -> ExperimentRecord:
    """Run an experiment, ``jobs`` simulated runs at once; a signal ends them and skips all others.

    Raises:
        HostError: no directory can be made for it; nothing was started.
    """
    setting = DrillSettings(
        directory=new_directory(store / EXPERIMENTS / experiment.drill.name, "an experiment's"),
        command=shlex.join(["splitbrain", "experiment", str(experiment.given_path)]),
        ci=ci_job(os.environ),
    )
    outputs = Outputs(experiment)
    with Campaign(catalogs, reporter, jobs=jobs) as campaign:
        drill_record = campaign.run(
            plan_of(experiment),
            setting,
            outputs=outputs.write,
            save=lambda _record, _directory: None,  # everything is written after each run
        )
    record = outputs.record(drill_record)
    return msgspec.structs.replace(record, exit=campaign.exit_code(record.exit))


class Outputs:
    """Makes an experiment's record and page from its drill's record; each run is read once."""

    def __init__(self, experiment: Experiment) -> None:
        self._experiment = experiment
        self._measurements: dict[str, Measurements] = {}

    def write(self, drill_record: DrillRecord, directory: Path) -> None:
        """Write experiment.json and index.html.

        Raises:
            HostError: one of them cannot be written.
        """
        record = self.record(drill_record)
        runs_by_arm = {
            arm.name: [self._measurements[run.directory] for run in arm.runs if run.figures]
            for arm in record.arms
        }
        try:
            write_bytes(directory / "index.html", page(record, runs_by_arm).encode())
        finally:
            # Written last: once it says that the runs are finished, another process may remove them.
            write_bytes(directory / "experiment.json", record_json(record))

    def record(self, drill_record: DrillRecord) -> ExperimentRecord:
        """The experiment's results so far."""
        experiment = self._experiment
        question = experiment.question
        arms = tuple(
            self._arm_record(scenario, differs)
            for scenario, differs in zip(
                drill_record.scenarios, experiment.differs, strict=True
            )
        )
        figures: Figures = {
            arm.name: {run.seed: run.figures for run in arm.runs if run.figures} for arm in arms
        }
        return ExperimentRecord(
            name=drill_record.name,
            question=question.question,
            file=str(experiment.given_path),
            directory=drill_record.directory,
            started=drill_record.started,
            command=drill_record.command,
            setting=setting_words(experiment),
            finished=drill_record.finished,
            exit=exit_code(drill_record),
            seeds=experiment.seeds,
            measure=question.measure,
            better="larger" if question.larger else "smaller",
            arms=arms,
            ranking=rank(figures, question.measure, larger=question.larger),
            judged=judge(question.claim, question.holds, figures) if question.holds else None,
            ci=drill_record.ci,
        )

    def _arm_record(self, scenario: ScenarioRecord, differs: Mapping[str, str]) -> ArmRecord:
        runs = tuple(self._with_figures(run) for run in scenario.runs)
        names = dict.fromkeys(name for run in runs for name in run.figures)
        return ArmRecord(
            name=scenario.name,
            line=scenario.line,
            differs=differs,
            status=scenario.status,
            why=scenario.why,
            runs=runs,
            figures={
                name: spread([run.figures[name] for run in runs if name in run.figures])
                for name in names
            },
        )

    def _with_figures(self, run: RunRecord) -> RunRecord:
        """The run with its measured figures; one that broke or was cut short has none."""
        if run.verdict == "error" or run.reason == "unfinished":
            return msgspec.structs.replace(run, figures={})
        if run.directory not in self._measurements:
            stored = read_run(Path(run.directory))
            self._measurements[run.directory] = measure(stored.history, stored.events)
        return msgspec.structs.replace(
            run, figures=figures_of(self._measurements[run.directory])
        )


def setting_words(experiment: Experiment) -> str:
    """The settings that all arms share, as text."""
    arm = experiment.drill.scenarios[0]
    spec, differs = arm.spec, experiment.differs[0]
    shared = {
        "workload": spec.workload,
        "system": spec.system,
        "nodes": plural(len(spec.nodes), "node"),
        "concurrency": plural(spec.concurrency, "client"),
        "rate": f"{spec.rate_hz:g} operations a second"
        if spec.rate_hz
        else "as fast as they can",
    }
    descriptions = [
        descriptions for name, descriptions in shared.items() if name not in differs
    ]
    options = [
        f"{name}={value}"
        for name, value in spec.options.items()
        if name not in differs and name != "check"  # set by default
    ]
    faults = ", ".join(arm.faults) or "no faults"
    simulated = spec.substrate == "sim"
    substrate = "in simulation" if simulated else f"on {spec.substrate}, {os.cpu_count()} cores"
    return ", ".join([*descriptions, *options, faults, f"{spec.time_limit_s:g} s {substrate}"])
