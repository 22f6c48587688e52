"""The runs in a plan and their order. Shards are disjoint and together cover all runs."""

from __future__ import annotations

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from splitbrain.campaigns.drill.plan import Pace, Turn, estimate_s, make_plan

SECONDS = st.lists(
    st.tuples(st.sampled_from(["sim", "local"]), st.floats(1, 600), st.integers(1, 20)),
    min_size=1,
    max_size=30,
)


def scenarios(make: Any, seconds: list[tuple[str, float, int]]) -> list[Any]:
    return [
        make.scenario(
            f"s{number}", substrate=on, time_limit_s=limit, seeds=tuple(range(1, seeds + 1))
        )
        for number, (on, limit, seeds) in enumerate(seconds)
    ]


class CheckShards:
    @given(SECONDS, st.integers(1, 8))
    def test_shards_are_disjoint_complete_and_balanced(
        self, make: Any, seconds: list[tuple[str, float, int]], count: int
    ) -> None:
        drill = make.drill(*scenarios(make, seconds))
        full_plan = make_plan(drill)
        shards = [make_plan(drill, shard=(number, count)) for number in range(1, count + 1)]
        turns = [turn for shard in shards for turn in shard.turns]
        assert sorted(turns, key=lambda turn: (turn.scenario, turn.seed)) == list(
            full_plan.turns
        )
        assert sum(len(shard.members) for shard in shards) == len(drill.scenarios)
        longest = max(
            estimate_s(scenario.spec) * len(scenario.seeds) for scenario in drill.scenarios
        )
        times = [shard.seconds for shard in shards]
        assert max(times) - min(times) <= longest + 1e-6, "shards are balanced"

    def test_failing_seeds_do_not_change_the_shards(self, make: Any) -> None:
        drill = make.drill(*(make.scenario(f"s{n}") for n in range(5)))
        failed_seeds = {"s0": (4, 5, 6), "s3": (9,)}
        for number in (1, 2):
            first_plan = make_plan(drill, shard=(number, 2))
            second_plan = make_plan(drill, shard=(number, 2), failed_seeds=failed_seeds)
            assert second_plan.members == first_plan.members
            assert {turn.scenario for turn in second_plan.turns} == set(first_plan.members)


def test_failing_seeds_run_first_and_only_once(make: Any) -> None:
    drill = make.drill(make.scenario("a", seeds=(1, 2, 3)), make.scenario("b", seeds=(1, 2)))
    plan = make_plan(drill, failed_seeds={"b": (2, 77), "a": (3,), "gone": (1,)})
    assert plan.turns == (
        Turn(0, 3, True),
        Turn(1, 2, True),
        Turn(1, 77, True),
        Turn(0, 1),
        Turn(0, 2),
        Turn(1, 1),
    )
    assert [place for place, _ in plan.groups()] == [0, 1, 0, 1]
    assert plan.spec(plan.turns[2]).seed == 77


def test_expected_duration_adapts_to_earlier_runs(make: Any) -> None:
    pace = Pace()
    local = make.scenario("a", substrate="local", time_limit_s=20).spec
    longer = make.scenario("b", substrate="local", time_limit_s=50).spec
    sim = make.scenario("c", time_limit_s=20).spec
    assert pace.expected_s(0, local) == 30
    pace.learn(0, local, 25.0)
    assert pace.expected_s(0, local) == 25, "the scenario's longest run so far"
    pace.learn(0, local, 60.0)
    pace.learn(0, local, 25.0)
    assert pace.expected_s(0, local) == 60
    assert pace.expected_s(1, longer) == 120, "twice the estimate, like the other scenario"
    assert pace.expected_s(2, sim) == estimate_s(sim), "other substrates are unaffected"
