"""If another fault could explain an observation, the proof is masked and shows nothing."""

from __future__ import annotations

import asyncio

import pytest

from .conftest import Stand, effects, on


def with_and_without_effect(body):
    """The masks must be the same whether or not the second fault has an effect."""
    return pytest.mark.parametrize("inert_second", [False, True])(body)


class Silenced:
    """A context manager that disables fault injection on the stand's testbed."""

    def __init__(self, stand: Stand, names: tuple[str, ...]) -> None:
        self._testbed, self._names = stand.testbed, names
        self._originals: list[tuple[object, str, object]] = []

    def __enter__(self) -> None:
        async def nothing(*_: object, **__: object) -> None:
            pass

        injectors = [self._testbed.net, self._testbed.clock, *self._testbed.nodes.values()]
        for injector in injectors:
            for name in self._names:
                if hasattr(injector, name):
                    self._originals.append((injector, name, getattr(injector, name)))
                    setattr(injector, name, nothing)

    def __exit__(self, *_: object) -> None:
        for injector, name, _ in self._originals:
            delattr(injector, name)


INJECTIONS = ("cut", "shape", "kill", "power", "pause", "jump", "strobe", "drift")


def silenced(stand: Stand, inert: bool) -> Silenced:
    return Silenced(stand, INJECTIONS if inert else ())


@with_and_without_effect
async def test_kill_masks_a_pause_but_pause_does_not_mask_a_kill(
    stand: Stand, inert_second
) -> None:
    await stand.start("kill", "n1")
    with silenced(stand, inert_second):
        assert effects(await stand.start("pause", "n1", "n2"))[0] == "kill"
    assert effects(await stand.stop("pause"))[0] == "kill"
    assert effects(await stand.stop("kill")) == [True]
    await stand.start("pause", "n3")
    with silenced(stand, inert_second):
        # Killing a paused process has an observable effect.
        assert effects(await stand.start("kill", "n3", id="b")) == [not inert_second]


@with_and_without_effect
async def test_power_loss_masks_a_kill(stand: Stand, inert_second) -> None:
    await stand.start("power", "n1", "n2")
    with silenced(stand, inert_second):
        value = await stand.start("kill", "n2", "n3")
    assert effects(value) == ["power", not inert_second]
    await stand.stop("kill")
    processes = [(await stand.testbed.node(n).observe()).process for n in ("n1", "n2", "n3")]
    assert processes == ["absent", "absent", "running"], "the power fault still keeps n2 down"
    assert effects(await stand.stop("power")) == [True, True]


async def test_different_faults_with_the_same_id_stop_independently(stand: Stand) -> None:
    await stand.start("pause", "n1", id="x")
    await stand.start("kill", "n2", id="x")
    assert effects(await stand.stop("kill", id="x")) == [True]
    assert (await stand.testbed.node("n1").observe()).process == "stopped"
    assert effects(await stand.stop("pause", id="x")) == [True]


async def test_node_paused_twice_resumes_after_the_last_stop(stand: Stand) -> None:
    await stand.start("pause", "n1", id="a")
    assert effects(await stand.start("pause", "n1", "n2", id="b")) == ["pause", True]
    assert effects(await stand.stop("pause", id="a")) == ["pause"]
    assert (await stand.testbed.node("n1").observe()).process == "stopped"
    assert effects(await stand.stop("pause", id="b")) == [True, True]


@with_and_without_effect
async def test_partition_is_masked_on_dead_and_paused_nodes(stand: Stand, inert_second) -> None:
    await stand.start("kill", "n1")
    await stand.start("pause", "n2")
    with silenced(stand, inert_second):
        value = await stand.start("partition", "n1", "n2")
    assert set(effects(value)) == {"kill", "pause"}
    with silenced(stand, inert_second):
        value = await stand.start("partition", "n1", "n3", id="b")
    effects_by_link = {
        p["target"]: e for p, e in zip(value["proof"], effects(value), strict=True)
    }
    assert effects_by_link["n3->n4"] is (not inert_second)
    assert effects_by_link["n1->n4"] == "kill"
    assert effects_by_link["n2->n3"] == "pause"


