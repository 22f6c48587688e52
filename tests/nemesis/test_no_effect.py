"""An injector that has no effect must be detected, both by its proof and by the verdict."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from splitbrain.checkers.verdict import Result
from splitbrain.nemesis.faults import pods
from splitbrain.substrates.sim import SimSubstrate

from .conftest import ALL_SHAPES, MINITIKV, NODES, Stand, effects, on, run_small_cluster

FAULTS: list[tuple[str, tuple[str, ...], dict[str, Any]]] = [
    *(("partition", (), {"shape": shape}) for shape in ALL_SHAPES),
    ("kill", ("leader", "n1"), {}),
    ("power", ("all",), {}),
    ("pause", ("minority",), {}),
    ("clock-jump", ("n1",), {"delta_ms": 11.4}),
    ("clock-jump", ("n1",), {"delta_ms": -3.0}),
    ("clock-jump", ("n1",), {"delta_ms": -288_000.0}),
    ("clock-strobe", ("n1",), {"delta_ms": 4.0, "period_ms": 8.0}),
    ("clock-strobe", ("n1",), {"delta_ms": 262_144.0, "period_ms": 1024.0}),
    ("clock-drift", ("n1",), {"rate": 0.05}),
    ("clock-drift", ("all",), {"rate": -0.1}),
    ("delay", ("n1",), {"delay_ms": 20.0, "jitter_ms": 0.0}),
    ("delay", ("all",), {"delay_ms": 300.0, "jitter_ms": 200.0}),
    ("loss", ("all",), {"loss": 0.05}),
    ("loss", ("leader",), {"loss": 0.3}),
    ("duplication", ("all",), {"duplicate": 0.1}),
    ("reordering", ("all",), {"reorder": 0.2}),
    ("corruption", ("all",), {"corrupt": 0.1}),
    ("rate", ("n1",), {"rate_kbps": 300.0}),
    ("disk-slow", ("all",), {"extra_ms": 100.0}),
    ("disk-error", ("all",), {}),
    ("disk-full", ("leader",), {}),
    ("bit-flip", ("n1",), {"alone": False}),
    ("truncate", ("minority",), {}),
    ("stale-block", ("n1",), {}),
]
PROVEN_AT_STOP = ("loss", "duplication", "reordering", "corruption", "disk-slow")
PROVEN_AT_STOP += ("disk-error", "disk-full")


@on(inert=True)
async def test_injector_without_effect_is_disproven(stand: Stand) -> None:
    await stand.load()
    for fault, targets, parameters in FAULTS:
        value = await stand.start(fault, *targets, **parameters)
        if fault in PROVEN_AT_STOP:
            await asyncio.sleep(3)
            value = await stand.stop(fault)
        assert set(effects(value)) == {False}, (fault, targets, parameters)
        await stand.heal()


INSTANT: list[tuple[str, dict[str, Any]]] = [
    ("partition", {"cut": [["n1", "n2"], ["n2", "n1"]], "proof": False}),
    ("delay", {"links": [["n1", "n3"]], "delay_ms": 400.0}),
    ("loss", {"links": [["n1", "n3"], ["n3", "n1"]], "loss": 0.9}),
    ("duplication", {"links": [["n1", "n3"], ["n3", "n1"]], "duplicate": 0.9}),
    ("reordering", {"links": [["n1", "n3"], ["n3", "n1"]], "reorder": 0.9}),
    ("corruption", {"links": [["n1", "n3"], ["n3", "n1"]], "corrupt": 0.9}),
    ("rate", {"links": [["n1", "n3"]], "rate_kbps": 20.0}),
]


@pytest.mark.parametrize("inert", [False, True])
@pytest.mark.parametrize(("fault", "parameters"), INSTANT)
async def test_instant_scheduled_fault_is_proven_by_message_counts(
    stand: Stand, fault, parameters, inert
) -> None:
    """The start and the stop take no time, but the fault is still proven or disproven."""
    while await stand.leader() != "n1":
        await stand.invoke(
            "start-admin",
            {
                "id": "t",
                "fault": "admin",
                "targets": ("leader",),
                "parameters": {"action": "transfer-leader", "to": "n1"},
            },
        )
        await asyncio.sleep(2)
    await stand.load()
    await asyncio.sleep(1)
    began_ns = stand.testbed.time_ns()
    assert effects(await stand.start(fault, **parameters)) == []
    assert stand.testbed.time_ns() - began_ns < 1_000_000, "only the leader lookup takes time"
    await asyncio.sleep(1)
    stopped_ns = stand.testbed.time_ns()
    proof = effects(await stand.stop(fault))
    assert stand.testbed.time_ns() == stopped_ns
    # A follower that receives nothing may have nothing to send, which is inconclusive.
    assert set(proof) - {None} == {not inert}


async def test_a_cut_that_no_message_met_is_not_proven(stand: Stand) -> None:
    await stand.start("partition", cut=[["n1", "n2"]], proof=False)
    assert effects(await stand.stop("partition")) == [None]


@pytest.mark.parametrize("inert", [False, True])
@on(topology="3dc", site_delay_ms=20)
async def test_latency_between_sites_does_not_count_as_a_delay(stand: Stand, inert) -> None:
    await stand.load()
    links = [["n1", "n2"], ["n2", "n1"]]
    assert effects(await stand.start("delay", links=links, delay_ms=30.0)) == []
    await asyncio.sleep(3)
    assert effects(await stand.stop("delay")) == [not inert]


def verdict(nemesis: str, **settings: Any) -> Result:
    """Return the result of one whole run."""
    sizes = {"nodes": NODES, "concurrency": 10, "rate_hz": 100.0, "time_limit_s": 15, "seed": 3}
    return run_small_cluster("register", nemesis=(nemesis,), **sizes, **settings)[1]


@pytest.mark.parametrize(
    "nemesis",
    [
        pytest.param(name, marks=[] if name in ("partition", "pause") else [pytest.mark.deep])
        for name, fault in MINITIKV.nemeses.items()
        if fault.kinds & SimSubstrate.supports and name not in pods.NEMESES
    ],
)
def test_run_whose_faults_have_no_effect_is_unknown(nemesis: str) -> None:
    result = verdict(nemesis, inert=True)
    assert (result.verdict, result.reason) == ("unknown", "no-effect"), result.summary
    assert f"the {nemesis} fault had no confirmed effect" in result.summary
    assert verdict(nemesis, inert=False).verdict == "valid", "the same run with a working fault"


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize("nemesis", ["partition", "kill", "power", "pause", "clock", "delay"])
def test_local_run_whose_faults_have_no_effect_is_unknown(
    nemesis: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
    result = verdict(nemesis, inert=True, substrate="local", directory=str(tmp_path / "run"))
    assert (result.verdict, result.reason) == ("unknown", "no-effect"), result.summary
