"""Knobs usually have their defaults, sometimes vary with the seed, and can be set by options."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest
from sim_toys import DEFAULTS, MS, Bench, EchoShell, on_bench

from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random
from splitbrain.errors import RequestError, Unsupported
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.substrates.sim.knobs import KnobOptions, Knobs


def test_most_seeds_use_the_defaults_and_every_knob_varies() -> None:
    all_knobs = [Knobs.draw(Random(seed), {}) for seed in range(400)]
    for field in Knobs.__struct_fields__:
        values = Counter(getattr(knobs, field) for knobs in all_knobs)
        default = getattr(Knobs(), field)
        assert values.most_common(1)[0][0] == default
        assert len(values) > 1
        assert values[default] > 240


def test_setting_one_knob_does_not_change_the_others() -> None:
    for seed in range(50):
        drawn_knobs = Knobs.draw(Random(seed), {})
        set_knobs = Knobs.draw(Random(seed), {"sim-delay-ms": 7, "other": "x"})
        assert set_knobs.delay_ms == 7.0
        assert (set_knobs.jitter_ms, set_knobs.order) == (
            drawn_knobs.jitter_ms,
            drawn_knobs.order,
        )


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("sim-delay-ms", "soon"),
        ("sim-jitter-ms", -1),
        ("sim-fsync-ms", 1e9),
        ("sim-order", "x"),
    ],
)
def test_an_invalid_knob_value_is_rejected_by_name(name: str, value: object) -> None:
    assert name in KnobOptions.declarations()
    with pytest.raises(RequestError, match=name):
        Knobs.draw(Random(1), {name: value})


def test_links_and_clocks_can_be_permanently_imperfect() -> None:
    options = {
        **DEFAULTS,
        "sim-duplicates": 0.8,
        "sim-reordering": 0.8,
        "clocks-ahead": "n2=300",
    }

    async def body(bench: Bench) -> None:
        await bench.testbed.net.heal()
        await bench.send("n1", ["n2", "n3"], [str(number) for number in range(100)])
        await asyncio.sleep(1)
        counts = await bench.testbed.net.counts()
        kinds = [(count.duplicates, count.reordered) for count in counts.values()]
        assert len(set(kinds)) > 2  # each link has its own probabilities
        node = bench.testbed.node("n2")
        for _ in range(2):
            observed = await node.observe()
            assert observed.wall_ns - observed.base_wall_ns == 300 * MS
            await node.kill()
            await node.restart()
        assert (await bench.testbed.node("n1").observe()).wall_ns == observed.base_wall_ns

    on_bench(EchoShell, body, options=options)


def test_client_links_can_be_permanently_lossy() -> None:
    async def body(bench: Bench) -> None:
        await bench.testbed.net.heal()
        caller = bench.testbed.caller("c")
        calls = (caller.call("n1", "x", timeout_s=5) for _ in range(400))
        responses = await asyncio.gather(*calls, return_exceptions=True)
        assert 0 < sum(isinstance(response, TimeoutError) for response in responses) < 300

    on_bench(EchoShell, body, options={**DEFAULTS, "sim-client-loss": 0.5})


def test_permanent_imperfections_are_rejected_outside_the_simulator() -> None:
    spec = TestSpec(workload="register", options={"sim-duplicates": 0.1})
    with pytest.raises(Unsupported, match=r"sim-duplicates .* not supported on local"):
        resolve(spec, builtin())
    wrong_spec = TestSpec(
        workload="register", substrate="sim", options={"clocks-ahead": "n9=1"}
    )
    with pytest.raises(RequestError, match="n9=1"):
        resolve(wrong_spec, builtin())