@with_and_without_effect
async def test_partition_is_masked_on_links_that_are_already_cut(
    stand: Stand, inert_second
) -> None:
    await stand.start("partition", "n1", id="a")
    with silenced(stand, inert_second):
        value = await stand.start("partition", "n1", "n2", id="b")
    effects_by_link = {
        p["target"]: e for p, e in zip(value["proof"], effects(value), strict=True)
    }
    assert {effects_by_link["n1->n3"], effects_by_link["n4->n1"]} == {"partition"}
    assert {effects_by_link["n2->n3"], effects_by_link["n4->n2"]} == {not inert_second}
    value = await stand.stop("partition", id="b")
    effects_by_link = {
        p["target"]: e for p, e in zip(value["proof"], effects(value), strict=True)
    }
    assert (effects_by_link["n1->n3"], effects_by_link["n2->n3"]) == ("partition", True)
    assert set(effects(await stand.stop("partition", id="a"))) == {True}


@with_and_without_effect
async def test_partition_is_proven_on_slow_and_lossy_links(stand: Stand, inert_second) -> None:
    """The fault waits for late probes and resends lost ones."""
    await stand.start("delay", "all", delay_ms=300, jitter_ms=200)
    await stand.start("loss", "all", loss=0.3)
    with silenced(stand, inert_second):
        value = await stand.start("partition", shape="isolate-leader")
    results = effects(value)
    assert results.count(not inert_second) >= 6
    assert inert_second not in results
    assert set(results) <= {not inert_second, "delay", "loss"}


@pytest.mark.parametrize("fault", ["clock-jump", "clock-strobe", "clock-drift"])
@with_and_without_effect
async def test_clock_faults_are_masked_on_dead_and_paused_nodes(
    stand: Stand, inert_second, fault
) -> None:
    await stand.start("kill", "n1")
    await stand.start("pause", "n2")
    sizes = {"delta_ms": 50.0, "period_ms": 20.0, "rate": 0.1}
    with silenced(stand, inert_second):
        value = await stand.start(fault, "n1", "n2", "n3", **sizes)
    assert effects(value) == ["kill", "pause", not inert_second]


@with_and_without_effect
async def test_overlapping_clock_faults_mask_each_other(stand: Stand, inert_second) -> None:
    sizes = {"delta_ms": 50.0, "period_ms": 200.0, "rate": 0.1}
    await stand.start("clock-strobe", "n1", id="a", **sizes)
    await stand.start("clock-drift", "n1", id="b", **sizes)
    with silenced(stand, inert_second):
        assert effects(await stand.start("clock-jump", "n1", "n2", id="c", **sizes)) == [
            "clock-strobe",
            not inert_second,
        ]
        assert effects(await stand.start("clock-strobe", "n1", id="d", **sizes)) == [
            "clock-strobe"
        ]
        assert effects(await stand.start("clock-drift", "n1", id="e", **sizes)) == [
            "clock-drift"
        ]


@with_and_without_effect
async def test_drift_does_not_mask_a_strobe_or_a_jump(stand: Stand, inert_second) -> None:
    """The drift also changes the wall clock, by more than a small strobe does."""
    await stand.start("clock-drift", "n1", rate=0.1)
    with silenced(stand, inert_second):
        strobe = await stand.start("clock-strobe", "n1", delta_ms=4.0, period_ms=1024.0)
    assert effects(strobe) == [not inert_second]
    await stand.stop("clock-strobe")
    with silenced(stand, inert_second):
        jump = await stand.start("clock-jump", "n1", delta_ms=11.4)
    assert effects(jump) == [not inert_second]


