"""Selects and orders the runs of a drill, and estimates their duration. Nothing is run.

Seeds that failed in an earlier drill come first, followed by the remaining seeds of each scenario
in file order. A shard is a subset of the scenarios. Shards depend only on the file, so they never
overlap and together cover every scenario, even when they run on different machines. They are
balanced by expected duration.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby

import msgspec

from splitbrain.campaigns.drill.matrix import Drill, Scenario
from splitbrain.contracts.spec import TestSpec

_SIM_SPEED = 20.0
"""Simulated seconds per second, including checking. Measured: 25 to 50 at 100 operations/s."""
_SIM_EXTRA_S = 2.0
"""The fixed cost of a simulated run: startup, final phase, checking and report."""
_CLIENT_HZ = 30.0
"""Operations per second of one client without a rate limit, with some contention."""
_REAL_EXTRA_S = 10.0
"""The fixed cost of a run on real processes: node startup, final phase, checking and report."""


class Turn(msgspec.Struct, frozen=True):
    """One planned run.

    Attributes:
        scenario: the index of its scenario in the drill.
        repeated: whether its seed failed in an earlier drill.
    """

    scenario: int
    seed: int
    repeated: bool = False


class DrillPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The turns of a drill, or of one of its shards.

    Attributes:
        members: the indexes of this shard's scenarios, including those that are skipped because a
            dependency is not installed.
    """

    drill: Drill
    turns: tuple[Turn, ...]
    members: frozenset[int]
    shard: str = ""

    def groups(self) -> Iterator[tuple[int, tuple[Turn, ...]]]:
        """Group consecutive turns of the same scenario."""
        for scenario, turns in groupby(self.turns, key=lambda turn: turn.scenario):
            yield scenario, tuple(turns)

    def spec(self, turn: Turn) -> TestSpec:
        scenario = self.drill.scenarios[turn.scenario]
        return msgspec.structs.replace(scenario.spec, seed=turn.seed)

    def scenario(self, turn: Turn) -> Scenario:
        """The turn's scenario, with its seed in the spec."""
        scenario = self.drill.scenarios[turn.scenario]
        return msgspec.structs.replace(scenario, spec=self.spec(turn))

    @property
    def missing(self) -> tuple[Scenario, ...]:
        """Scenarios that are skipped because their system is not installed."""
        members = (self.drill.scenarios[index] for index in sorted(self.members))
        return tuple(scenario for scenario in members if scenario.missing)

    @property
    def seconds(self) -> float:
        """The expected wall-clock time if all turns run sequentially."""
        return self.wall_s(1)

    def wall_s(self, jobs: int) -> float:
        """Return the expected wall-clock time with ``jobs`` simulated runs in parallel."""
        return sum(
            estimate_s(spec) / (jobs if spec.is_simulated else 1)
            for spec in map(self.spec, self.turns)
        )


def make_plan(
    drill: Drill,
    *,
    shard: tuple[int, int] = (1, 1),
    failed_seeds: Mapping[str, Sequence[int]] | None = None,
) -> DrillPlan:
    """Plan a drill; ``failed_seeds`` are the seeds that failed before, by scenario."""
    number, count = shard
    members = shard_members(drill.scenarios, number, count)
    repeated_turns, new_turns = [], []
    for index in sorted(members):
        scenario = drill.scenarios[index]
        if scenario.missing:
            continue
        repeated_seeds = tuple(dict.fromkeys((failed_seeds or {}).get(scenario.name, ())))
        repeated_turns += [Turn(index, seed, True) for seed in repeated_seeds]
        new_turns += [
            Turn(index, seed) for seed in scenario.seeds if seed not in repeated_seeds
        ]
    return DrillPlan(
        drill=drill,
        turns=(*repeated_turns, *new_turns),
        members=members,
        shard=f"{number}/{count}" if count > 1 else "",
    )


def shard_members(scenarios: Sequence[Scenario], number: int, count: int) -> frozenset[int]:
    """Return the indexes of the scenarios in one shard.

    Scenarios are assigned longest first, each to the shard with the least total time so far.
    All scenarios whose nodes outlive a run go to the last shard, because shards run concurrently.
    """
    # Their time limits depend on the cluster, so they must not affect the other scenarios.
    exclusive = {
        index for index, each in enumerate(scenarios) if each.spec.traits.nodes_outlive_runs
    }
    seconds = {
        index: estimate_s(scenario.spec) * len(scenario.seeds)
        for index, scenario in enumerate(scenarios)
        if index not in exclusive
    }
    shard_seconds = [0.0] * count
    own_members = exclusive if number == count else set()
    for index in sorted(seconds, key=lambda index: (-seconds[index], index)):
        lightest_shard = min(range(count), key=lambda shard: (shard_seconds[shard], shard))
        shard_seconds[lightest_shard] += seconds[index]
        if lightest_shard == number - 1:
            own_members.add(index)
    return frozenset(own_members)


def estimate_s(spec: TestSpec) -> float:
    """Estimate the wall-clock time of a run, before the speed of the machine is known.

    >>> estimate_s(TestSpec(workload="register", time_limit_s=60))
    70.0
    >>> estimate_s(TestSpec(workload="register", substrate="sim", time_limit_s=60))
    5.0
    """
    if spec.is_simulated:
        rate_hz = spec.rate_hz or _CLIENT_HZ * spec.concurrency
        return _SIM_EXTRA_S + spec.time_limit_s / _SIM_SPEED * max(1.0, rate_hz / 100)
    return _REAL_EXTRA_S + spec.traits.delays.setup_s + spec.time_limit_s


class Pace:
    """Predicts the duration of runs from earlier ones.

    The next run of a scenario is expected to take as long as its longest run so far. For the first
    run, ``estimate_s`` is used, scaled up if runs on the same substrate have exceeded their
    estimates.
    """

    def __init__(self) -> None:
        self._longest_s: dict[int, float] = {}
        self._slowness: dict[str, float] = {}

    def learn(self, scenario: int, spec: TestSpec, seconds: float) -> None:
        """Record the duration of a run."""
        self._longest_s[scenario] = max(seconds, self._longest_s.get(scenario, 0.0))
        ratio = seconds / estimate_s(spec)
        self._slowness[spec.substrate] = max(ratio, self._slowness.get(spec.substrate, 1.0))

    def expected_s(self, scenario: int, spec: TestSpec) -> float:
        """The expected duration of the next run of a scenario."""
        if scenario in self._longest_s:
            return self._longest_s[scenario]
        return estimate_s(spec) * self._slowness.get(spec.substrate, 1.0)
