"""An experiment's file: a question, what all arms share, and the arms.

    question = "What does it cost to read from whom?"
    measure = "p99-ms"                   # arms rank by it; default: throughput
    claim = "Reading from any replica halves the latency."
    holds = { arm = "follower", figure = "p99-ms", at-most = 0.5, of = "leader" }

    workload = "register"                # the keys of a drill's scenario, for all arms
    on = "sim"
    faults = "leader-lost.jsonl"
    seeds = "1..5"

    [[arm]]
    name = "leader"

    [[arm]]
    name = "follower"
    options = { read-from = "follower" }

Seeds, faults, substrate and duration are the same for all arms, so that runs can be compared.  Each
mistake is reported with its line before anything runs.  The file is read by the reader of drills.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal

import msgspec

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
from splitbrain.contracts.documents import TomlPath, line_of
from splitbrain.contracts.settings import convert
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import UnknownName
from splitbrain.results.experiment.record import EXPERIMENTS, Condition
from splitbrain.results.measurements import FIGURES, GAUGE, figure_of

SEEDS = "1..5"
"""The seeds of a file that names none."""
_SHARED_KEYS = (
    "seeds", "on", "time-limit", "faults", "nemesis", "nemesis-interval", "skip-unsupported",
)  # fmt: skip
"""Keys that must be the same for all arms."""
_SINGLE_VALUE_KEYS = ("workload", "on", "nemesis")
"""Keys whose lists expand to several scenarios in a drill; an arm takes one value."""


class Question(msgspec.Struct, frozen=True, kw_only=True):
    """The keys of the experiment itself: those that are no settings of its arms."""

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
    """An experiment's file that cannot be run; nothing was started."""

    noun = "arm"


class Experiment(msgspec.Struct, frozen=True, kw_only=True):
    """An experiment that can be run.

    Attributes:
        given_path: the path or name of its file, as the user gave it.
        drill: holds a scenario for each arm.
    """

    given_path: Path
    drill: Drill
    question: Question

    @property
    def seeds(self) -> tuple[int, ...]:
        return self.drill.scenarios[0].seeds

    @property
    def differs(self) -> tuple[Mapping[str, str], ...]:
        """For each arm, the settings that not all arms share."""
        return differences([arm.spec for arm in self.drill.scenarios])


def read_experiment(asked: Path, catalogs: Catalogs) -> Experiment:
    """Read an experiment's file, given by its path or by the name of one that comes with splitbrain.

    Raises:
        RequestError: there is no such file.
        MalformedFile: it cannot be read.
        MalformedDrill: it has mistakes; the error lists all of them.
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
        problems += [problem for row in form.scenarios for problem in _list_problems(row)]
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
    """Too few arms, and arms that set what must be the same for all."""
    if len(arms) == 1:
        text = "varies nothing: one [[arm]] alone; write another one"
        yield Problem(line=line_of(lines, ("arm", 0)), text=text)
    for arm_index, arm in enumerate(arms):
        for key in _SHARED_KEYS:
            if isinstance(arm, dict) and key in arm:
                yield Problem(
                    line=line_of(lines, ("arm", arm_index, key)),
                    scenario=str(arm.get("name", arm_index + 1)),
                    text=f"{key} is the same for all arms; write it above the first [[arm]]",
                )


def _list_problems(form: ScenarioForm) -> Iterator[Problem]:
    for key in _SINGLE_VALUE_KEYS:
        if len(getattr(form, key)) > 1:
            text = f"{key}: a list stands for many scenarios; an arm is one"
            yield Problem(line=form.key_lines[key], scenario=form.name, text=text)


def _duplicate_arms(arms: Sequence[Scenario]) -> Iterator[Problem]:
    for arm_index, arm in enumerate(arms):
        for other in arms[:arm_index]:
            if arm.spec == other.spec:
                text = f"varies nothing: it is as arm {other.name!r} at line {other.line}"
                yield Problem(line=arm.line, scenario=arm.name, text=text)
                break


def _late_faults(arm: Scenario, form: ScenarioForm) -> Iterator[Problem]:
    """Faults that begin or end after the end of the run."""
    last_s = max((fault.time_ns for fault in arm.spec.schedule), default=0) / 1e9
    if last_s >= arm.spec.time_limit_s:
        line = form.key_lines.get("time-limit", form.key_lines.get("faults", form.line))
        text = f"time-limit {arm.spec.time_limit_s:g}, but its faults last until {last_s:g} s"
        yield Problem(line=line, text=text)


def _claim_problems(
    question: Question, arms: Sequence[str], lines: Mapping[TomlPath, int]
) -> Iterator[Problem]:
    """Unknown names, and limits that are missing or contradict each other."""
    if bool(question.claim) != bool(question.holds):
        text = "claim and holds go together: the words, and the limits by which they are judged"
        yield Problem(line=line_of(lines, ("claim" if question.claim else "holds",)), text=text)
    if mistake := _figure_problem(question.measure):
        yield Problem(line=line_of(lines, ("measure",)), text=f"measure: {mistake}")
    for limit_index, limit in enumerate(question.holds):
        unknown_arms = [name for name in (limit.arm, limit.of) if name and name not in arms]
        mistakes = [str(UnknownName("arm", name, arms)) for name in unknown_arms]
        if mistake := _figure_problem(limit.figure):
            mistakes.append(mistake)
        if limit.arm == limit.of:
            mistakes.append(f"{limit.arm!r} is held against itself")
        low, high = limit.at_least, limit.at_most
        if low is None and high is None:
            mistakes.append("no limit; write at-most or at-least")
        elif low is not None and high is not None and low > high:
            mistakes.append(f"at-least {low:g} contradicts at-most {high:g}")
        for text in mistakes:
            yield Problem(line=line_of(lines, ("holds", limit_index)), text=f"holds: {text}")


def _figure_problem(name: str) -> str:
    """What is wrong with the name of a figure."""
    if name in FIGURES or name.startswith(GAUGE):
        return ""
    return f"{UnknownName('figure', name, FIGURES)}; one of the system's own is {GAUGE}NAME"


def differences(specs: Sequence[TestSpec]) -> tuple[Mapping[str, str], ...]:
    """The settings of each spec that not all share, by their names in a file.

    >>> specs = [TestSpec(workload="kv", options={"tries": n, "keys": 3}) for n in (1, 5)]
    >>> differences([*specs, TestSpec(workload="kv", rate_hz=7, options={"keys": 3})])
    ({'rate': '100', 'tries': '1'}, {'rate': '100', 'tries': '5'}, {'rate': '7'})
    """
    settings = [_settings(spec) for spec in specs]
    names = dict.fromkeys(name for settings_of_arm in settings for name in settings_of_arm)
    differing_names = [
        name
        for name in names
        if len({settings_of_arm.get(name) for settings_of_arm in settings}) > 1
    ]
    return tuple(
        {name: settings_of_arm[name] for name in differing_names if name in settings_of_arm}
        for settings_of_arm in settings
    )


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
