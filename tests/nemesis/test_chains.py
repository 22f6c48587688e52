"""Chains of faults, and random faults on a system that withstands them only on a minority."""

import pytest

import splitbrain as sb
from splitbrain.contracts.fault import Fault, Limit
from splitbrain.errors import RequestError
from splitbrain.history.op import NEMESIS
from splitbrain.systems.minitikv.system import MinitikvSystem


def completed_faults(nemesis, **options):
    result = sb.run(
        "register",
        on="sim",
        nodes=5,
        seed=1,
        rate=5,
        time_limit=45,
        nemesis=nemesis,
        nemesis_interval=1,
        options=options,
        results_dir=None,
    )
    assert result.valid, str(result)
    return [
        op
        for op in result.history
        if op.process == NEMESIS and op.f.startswith(("start-", "stop-")) and op.type == "info"
        if "proof" in op.value and op.value["fault"] in nemesis.split(",")
    ]


def test_a_chain_strikes_the_recovering_nodes_without_overlap():
    ops = completed_faults("kill,power", rotation="chains")
    starts, stops = ops[0::2], ops[1::2]
    assert all(op.f.startswith("start-") for op in starts)
    links = list(zip(stops, starts[1:], strict=False))
    quick_repeats = [
        (stop.value["fault"], start.value["fault"])
        for stop, start in links
        if stop.value["targets"] == start.value["targets"]
        and start.time_ns - stop.time_ns < 0.3e9
    ]
    assert len(quick_repeats) > len(links) / 4
    assert ("kill", "power") in quick_repeats


def test_a_chain_cannot_wait_for_trigger_points():
    with pytest.raises(RequestError, match="cannot wait for trigger points"):
        completed_faults("kill", rotation="chains", **{"trigger-points": 1})


@pytest.mark.parametrize("rotation", ["turns", "storm", "chains"])
def test_random_kills_respect_a_limit_to_a_minority(rotation, monkeypatch):
    model = {**MinitikvSystem.faults.kinds, Fault.KILL: Limit(nodes="minority")}
    monkeypatch.setattr(MinitikvSystem.faults, "kinds", model)
    dead, most = {}, 0
    for op in completed_faults("kill", rotation=rotation):
        dead[op.value["id"]] = op.value["targets"] if op.f == "start-kill" else ()
        most = max(most, len({node for nodes in dead.values() for node in nodes}))
    assert most == 2
