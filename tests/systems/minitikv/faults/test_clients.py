"""Transactions stay atomic, with correct outcomes, when their clients pause or disappear."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.cluster.client.txn_state import STEPS as ALL_STEPS
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.errors import Unsupported
from splitbrain.history.history import History
from splitbrain.runner import catalog
from splitbrain.runner.resolve import resolve
from tests.nemesis.conftest import (
    Inert,
    Stand,
    effects,
    nemesis_of,
    on,
    run_small_cluster,
)

CATALOG = catalog.builtin()
STEPS = [step for step in ALL_STEPS if "expel" not in step]
"""All steps except those of group commits."""

STEP_S = 1.2
"""The time allotted to the fault at each step."""


def faults_at_steps(fault: str) -> tuple[ScheduledFault, ...]:
    """Return a schedule with one fault per step, each affecting three transactions."""
    faults: list[ScheduledFault] = []
    for number, step in enumerate(STEPS):
        at_ns = int((1.0 + STEP_S * number) * 1e9)
        sizes = {"steps": [step], "count": 3, "ttls": 1.5}
        faults += (
            ScheduledFault(time_ns=at_ns, f=f"start-{fault}", id=step, parameters=sizes),
            ScheduledFault(time_ns=at_ns + 10**9, f=f"stop-{fault}", id=step),
        )
    return tuple(faults)


def at_every_step(fault: str, path: str, seed: int) -> History:
    """Run with a fault at each step, and assert that the timestamp replay finds the run valid."""
    history, result = run_small_cluster(
        schedule=faults_at_steps(fault),
        seed=seed,
        time_limit_s=1.5 + STEP_S * len(STEPS),
        options={
            "txn-mode": "both",
            "commit-path": path,
            "lock-ttl-ms": 300,
            "min-response-fraction": 0.5,
        },
    )
    assert result.verdict == "valid", result.summary
    stops = [
        op for op in history.nemesis_ops() if op.f == f"stop-{fault}" and "proof" in op.value
    ]
    effects_by_step = {op.value["id"]: effects(op.value) for op in stops}
    rare_steps = {"before-rollback"}  # a single-region transaction commits only its primary
    if path != "2pc":
        rare_steps |= {step for step in STEPS if "commit" in step}
    assert {step for step in STEPS if effects_by_step[step] != [True]} <= rare_steps, (
        effects_by_step
    )
    return history


@pytest.mark.deep
def test_pauses_longer_than_the_lock_ttl_are_safe() -> None:
    at_every_step("client-pause", "async", 1)


def test_dropped_transaction_has_an_unknown_outcome() -> None:
    history = at_every_step("client-drop", "2pc", 1)
    dropped = [op for op in history if (op.error or "").startswith("client-dropped")]
    assert dropped
    assert {op.type for op in dropped} == {"info"}


@pytest.mark.deep
@pytest.mark.parametrize("path", ["2pc", "parallel", "async", "1pc"])
@pytest.mark.parametrize("fault", ["client-pause", "client-drop"])
def test_client_faults_are_safe_for_more_seeds(fault: str, path: str) -> None:
    for seed in (2, 3):
        at_every_step(fault, path, seed)


def test_client_links_can_delay_lose_and_duplicate_messages() -> None:
    sizes: dict[str, dict[str, Any]] = {
        "client-delay": {"delay_ms": 50.0},
        "client-loss": {"loss": 0.2},
        "client-duplication": {"duplicate": 0.4},
    }
    schedule: list[ScheduledFault] = []
    for number, (fault, size) in enumerate(sizes.items()):
        at_ns = (2 + 4 * number) * 10**9
        parameters = {"clients": True, **size}
        schedule += (
            ScheduledFault(
                time_ns=at_ns,
                f=f"start-{fault}",
                id=fault,
                targets=("all",),
                parameters=parameters,
            ),
            ScheduledFault(time_ns=at_ns + 2 * 10**9, f=f"stop-{fault}", id=fault),
        )
    history, result = run_small_cluster(
        "cas-register", schedule=tuple(schedule), time_limit_s=16.0, rate_hz=60.0
    )
    assert result.verdict == "valid", result.summary
    stops = [
        op for op in history.nemesis_ops() if op.f.startswith("stop-") and "proof" in op.value
    ]
    assert [effects(op.value) for op in stops] == [[True]] * 3, [op.value for op in stops]


@on(vocabulary="txn")
async def test_client_fault_without_effect_is_disproven(stand: Stand) -> None:
    """Clients reach the steps, but the steps were never armed."""

    class InertClients(Inert):
        async def admin(self, action: str, arguments: Any) -> Any:
            return await stand.running.admin(
                "client-steps" if action == "client-arm" else action, arguments
            )

    running = InertClients(stand.running, (), {})
    run = msgspec.structs.replace(stand.run, running=running)
    stand.nemesis = nemesis_of(run)
    session: Any = await stand.running.txn("n1")  # type: ignore[attr-defined]
    for fault in ("client-pause", "client-drop"):
        await stand.start(fault, steps=["after-begin"])
        await session._client.begin()
        assert effects(await stand.stop(fault)) == [False]
        await stand.start(fault, steps=["before-lock"])
        assert effects(await stand.stop(fault)) == [None]


def test_client_faults_need_a_transactional_workload() -> None:
    spec = TestSpec(workload="register", substrate="sim", nemesis=("client-pause",))
    with pytest.raises(Unsupported, match="'client-pause' needs a transactional workload"):
        resolve(spec, CATALOG)
