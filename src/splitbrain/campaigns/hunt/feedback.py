"""Steers a hunt of a program toward the configurations that produced rare behaviors or coverage."""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Collection, Iterable, Mapping

from splitbrain.campaigns.hunt.code_coverage import CodeCoverage
from splitbrain.campaigns.hunt.draws import Hints
from splitbrain.campaigns.hunt.findings import HuntTotals, Tally
from splitbrain.campaigns.hunt.log_templates import pattern_of
from splitbrain.campaigns.hunt.observations import Kind, Observation
from splitbrain.campaigns.hunt.real_faults import RESTARTING, SILENT
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Stream
from splitbrain.nemesis.events import EVENTS, Event

STEERING: tuple[Kind, ...] = ("log",)
"""The kinds of behaviors that steer a hunt. The others mostly reflect the injected faults."""

_RARE_RUNS = 3
"""A behavior keeps the configurations of its first runs. After that, it is no longer rare."""
_BEHAVIORS_MAX = 2000
"""How many behaviors of one kind are stored for a system, in case its log has random words."""
_WARM_UP_RUNS = 50
"""Until then, configurations drawn from scratch reach at least as many new behaviors."""
_COVERAGE_WARM_UP_RUNS = 10
"""Until then, all code is rare."""
_BLOCKED_RUNS_MAX = 3
"""A workload that has never had a successful operation is skipped after this many runs."""
_COST_MAX = 1.25
"""A run is not varied if it took more than this multiple of the median CPU time."""
_TRIGGERED = 0.4
"""The fraction of derived runs whose faults wait for a log line."""
_CRASH_LOOPS = 0.6
"""The fraction of a simulated program's derived runs in which it crashes at one kind of disk call."""


def behaviors_of(spec: TestSpec, observation: Observation, known: HuntTotals) -> HuntTotals:
    """Return the behaviors of one run, as totals that can be added to the known ones."""
    behaviors: dict[str, dict[str, Tally]] = {}
    for kind, texts in observation.behaviors.items():
        old = known.behaviors.get(spec.system, {}).get(kind, {})
        behaviors[kind] = {
            text: Tally(runs=1, configurations=() if runs >= _RARE_RUNS else (spec,))
            for text in sorted(texts)
            if (runs := old.get(text, Tally()).runs) or len(old) < _BEHAVIORS_MAX
        }
    return HuntTotals(
        faults=observation.faults, behaviors={spec.system: behaviors} if behaviors else {}
    )


class Feedback:
    """Remembers what a hunt's runs have shown, and suggests where to go next.

    Args:
        kinds: the kinds of behaviors that steer the hunt.
    """

    def __init__(self, system: str, kinds: Collection[Kind]) -> None:
        self._system, self._kinds = system, kinds
        self._startups_s: list[float] = []
        self._costs_s: dict[int, float] = {}
        """The CPU time of each run, by seed."""
        self._working: set[str] = set()
        self._blocked_runs: Counter[str] = Counter()
        """The number of runs without any success, by workload."""
        self._skipped: set[str] = set()
        self._triggers: dict[str, TestSpec] = {}
        """The log templates that faults can wait for, each with the last run in which it recurred."""
        self._tried_patterns: set[str] = set()

    def learn(self, spec: TestSpec, observation: Observation, processor_s: float) -> str:
        """Take note of a finished run. Return a message for the user, or ""."""
        self._costs_s[spec.seed] = processor_s
        self._startups_s.append(observation.startup_s)
        if "log" in self._kinds and not (RESTARTING | SILENT).isdisjoint(spec.nemesis):
            self._triggers |= dict.fromkeys(filter(pattern_of, observation.recurring), spec)
        reason = self._why_skipped(spec, observation)
        if not reason or spec.workload in self._skipped:
            return ""
        self._skipped.add(spec.workload)
        return f"skipping the workload {spec.workload}, because {reason}"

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

    def hints(self, trigger: str = "") -> Hints:
        return Hints(
            trigger=trigger,
            startup_s=statistics.median(self._startups_s or [0.0]),
            skipped=frozenset(self._skipped),
        )

    def suggest(self, stream: Stream, known: HuntTotals) -> tuple[TestSpec | None, Hints]:
        """Choose a configuration that produced a rare behavior, and possibly a log line to wait for."""
        by_kind = known.behaviors.get(self._system, {})
        limit_s = _COST_MAX * statistics.median(self._costs_s.values() or [0.0])

        def cheap(specs: Iterable[TestSpec]) -> list[TestSpec]:
            return [spec for spec in specs if self._costs_s.get(spec.seed, 0.0) <= limit_s]

        weights = {
            kind: {
                text: weight
                for text, weight in _rarities(by_kind.get(kind, {})).items()
                if cheap(by_kind[kind][text].configurations)
            }
            for kind in self._kinds
        }
        kinds = [kind for kind in self._kinds if weights[kind]]
        if not kinds or known.runs < _WARM_UP_RUNS:
            return None, self.hints()
        lines = {
            text: weight
            for text, weight in weights.get("log", {}).items()
            if text in self._triggers
            and cheap([self._triggers[text]])
            and pattern_of(text) not in self._tried_patterns
        }
        if lines and stream.random() < _TRIGGERED:
            text = stream.weighted(lines)
            self._tried_patterns.add(pattern_of(text))
            return self._triggers[text], self.hints(f"log({pattern_of(text)})")
        kind = stream.choice(kinds)
        text = stream.weighted(weights[kind])
        return stream.choice(cheap(by_kind[kind][text].configurations)), self.hints()


class CoverageFeedback(Feedback):
    """The feedback for a simulated program, which is the branch coverage of its code."""

    def __init__(self, system: str) -> None:
        super().__init__(system, ())

    def suggest(self, stream: Stream, known: HuntTotals) -> tuple[TestSpec | None, Hints]:
        """Choose a disk call to crash at, or a configuration that reached rarely executed code."""
        code = known.code.get(self._system, CodeCoverage())
        calls = sorted(it for it in code.runs if it in EVENTS and Event(it).is_disk_call)
        if calls and stream.random() < _CRASH_LOOPS:
            return None, self.hints(f"{stream.choice(calls)}#1")
        weights = {seed: 1 / runs for seed, (runs, _) in sorted(code.rarest_points().items())}
        if not weights or known.runs < _COVERAGE_WARM_UP_RUNS:
            return None, self.hints()
        return code.configurations[stream.weighted(weights)], self.hints()


def _rarities(tallies: Mapping[str, Tally]) -> dict[str, float]:
    """Weight each behavior by its rarity.

    One event often logs dozens of new lines. The weight of their run grows only with the square
    root of their number, so that it does not crowd out all other runs.
    """
    rare = {text: tally for text, tally in sorted(tallies.items()) if tally.configurations}
    siblings = Counter((tally.configurations[0].seed, tally.runs) for tally in rare.values())
    return {
        text: siblings[tally.configurations[0].seed, tally.runs] ** -0.5 / tally.runs**2
        for text, tally in rare.items()
    }