async def test_stopping_one_clock_fault_keeps_the_other_active(stand: Stand) -> None:
    await stand.start("clock-drift", "n1", rate=0.1)
    await stand.start("clock-strobe", "n1", "n2", delta_ms=4.0, period_ms=64.0)
    assert effects(await stand.stop("clock-strobe")) == ["clock-drift", True]
    node = stand.testbed.node("n1")
    first = await node.observe()
    await asyncio.sleep(1)
    last = await node.observe()
    speed = (last.monotonic_ns - first.monotonic_ns) / (last.base_ns - first.base_ns)
    assert speed == pytest.approx(1.1, abs=1e-3)


async def test_clock_is_reset_when_its_paused_node_resumes(stand: Stand) -> None:
    await stand.start("clock-jump", "n1", delta_ms=5000, id="j")
    await stand.start("clock-drift", "n1", rate=0.1)
    await stand.start("pause", "n1")
    assert effects(await stand.stop("clock-drift")) == ["pause"]
    await stand.stop("pause")
    observation = await stand.testbed.node("n1").observe()
    assert observation.wall_ns == observation.base_wall_ns


PROBABILISTIC = [
    ("loss", {"loss": 0.1}),
    ("duplication", {"duplicate": 0.1}),
    ("reordering", {"reorder": 0.2}),
]


QUICK = {("loss", "kill"), ("duplication", "pause"), ("reordering", "partition")}


@pytest.mark.parametrize(
    ("fault", "size", "other"),
    [
        pytest.param(
            fault, size, other, marks=[] if (fault, other) in QUICK else [pytest.mark.deep]
        )
        for fault, size in PROBABILISTIC
        for other in ("kill", "power", "pause", "partition")
    ],
)
@with_and_without_effect
async def test_probabilistic_faults_are_proven_on_links_without_other_faults(
    stand: Stand, inert_second, fault, size, other
) -> None:
    """A killed or partitioned node receives no messages, which must not count as ``loss``."""
    await stand.load()
    other_node = await stand.other()
    with silenced(stand, inert_second):
        await stand.start(fault, "all", **size)
    await asyncio.sleep(1)
    await stand.start(other, other_node)
    await asyncio.sleep(2)
    await stand.stop(other)
    await asyncio.sleep(1)
    assert effects(await stand.stop(fault)) == [not inert_second]


@pytest.mark.parametrize(("fault", "size"), PROBABILISTIC)
@with_and_without_effect
async def test_probabilistic_faults_are_masked_on_links_that_another_fault_affected(
    stand: Stand, inert_second, fault, size
) -> None:
    await stand.load()
    name = await stand.other()
    await stand.start("kill", name)
    with silenced(stand, inert_second):
        await stand.start(fault, name, **size)
    await stand.stop("kill")
    await asyncio.sleep(3)
    assert effects(await stand.stop(fault)) == ["kill"], (
        "the node was dead for part of the fault"
    )


@with_and_without_effect
async def test_delay_is_masked_only_if_all_its_links_are_dead(
    stand: Stand, inert_second
) -> None:
    await stand.start("kill", "n1")
    with silenced(stand, inert_second):
        assert effects(await stand.start("delay", "n1", delay_ms=50, id="a")) == ["kill"]
        value = await stand.start("delay", "n1", "n2", delay_ms=50, id="b")
    assert effects(value) == [not inert_second], "n2's other links can still be measured"


@with_and_without_effect
async def test_delay_is_masked_by_an_earlier_delay(stand: Stand, inert_second) -> None:
    await stand.start("delay", "all", delay_ms=60, id="a")
    with silenced(stand, inert_second):
        value = await stand.start("delay", "n1", delay_ms=50, id="b")
    assert effects(value) == ["delay"]


@on(inert=True)
async def test_too_few_messages_do_not_disprove_loss(stand: Stand) -> None:
    """Without writes and in so short a time, the absence of lost messages shows nothing."""
    await stand.start("loss", "n1", loss=0.05)
    await asyncio.sleep(0.1)
    assert effects(await stand.stop("loss")) == [None]
