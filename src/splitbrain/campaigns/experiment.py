"""``splitbrain experiment FILE.toml``: compare variants of a test, called arms.

The file contains a question, the settings that all arms share, and the arms:

    question = "Which replica should serve reads?"
    measure = "p99-ms"                   # ranks the arms; default: throughput
    claim = "Reading from any replica halves the latency."
    holds = { arm = "follower", figure = "p99-ms", at-most = 0.5, of = "leader" }

    workload = "register"                # shared settings, as in a drill scenario
    on = "sim"
    faults = "leader-lost.jsonl"
    seeds = "1..5"

    [[arm]]
    name = "leader"

    [[arm]]
    name = "follower"
    options = { read-from = "follower" }

All arms use the same seeds, faults, substrate and duration, so that their runs are comparable. The
file is parsed like a drill file, and every error is reported with its line number before anything
runs.

Each arm runs as a drill scenario, once per seed. All outputs are updated after every run:

    store/experiments/<name>/<time>/          index.html, experiment.json
    store/experiments/<name>/<time>/runs/     run directories, in the usual layout
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Any, Literal

import msgspec

from splitbrain.campaigns.drill.execution import Campaign, Reporter, new_directory
from splitbrain.campaigns.drill.form import (
    KEYS,
    MalformedDrill,
    Problem,
    ScenarioForm,
    form_of,
    read_toml,
)
from splitbrain.campaigns.drill.matrix import (
    Catalogs,
    Drill,
    Scenario,
    find_file,
    missing_systems,
    scenarios_of,
)
from splitbrain.campaigns.drill.plan import DrillPlan, Turn
from splitbrain.campaigns.drill.runner import DrillSettings
from splitbrain.campaigns.drill.verdicts import exit_code
from splitbrain.contracts.documents import TomlPath, line_of
from splitbrain.contracts.settings import convert
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import UnknownName
from splitbrain.results.drill.outputs import record_json
from splitbrain.results.drill.record import DrillRecord, RunRecord, ScenarioRecord
from splitbrain.results.experiment.page import page
from splitbrain.results.experiment.record import (
    EXPERIMENTS,
    ArmRecord,
    Condition,
    ExperimentRecord,
    Figures,
    evaluate_claim,
    rank,
    spread,
)
from splitbrain.results.measurements import (
    FIGURES,
    GAUGE,
    Measurements,
    figure_of,
    figures_of,
    measure,
)
from splitbrain.results.runs import ci_job, read_run, write_bytes
from splitbrain.results.text import plural

SEEDS = "1..5"
"""The default seeds."""
_SHARED_KEYS = (
    "seeds", "on", "time-limit", "faults", "nemesis", "nemesis-interval", "skip-unsupported",
    "sequences",
)  # fmt: skip
"""Keys that must be the same for all arms."""
_SINGLE_VALUE_KEYS = ("workload", "on", "nemesis", "sequences")
"""Keys for which a drill accepts a list of alternatives, but an arm accepts only one value."""


class Question(msgspec.Struct, frozen=True, kw_only=True):
    """The top-level keys that describe the experiment itself rather than its arms."""

    question: str = ""
    measure: str = "throughput"
    better: Literal["larger", "smaller"] | None = None
    claim: str = ""
    holds: tuple[Condition, ...] = ()

    @property
    def larger(self) -> bool:
        """Whether larger values of the measure are better."""
        return (
            figure_of(self.measure).larger if self.better is None else self.better == "larger"
        )


class MalformedExperiment(MalformedDrill):
    """An error in an experiment file, detected before any run started."""

    noun = "arm"


class Experiment(msgspec.Struct, frozen=True, kw_only=True):
    """A validated experiment.

    Attributes:
        given_path: the path or name of the file, as the user typed it.
        drill: a drill with one scenario per arm.
    """

    given_path: Path
    drill: Drill
    question: Question

    @property
    def seeds(self) -> tuple[int, ...]:
        return self.drill.scenarios[0].seeds

    @property
    def differs(self) -> tuple[Mapping[str, str], ...]:
        """For each arm, the settings that differ between arms."""
        return differences([arm.spec for arm in self.drill.scenarios])


# --- reading the file ---------------------------------------------------------------------------


def read_experiment(asked: Path, catalogs: Catalogs) -> Experiment:
    """Read an experiment file, given its path or the name of a bundled experiment.

    Raises:
        RequestError: the file does not exist.
        MalformedFile: the file cannot be read.
        MalformedDrill: the file contains errors. The exception lists all of them.
    """
    path = find_file(asked, EXPERIMENTS)
    raw, lines = read_toml(path)
    known_keys = ("name", "arm", *Question.__struct_fields__, *KEYS)
    problems = [
        Problem(line=line_of(lines, (key,)), text=str(UnknownName("key", key, known_keys)))
        for key in raw
        if key not in known_keys
    ]
    question = _read_question(raw, lines, problems)
    arms = raw.get("arm", [])
    if isinstance(arms, list):
        problems += _arm_problems(arms, lines)
    shared = {key: value for key, value in raw.items() if key in KEYS}
    form_values = {"defaults": {"seeds": SEEDS, **shared}, "arm": arms}
    if "name" in raw:
        form_values["name"] = raw["name"]
    default_lines = {
        ("defaults", *path_): line for path_, line in lines.items() if path_[0] in KEYS
    }
    form, mistakes = form_of(path, form_values, {**lines, **default_lines}, "arm")
    problems += mistakes
    if not problems:
        problems += _list_problems(form.scenarios)
    if problems:
        raise MalformedExperiment(path, problems)
    scenarios, scenario_mistakes = scenarios_of(form, catalogs)
    problems += [
        *scenario_mistakes,
        *missing_systems(scenarios),
        *_claim_problems(question, [row.name for row in form.scenarios], lines),
    ]
    if not scenario_mistakes:
        problems += _duplicate_arms(scenarios)
        problems += _late_faults(scenarios[0], form.scenarios[0])
    if problems:
        raise MalformedExperiment(path, problems)
    drill = Drill(name=form.name, path=path, scenarios=tuple(scenarios))
    return Experiment(given_path=asked, drill=drill, question=question)


def _read_question(
    raw: Mapping[str, Any], lines: Mapping[TomlPath, int], problems: list[Problem]
) -> Question:
    values = {}
    for field in msgspec.structs.fields(Question):
        if field.name not in raw:
            continue
        value = raw[field.name]
        if field.name == "holds" and isinstance(value, dict):
            value = [value]
        try:
            values[field.name] = convert(value, field.type)
        except ValueError as error:
            text = f"{field.name}: {error}"
            problems.append(Problem(line=line_of(lines, (field.name,)), text=text))
    return Question(**values)


def _arm_problems(arms: Sequence[Any], lines: Mapping[TomlPath, int]) -> Iterator[Problem]:
    """Report a lone arm, and arms that override a setting that all arms must share."""
    if len(arms) == 1:
        text = "an experiment needs at least two arms to compare; add another [[arm]]"
        yield Problem(line=line_of(lines, ("arm", 0)), text=text)
    for arm_index, arm in enumerate(arms):
        for key in _SHARED_KEYS:
            if isinstance(arm, dict) and key in arm:
                yield Problem(
                    line=line_of(lines, ("arm", arm_index, key)),
                    scenario=str(arm.get("name", arm_index + 1)),
                    text=f"{key} must be the same for all arms; move it above the first [[arm]]",
                )


def _list_problems(arms: Sequence[ScenarioForm]) -> Iterator[Problem]:
    for arm, key in product(arms, _SINGLE_VALUE_KEYS):
        if len(getattr(arm, key)) > 1:
            text = f"{key}: an arm takes a single value, not a list"
            yield Problem(line=arm.key_lines[key], scenario=arm.name, text=text)


def _duplicate_arms(arms: Sequence[Scenario]) -> Iterator[Problem]:
    for arm_index, arm in enumerate(arms):
        for other in arms[:arm_index]:
            if arm.spec == other.spec:
                text = (
                    f"this arm has the same settings as arm {other.name!r} at line "
                    f"{other.line}; change or remove one of them"
                )
                yield Problem(line=arm.line, scenario=arm.name, text=text)
                break


def _late_faults(arm: Scenario, form: ScenarioForm) -> Iterator[Problem]:
    """Report a fault schedule that extends to or beyond the end of the run."""
    last_s = (
        max((fault.time_ns - (fault.ready_ns or 0) for fault in arm.spec.schedule), default=0)
        / 1e9
    )
    if last_s >= arm.spec.time_limit_s:
        line = form.key_lines.get("time-limit", form.key_lines.get("faults", form.line))
        text = (
            f"time-limit is {arm.spec.time_limit_s:g} s, but the fault schedule lasts until "
            f"{last_s:g} s; increase time-limit"
        )
        yield Problem(line=line, text=text)


def _claim_problems(
    question: Question, arms: Sequence[str], lines: Mapping[TomlPath, int]
) -> Iterator[Problem]:
    """Report unknown names, and limits that are missing or contradictory."""
    if bool(question.claim) != bool(question.holds):
        text = (
            "claim and holds must be used together: claim states the hypothesis, and holds "
            "sets the limits that test it"
        )
        yield Problem(line=line_of(lines, ("claim" if question.claim else "holds",)), text=text)
    if mistake := _figure_problem(question.measure):
        yield Problem(line=line_of(lines, ("measure",)), text=f"measure: {mistake}")
    for limit_index, limit in enumerate(question.holds):
        unknown_arms = [name for name in (limit.arm, limit.of) if name and name not in arms]
        mistakes = [str(UnknownName("arm", name, dict.fromkeys(arms))) for name in unknown_arms]
        if mistake := _figure_problem(limit.figure):
            mistakes.append(mistake)
        if limit.arm == limit.of:
            mistakes.append(
                f"arm {limit.arm!r} is compared with itself; set 'of' to another arm"
            )
        low, high = limit.at_least, limit.at_most
        if low is None and high is None:
            mistakes.append("this entry sets no limit; add at-most or at-least")
        elif low is not None and high is not None and low > high:
            mistakes.append(f"at-least ({low:g}) is greater than at-most ({high:g})")
        for text in mistakes:
            yield Problem(line=line_of(lines, ("holds", limit_index)), text=f"holds: {text}")


def _figure_problem(name: str) -> str:
    """Return an error message if the figure's name is unknown, or else an empty string."""
    if name in FIGURES or name.startswith(GAUGE):
        return ""
    return (
        f"{UnknownName('figure', name, FIGURES)} (for a gauge that the system reports, use "
        f"{GAUGE}NAME)"
    )


