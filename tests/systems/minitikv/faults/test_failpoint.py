"""Nodes that exit at fail points recover, and lose no acknowledged write."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from splitbrain.cluster.failpoints import PD_POINTS, STORE_POINTS
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.errors import UnknownName
from tests.nemesis.conftest import (
    Inert,
    Stand,
    effects,
    nemesis_of,
    on,
    run_small_cluster,
)

STEP_S = 3.5
"""The time allotted to the fault at each step. A start waits for two election timeouts."""

RARE = tuple(point for point in STORE_POINTS if "snapshot-" in point or "conf-" in point)
"""Steps that stores reach only if peers move or lag."""
TXN_ONLY = ("prewrite-decided", "prewrite-applied", "commit-decided", "commit-applied")
"""Steps that only transactions reach."""
RAW = tuple(p for p in STORE_POINTS if p not in (*RARE, *TXN_ONLY) and "split" not in p)
TXN = (*TXN_ONLY, *(point for point in PD_POINTS if point != "pd-before-step"))


def faults_at_steps(points: tuple[str, ...]) -> tuple[ScheduledFault, ...]:
    """Return a schedule with one fault per step, on the leader or, for elections, all nodes."""
    faults: list[ScheduledFault] = []
    for number, point in enumerate(points):
        at_ns = int((1.0 + STEP_S * number) * 1e9)
        role = "pd-leader" if point in PD_POINTS else "leader"
        role = "all" if "became" in point else role
        sizes = {"point": point}
        faults += (
            ScheduledFault(
                time_ns=at_ns, f="start-failpoint", id=point, targets=(role,), parameters=sizes
            ),
            ScheduledFault(time_ns=at_ns + 25 * 10**8, f="stop-failpoint", id=point),
        )
    return tuple(faults)


def at_every_step(workload: str, points: tuple[str, ...], seed: int) -> None:
    history, result = run_small_cluster(
        workload,
        schedule=faults_at_steps(points),
        seed=seed,
        time_limit_s=1.0 + STEP_S * len(points),
        options={"min-response-fraction": 0.5, "unproven-share": 0.5},
    )
    assert result.verdict == "valid", result.summary
    completions = [op for op in history.nemesis_ops() if "proof" in (op.value or {})]
    effective_points = {op.value["id"] for op in completions if True in effects(op.value)}
    assert set(points) - effective_points <= {
        p for p in points if "became" in p or "window" in p
    }


def test_store_can_exit_at_every_step_of_a_raw_write() -> None:
    at_every_step("register", RAW, 1)


def test_store_steps_are_armed_only_on_stores() -> None:
    history, result = run_small_cluster(
        "register",
        nodes=("n1", "n2", "n3", "pd1", "pd2", "pd3"),
        nemesis=("failpoint",),
        nemesis_interval_s=2.0,
        rate_hz=10.0,
        time_limit_s=40.0,
        options={"pd": "apart"},
        seed=2,
    )
    starts = [op.value for op in history.nemesis_ops() if op.f == "start-failpoint"]
    assert {("one",), ("minority",)} <= {tuple(start["targets"]) for start in starts}
    assert [op.error for op in history.nemesis_ops() if op.error] == []
    assert result.verdict == "valid", result.summary


def test_node_without_the_step_proves_nothing_and_heals_cleanly() -> None:
    step = {"point": "pd-before-apply"}
    history, result = run_small_cluster(
        nodes=("n1", "n2", "n3", "n4"),
        schedule=(
            ScheduledFault(
                time_ns=2 * 10**9, f="start-failpoint", id="f", targets=("n4",), parameters=step
            ),
        ),
        rate_hz=10.0,
        time_limit_s=3.0,
    )
    assert [op.error for op in history.nemesis_ops() if op.error] == []
    (proof,) = [op for op in history if op.f == "stop-failpoint"][-1].value["proof"]
    assert "not a member of the placement driver" in proof["observed"]
    assert (result.verdict, result.reason) == ("unknown", "no-effect")


@pytest.mark.deep
def test_stores_and_pd_members_can_exit_at_every_step_of_a_transaction() -> None:
    at_every_step("append", TXN, 1)


@pytest.mark.deep
@pytest.mark.parametrize(("workload", "points"), [("register", RAW), ("bank", TXN)])
def test_fail_points_are_safe_for_more_seeds(workload: str, points: tuple[str, ...]) -> None:
    for seed in (2, 3):
        at_every_step(workload, points, seed)


@on(vocabulary="kv")
async def test_fail_point_without_effect_is_disproven_and_unknown_steps_are_rejected(
    stand: Stand,
) -> None:
    class InertFailPoints(Inert):
        async def admin(self, action: str, arguments: Any) -> Any:
            return await stand.running.admin(action.replace("-arm", "-list"), arguments)

    run = msgspec.structs.replace(stand.run, running=InertFailPoints(stand.running, (), {}))
    stand.nemesis = nemesis_of(run)
    leader = await stand.leader()
    await stand.start("failpoint", leader, point="before-append")
    assert effects(await stand.stop("failpoint")) == [False]
    with pytest.raises(UnknownName):
        await stand.start("failpoint", leader, id="other", point="before-lunch")


@on(vocabulary="kv")
async def test_healing_disarms_an_unreached_step(stand: Stand) -> None:
    leader = await stand.leader()
    value = await stand.start("failpoint", leader, point="before-split-apply")
    assert effects(value) == []
    armed = await stand.running.admin("failpoint-list", {"node": leader})
    assert armed["armed"] == {"before-split-apply": 1}
    await stand.heal()
    assert (await stand.running.admin("failpoint-list", {"node": leader}))["armed"] == {}
    await stand.start("failpoint", leader, id="again", point="before-answer")
    assert effects(await stand.stop("failpoint", id="again")) == [None]  # there are no writes


@on(vocabulary="kv")
async def test_step_on_a_paused_node_is_disarmed_when_it_resumes(stand: Stand) -> None:
    leader = await stand.leader()
    await stand.start("failpoint", leader, point="before-split-apply")
    await stand.start("pause", leader)
    await stand.stop("failpoint")
    await stand.stop("pause")
    assert (await stand.running.admin("failpoint-list", {"node": leader}))["armed"] == {}
