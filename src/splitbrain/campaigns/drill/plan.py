"""Which runs a drill makes, in which order, and how long they may take; nothing is run here.

Seeds that failed in an earlier drill come first, then every scenario in the file's order with its
remaining seeds.  A shard is a subset of the scenarios.  Shards depend only on the file, so on every
machine they are disjoint and together complete.  Expected times are balanced among them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby

import msgspec

from splitbrain.campaigns.drill.matrix import Drill, Scenario
from splitbrain.contracts.spec import TestSpec

_SIM_SPEED = 20.0
"""Simulated seconds per second, including judging; measured 25 to 50 at 100 operations a second."""
_SIM_EXTRA_S = 2.0
"""Start, final phase, judging and report of a simulated run."""
_CLIENT_HZ = 30.0
"""Operations per second of one client without a rate limit, with some contention."""
_REAL_EXTRA_S = 10.0
"""Start of the nodes, final phase, judging and report of a run on real processes."""


class Turn(msgspec.Struct, frozen=True):
    """One planned run.

    Attributes:
        scenario: index of its scenario in the drill.
        repeated: its seed failed in an earlier drill.
    """

    scenario: int
    seed: int
    repeated: bool = False


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The turns of a drill, or of one shard of it.

    Attributes:
        members: indices of the scenarios of this shard, including those that are skipped because this
            machine lacks something.
    """

    drill: Drill
    turns: tuple[Turn, ...]
    members: frozenset[int]
    shard: str = ""

    def groups(self) -> Iterator[tuple[int, tuple[Turn, ...]]]:
        """Successive turns of the same scenario, grouped."""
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
        """Expected wall time of all turns, one after the other."""
        return self.wall_s(1)

    def wall_s(self, jobs: int) -> float:
        """Expected wall time if that many simulated runs are made in parallel."""
        return sum(
            estimate_s(spec) / (jobs if spec.substrate == "sim" else 1)
            for spec in map(self.spec, self.turns)
        )


def make_plan(
    drill: Drill,
    *,
    shard: tuple[int, int] = (1, 1),
    failed_seeds: Mapping[str, Sequence[int]] | None = None,
) -> Plan:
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
    return Plan(
        drill=drill,
        turns=(*repeated_turns, *new_turns),
        members=members,
        shard=f"{number}/{count}" if count > 1 else "",
    )


def shard_members(scenarios: Sequence[Scenario], number: int, count: int) -> frozenset[int]:
    """Indices of one shard's scenarios: each, the longest first, goes to the shard with least time."""
    seconds = [estimate_s(scenario.spec) * len(scenario.seeds) for scenario in scenarios]
    shard_seconds = [0.0] * count
    own_members = set()
    for index in sorted(range(len(scenarios)), key=lambda index: (-seconds[index], index)):
        lightest_shard = min(range(count), key=lambda shard: (shard_seconds[shard], shard))
        shard_seconds[lightest_shard] += seconds[index]
        if lightest_shard == number - 1:
            own_members.add(index)
    return frozenset(own_members)


def estimate_s(spec: TestSpec) -> float:
    """Expected wall time of a run, before the speed of the machine is known.

    >>> estimate_s(TestSpec(workload="register", time_limit_s=60))
    70.0
    >>> estimate_s(TestSpec(workload="register", substrate="sim", time_limit_s=60))
    5.0
    """
    if spec.substrate == "sim":
        rate_hz = spec.rate_hz or _CLIENT_HZ * spec.concurrency
        return _SIM_EXTRA_S + spec.time_limit_s / _SIM_SPEED * max(1.0, rate_hz / 100)
    return _REAL_EXTRA_S + spec.time_limit_s


class Pace:
    """Predicts the duration of runs from earlier ones.

    The next run of a scenario is expected to take as long as its longest so far.  Its first run is
    expected to take the estimate, or more if runs on the same substrate have exceeded theirs.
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