def differences(specs: Sequence[TestSpec]) -> tuple[Mapping[str, str], ...]:
    """Return each spec's settings that differ between the specs, named as in an experiment file.

    >>> specs = [TestSpec(workload="kv", options={"attempts": n, "keys": 3}) for n in (1, 5)]
    >>> differences([*specs, TestSpec(workload="kv", rate_hz=7, options={"keys": 3})])
    ({'rate': '100', 'attempts': '1'}, {'rate': '100', 'attempts': '5'}, {'rate': '7'})
    """
    settings = [_settings(spec) for spec in specs]
    names = dict.fromkeys(name for arm in settings for name in arm)
    differing = [name for name in names if len({arm.get(name) for arm in settings}) > 1]
    return tuple({name: arm[name] for name in differing if name in arm} for arm in settings)


def _settings(spec: TestSpec) -> Mapping[str, str]:
    fields = {
        "workload": spec.workload,
        "system": spec.system,
        "nodes": len(spec.nodes),
        "concurrency": spec.concurrency,
        "rate": f"{spec.rate_hz:g}",
        "bugs": ", ".join(spec.bugs),
        "load": ", ".join(spec.load),
        **spec.options,
    }
    return {
        name: str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in fields.items()
        if value != ""
    }


# --- running it ---------------------------------------------------------------------------------


