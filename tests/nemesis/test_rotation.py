"""The random schedule keeps its guarantees for many seeds, and depends only on its seed."""

from __future__ import annotations

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.contracts.generator import PENDING
from splitbrain.env.random import Random
from splitbrain.harness.context import NEMESIS_ONLY, Context
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.rotation import random_schedule

from .conftest import MINITIKV, drawing, operations, toy_faults

SECOND = 1_000_000_000
INTERVAL = 5 * SECOND
NAMES = ("partition", "kill", "power", "pause", "clock", "network")


def schedule(seed: int, names: tuple[str, ...]) -> list[Op]:
    return operations(random_schedule(toy_faults(names), INTERVAL, 0, Random(seed)))


NAME_SETS = st.lists(st.sampled_from(NAMES), min_size=1, unique=True).map(tuple)
SEEDS = st.integers(0, 1 << 30)


@given(SEEDS, NAME_SETS)
@settings(max_examples=100, deadline=None)
def test_turns_keep_their_timing_and_ordering_guarantees(
    seed: int, names: tuple[str, ...]
) -> None:
    ops = schedule(seed, names)
    times = [op.time_ns for op in ops]
    assert times == sorted(times)
    assert all(op.process == NEMESIS for op in ops)
    open_: dict[str, Op] = {}
    ids: set[str] = set()
    order: list[str] = []
    last_end: int | None = None
    for op in ops:
        verb, fault = op.f.split("-", 1)
        id_ = op.value["id"]
        if verb == "stop":
            start = open_.pop(id_)
            assert start.value["fault"] == op.value["fault"] == fault
            duration_ns = op.time_ns - start.time_ns
            assert 0.5 * INTERVAL - 1 <= duration_ns <= INTERVAL
            last_end = op.time_ns
        else:
            assert id_ not in ids, "ids are unique"
            ids.add(id_)
            package = "clock" if fault == "clock-jump" else fault
            if len(order) < len(names):
                assert not open_, "faults do not overlap in the first round"
                if last_end is not None:
                    assert op.time_ns - last_end <= INTERVAL
            order.append(package)
            if not open_ and last_end is not None:
                assert 0.2 * INTERVAL - 1 <= op.time_ns - last_end <= 1.4 * INTERVAL
            if fault == "clock-jump":
                if not open_:
                    last_end = op.time_ns
            else:
                open_[id_] = op
        assert len(open_) <= 2
    assert 0.3 * INTERVAL - 1 <= times[0] <= INTERVAL
    for turn in range(len(order) // len(names)):
        turn_packages = order[turn * len(names) : (turn + 1) * len(names)]
        assert sorted(turn_packages) == sorted(names), "each fault occurs once per round"
    assert len(open_) <= 2, (
        "every fault has had one stop, except those still active at the horizon"
    )


def test_faults_sometimes_overlap() -> None:
    """After the first round, about three in ten lasting faults overlap with another."""
    overlapping = lasting = 0
    for seed in range(30):
        open_ = 0
        for op in schedule(seed, NAMES):
            if op.f.startswith("stop"):
                open_ -= 1
            elif op.f != "start-clock-jump":
                lasting += 1
                overlapping += open_ > 0
                open_ += 1
    assert 0.1 < overlapping / lasting < 0.35


@given(SEEDS)
@settings(max_examples=20, deadline=None)
def test_the_schedule_is_a_function_of_the_seed(seed: int) -> None:
    once = schedule(seed, NAMES)
    assert schedule(seed, NAMES) == once
    assert schedule(seed + 1, NAMES) != once


def test_schedule_does_not_consume_the_random_stream_of_clients() -> None:
    ctx = Context.start(10, Random(1).stream("generator")).restrict(NEMESIS_ONLY)
    before = ctx.random.getstate()
    generator: Any = random_schedule(toy_faults(NAMES), INTERVAL, 0, Random(3))
    for _ in range(50):
        answer = generator.op({}, ctx)
        generator = answer.next
    assert ctx.random.getstate() == before


def test_schedule_waits_for_a_busy_nemesis_and_keeps_late_operations_in_order() -> None:
    generator: Any = random_schedule(toy_faults(NAMES), INTERVAL, 0, Random(3))
    ctx = Context.start(10, Random(1).stream("g")).restrict(NEMESIS_ONLY)
    assert generator.op({}, ctx.with_busy(NEMESIS)) is PENDING
    late_ctx = ctx.at(100 * SECOND)
    start = generator.op({}, late_ctx)
    assert (start.op.time_ns, start.op.f.split("-")[0]) == (100 * SECOND, "start")
    stop = start.next.op({}, ctx.at(start.op.time_ns))
    assert stop.op.time_ns >= start.op.time_ns + INTERVAL // 2


def test_schedule_without_faults_is_empty() -> None:
    generator: Any = random_schedule({}, INTERVAL, 0, Random(3))
    ctx = Context.start(10, Random(1).stream("g"))
    assert generator.op({}, ctx) is None


def test_draws_of_a_seed_are_stable() -> None:
    """A stored spec has only fault names and a seed, so new faults must not change its draws."""
    network = drawing(MINITIKV.nemeses)["network"]
    drafts = [network.draw(Random(7).stream(number)) for number in range(5)]
    assert [(draft.fault, *draft.targets, *draft.parameters.items()) for draft in drafts] == [
        ("duplication", "one", ("duplicate", 0.408)),
        ("duplication", "leader", ("duplicate", 0.304)),
        ("reordering", "minority", ("reorder", 0.141)),
        ("duplication", "all", ("duplicate", 0.487)),
        ("reordering", "one", ("reorder", 0.106)),
    ]
