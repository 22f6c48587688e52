"""Lease reads are linearizable within the documented bound on clock drift, but not beyond it.

After sending a heartbeat that a majority acknowledges, a leader serves reads locally for the
duration ``lease``. The followers do not elect another leader for T - tick after receiving that
heartbeat. The leader's clock may therefore be slower than theirs by a factor of (T - tick) / lease
= 1.45. With a safety factor of 1.1, this allows a drift of 13.7% in each direction.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from splitbrain.cluster.config import StoreConfig
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import inside_model, resolve
from splitbrain.systems.minitikv.bugs import SCHEDULES

CATALOG = catalogs.builtin()
BOUND = StoreConfig(node="n1", nodes=("n1",)).lease_drift_bound

Trial = Callable[[TestSpec, str], Any]
"""The type of the ``trial`` fixture."""


def with_seeds(usual: int, deep: int) -> pytest.MarkDecorator:
    """Parametrize over seeds 1 to ``deep``. Seeds after the first ``usual`` are marked deep."""
    numbers = [
        pytest.param(seed, marks=[] if seed <= usual else [pytest.mark.deep])
        for seed in range(1, deep + 1)
    ]
    return pytest.mark.parametrize("seed", numbers)


def partitioned_leader(seed: int, *, slow: float, fast: float, lease: bool = True) -> TestSpec:
    """Return a spec that partitions a leader with a slow clock from followers with fast clocks."""
    rates = {("n1",): slow, ("n2", "n3"): fast}
    schedule = [
        msgspec.structs.replace(fault, parameters={"rate": rates[tuple(fault.targets)]})
        if fault.f == "start-clock-drift"
        else fault
        for fault in SCHEDULES["clock-beyond-lease"]
    ]
    return TestSpec(
        workload="register",
        substrate="sim",
        seed=seed,
        nodes=("n1", "n2", "n3"),
        concurrency=20,
        rate_hz=150.0,
        time_limit_s=18.0,
        schedule=tuple(schedule),
        options={
            "lease-reads": lease,
            "election-timeouts": "n1=1,n2=1.1,n3=3",
            "op-timeout": 0.5,
            "read-share": 0.6,
        },
    )


def test_the_drift_bound_includes_a_safety_margin_of_ten_percent() -> None:
    tick = 1 / 30
    factor = (1 + BOUND) / (1 - BOUND)
    assert factor * 1.1 == pytest.approx((1 - tick) / (2 / 3))


@with_seeds(1, 3)
def test_drift_at_the_bound_causes_no_stale_reads(seed: int, trial: Trial) -> None:
    run = trial(partitioned_leader(seed, slow=-BOUND, fast=BOUND), "")
    assert run.verdict == "valid", run.result.summary


@with_seeds(1, 3)
def test_drift_beyond_the_bound_causes_stale_reads(seed: int, trial: Trial) -> None:
    spec = partitioned_leader(seed, slow=-0.6, fast=0.2)
    assert resolve(spec, CATALOG).outside == {Fault.CLOCK_DRIFT}
    run = trial(spec, "")
    assert run.verdict == "invalid"
    assert run.kinds & {"stale-read", "lost-write", "write-applied-twice"}, run.kinds


@with_seeds(0, 2)
def test_drift_is_harmless_without_leases(seed: int, trial: Trial) -> None:
    run = trial(partitioned_leader(seed, slow=-0.6, fast=0.2, lease=False), "")
    assert run.verdict == "valid", run.result.summary


@pytest.mark.deep
@pytest.mark.parametrize("workload", ["register", "bank"])
@with_seeds(1, 3)
def test_lease_reads_are_linearizable_under_all_faults(
    workload: str, seed: int, trial: Trial
) -> None:
    """The faults include partitions, power losses, pauses, and the maximum allowed clock drift."""
    plain = TestSpec(
        workload=workload,
        substrate="sim",
        seed=seed,
        time_limit_s=30.0,
        nemesis_interval_s=2.0,
        options={"lease-reads": True, "drift": round(BOUND, 3) - 0.001},
    )
    spec = msgspec.structs.replace(plain, nemesis=inside_model(plain, CATALOG))
    run = trial(spec, "")
    assert run.verdict == "valid", run.result.summary


def test_drift_beyond_the_bound_is_reported_as_outside_the_fault_model() -> None:
    spec = TestSpec(workload="register", substrate="sim", nemesis=("clock",))
    for drift, outside in ((0.1, set()), (0.5, {Fault.CLOCK_DRIFT})):
        drifting_spec = msgspec.structs.replace(spec, options={"drift": drift})
        assert resolve(drifting_spec, CATALOG).outside == outside