def plan_of(experiment: Experiment) -> DrillPlan:
    """Interleave the arms, rotating their order for each seed so that warm-up favors none of them."""
    arm_count = len(experiment.drill.scenarios)
    turns = [
        Turn((arm_index + seed_index) % arm_count, seed)
        for seed_index, seed in enumerate(experiment.seeds)
        for arm_index in range(arm_count)
    ]
    return DrillPlan(
        drill=experiment.drill, turns=tuple(turns), members=frozenset(range(arm_count))
    )


def perform(
    experiment: Experiment,
    store: Path,
    catalogs: Catalogs,
    reporter: Reporter,
    *,
    jobs: int = 1,
) -> ExperimentRecord:
    """Run an experiment, with up to ``jobs`` simulated runs in parallel.

    A signal stops the active runs and skips the remaining ones.

    Raises:
        HostError: the experiment's directory cannot be created, so no run was started.
    """
    setting = DrillSettings(
        directory=new_directory(store / EXPERIMENTS / experiment.drill.name, "an experiment"),
        command=shlex.join(["splitbrain", "experiment", str(experiment.given_path)]),
        ci=ci_job(os.environ),
    )
    outputs = Outputs(experiment)
    campaign = Campaign(catalogs, reporter, jobs=jobs)
    with campaign.signals.campaign():
        drill_record = campaign.run(
            plan_of(experiment),
            setting,
            outputs=outputs.write,
            save=lambda _record, _directory: None,  # everything is written after each run
        )
    record = outputs.record(drill_record)
    return msgspec.structs.replace(record, exit=campaign.exit_code(record.exit))


