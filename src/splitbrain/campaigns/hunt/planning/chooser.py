"""Chooses the next run of a hunt."""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Mapping
from typing import Protocol

import msgspec

from splitbrain.campaigns.hunt.drawing.draws import Hints
from splitbrain.campaigns.hunt.drawing.goals import Goal
from splitbrain.campaigns.hunt.outcomes.code_coverage import CodeCoverage
from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.outcomes.observations import Observation
from splitbrain.campaigns.hunt.planning.plan import HuntPlan
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random
from splitbrain.nemesis.triggers.events import EVENTS, Event
from splitbrain.nemesis.triggers.points import TriggerOptions
from splitbrain.runner.result import RunResult
from splitbrain.runner.run import BrokenRun

SEEDS = 1_000_000_000
_CRASH_LOOPS = 0.18
"""The fraction of a simulated program's runs in which it crashes at one kind of disk call."""
_RETRY_SHARE = 0.1
"""Each run in a row that waits for a disk call in vain makes its crash loops this much rarer."""
_BLOCKED_RUNS_MAX = 3
"""A workload that has never had a successful operation is skipped after this many runs."""


class ConfigurationChoice(msgspec.Struct, frozen=True):
    """Identifies the next configuration to run.

    Attributes:
        seed: the seed of both the configuration and its run.
        hints: what the earlier runs contribute.
        goal: what the plan requires of the run, or None for a random run.
        step: the step of the hunt's plan, for the progress line.
        later: further runs, which use the cluster of this one if they can.
    """

    seed: int
    hints: Hints = Hints()
    goal: Goal | None = None
    step: str = ""
    later: tuple[ConfigurationChoice, ...] = ()


class Chooser(Protocol):
    """Chooses the runs of one hunt. Several runs may be chosen before the first one finishes."""

    @property
    def skipped(self) -> Mapping[str, str]:
        """The workloads that are no longer chosen, each with the reason."""

    @property
    def is_first_pass(self) -> bool:
        """Whether some goals of the plan's first pass have not been handed out yet."""

    def choose(self, number: int, knowledge: HuntTotals) -> ConfigurationChoice:
        """Choose run ``number``, counting from 1. ``knowledge`` includes earlier hunts."""

    def learn(
        self,
        spec: TestSpec,
        run: RunResult | BrokenRun | None,
        observation: Observation | None,
        processor_s: float,
    ) -> None:
        """Take note of a finished run, which may be a rerun. ``run`` is None if its worker was lost."""


class RandomRuns:
    """A chooser without a plan. Its n-th choice depends only on the hunt's seed and on n."""

    is_first_pass = False

    def __init__(self, seed: int) -> None:
        self._random = Random(seed).child("hunt")
        self.skipped: Mapping[str, str] = {}

    def choose(self, number: int, knowledge: HuntTotals) -> ConfigurationChoice:
        return ConfigurationChoice(self._random.stream(number).randrange(SEEDS))

    def learn(self, *_run: object, **_named: object) -> None:
        """Do nothing."""


class PlannedRuns:
    """The chooser that follows a plan, on real nodes or in the simulator.

    Args:
        example: any configuration of the hunt.
    """

    def __init__(self, seed: int, example: TestSpec, plan: HuntPlan) -> None:
        self._plan = plan
        self._random = Random(seed).child("hunt")
        self._example = example
        self._startups_s: list[float] = []
        self._misses: Counter[str] = Counter()
        self._working: set[str] = set()
        self._blocked_runs: Counter[str] = Counter()
        """The number of runs without any success, by workload."""
        self.skipped: dict[str, str] = {}

    @property
    def is_first_pass(self) -> bool:
        return self._plan.is_first_pass

    def choose(self, number: int, knowledge: HuntTotals) -> ConfigurationChoice:
        """Follow the plan. A simulated program's random run may be a crash loop at one of its calls."""
        stream = self._random.stream(number)
        seed = stream.randrange(SEEDS)
        trigger = ""
        tallies = knowledge.sequences.get(self._example.system, {})
        goal, later = self._plan.next_goals(seed, stream, tallies, self.skipped)
        if goal is None and self._example.is_simulated and stream.random() < _CRASH_LOOPS:
            code = knowledge.code.get(self._example.system, CodeCoverage())
            calls = sorted(
                name for name in code.runs if name in EVENTS and Event(name).is_disk_call
            )
            triggers = [
                trigger
                for trigger in (f"{call}#1" for call in calls)
                if stream.random() < _RETRY_SHARE ** self._misses[trigger]
            ]
            trigger = stream.choice(triggers) if triggers else ""
        startup_s = statistics.median(self._startups_s or [0.0])
        hints = Hints(trigger=trigger, startup_s=startup_s, skipped=frozenset(self.skipped))
        return ConfigurationChoice(
            seed,
            hints=hints,
            goal=goal,
            step="each workload" if later else str(goal or "random runs"),
            later=tuple(
                ConfigurationChoice(number, hints, later_goal)
                for number, later_goal in later.items()
            ),
        )

    def learn(
        self,
        spec: TestSpec,
        run: RunResult | BrokenRun | None,
        observation: Observation | None,
        processor_s: float,
    ) -> None:
        self._plan.learn(spec, run, observation, processor_s)
        if observation is None:
            return
        for point in TriggerOptions.of(spec).points:
            is_missed = isinstance(run, RunResult) and run.reason == "no-effect"
            self._misses[point] = self._misses[point] + 1 if is_missed else 0
        self._startups_s.append(observation.startup_s)
        if reason := self._why_skipped(spec, observation):
            self.skipped.setdefault(spec.workload, reason)

    def _why_skipped(self, spec: TestSpec, observation: Observation) -> str:
        if observation.unimplemented:
            return f"the client does not implement its {observation.unimplemented} operation"
        if not observation.obstacle:
            self._working.add(spec.workload)
        elif spec.workload not in self._working:
            self._blocked_runs[spec.workload] += 1
            if self._blocked_runs[spec.workload] == _BLOCKED_RUNS_MAX:
                return f"no operation has succeeded in {_BLOCKED_RUNS_MAX} runs"
        return ""