class Outputs:
    """Builds an experiment's record and page from its drill record, reading each run only once."""

    def __init__(self, experiment: Experiment) -> None:
        self._experiment = experiment
        self._measurements: dict[str, Measurements] = {}

    def write(self, drill_record: DrillRecord, directory: Path) -> None:
        """Write experiment.json and index.html.

        Raises:
            HostError: a file cannot be written.
        """
        record = self.record(drill_record)
        runs_by_arm = {
            arm.name: [self._measurements[run.directory] for run in arm.runs if run.figures]
            for arm in record.arms
        }
        try:
            write_bytes(directory / "index.html", page(record, runs_by_arm).encode())
        finally:
            # Write the record last. Once it marks the runs as finished, another process may delete
            # them.
            write_bytes(directory / "experiment.json", record_json(record))

    def record(self, drill_record: DrillRecord) -> ExperimentRecord:
        """Return the experiment's results so far."""
        experiment = self._experiment
        question = experiment.question
        pairs = zip(drill_record.scenarios, experiment.differs, strict=True)
        arms = tuple(self._arm_record(scenario, differs) for scenario, differs in pairs)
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
            setting=setting_text(experiment),
            finished=drill_record.finished,
            exit=exit_code(drill_record),
            seeds=experiment.seeds,
            measure=question.measure,
            better="larger" if question.larger else "smaller",
            arms=arms,
            ranking=rank(figures, question.measure, larger=question.larger),
            judged=evaluate_claim(question.claim, question.holds, figures)
            if question.holds
            else None,
            ci=drill_record.ci,
            recorded_by=drill_record.recorded_by,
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
        """Add the measured figures to a run. A run that hit an error or was interrupted gets none."""
        if run.verdict == "error" or run.reason == "unfinished":
            return msgspec.structs.replace(run, figures={})
        if run.directory not in self._measurements:
            stored = read_run(Path(run.directory))
            self._measurements[run.directory] = measure(stored.history, stored.events)
        return msgspec.structs.replace(
            run, figures=figures_of(self._measurements[run.directory])
        )


def setting_text(experiment: Experiment) -> str:
    """Describe the settings that all arms share."""
    arm = experiment.drill.scenarios[0]
    spec, differs = arm.spec, experiment.differs[0]
    shared = {
        "workload": spec.workload,
        "system": spec.system,
        "nodes": plural(len(spec.nodes), "node"),
        "concurrency": plural(spec.concurrency, "client"),
        "rate": f"{spec.rate_hz:g} operations per second" if spec.rate_hz else "no rate limit",
    }
    descriptions = [text for name, text in shared.items() if name not in differs]
    omitted = {*differs, *RunOptions.named(check=None)}  # set by default, so not worth showing
    options = [f"{name}={value}" for name, value in spec.options.items() if name not in omitted]
    faults = ", ".join(arm.faults) or "no faults"
    simulated = spec.is_simulated
    substrate = "in simulation" if simulated else f"on {spec.substrate}, {os.cpu_count()} cores"
    return ", ".join([*descriptions, *options, faults, f"{spec.time_limit_s:g} s {substrate}"])
