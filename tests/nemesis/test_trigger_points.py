"""Faults that wait for a trigger point, and are injected as soon as a node reaches it."""

import asyncio

import msgspec
import pytest

from splitbrain.checkers.bands import NO_TRIGGER
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.errors import UnknownName, Unsupported
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from splitbrain.runner.schedule import find_schedule, fit_schedule
from tests.runs import run_in_memory


async def hand_over(stand, fault=None, **parameters):
    """Transfer the leadership while a fault waits. Return both leaders and the start's value."""
    leader, other = await stand.leader(), await stand.other()
    waiting = fault and asyncio.create_task(stand.start(fault, **parameters))
    await asyncio.sleep(0.1)
    await stand.running.admin("transfer-leader", {"node": leader, "to": other})
    return leader, other, await waiting if waiting else None


def visit_count(stand, point):
    return stand.testbed.node("n1").visits.counts.get(point, 0)


async def test_fault_is_injected_before_the_next_message_arrives(stand):
    _, other, _ = await hand_over(stand)
    await asyncio.sleep(0.5)
    assert (await stand.leader(), visit_count(stand, "raft-transfer-received")) == (other, 1)

    leader, _, value = await hand_over(stand, "partition", at="raft-transfer-sent")
    assert (leader, value["parameters"]["node"]) == (other, other)
    assert all(leader in link for link in value["parameters"]["cut"])
    await asyncio.sleep(0.5)
    assert (
        visit_count(stand, "raft-transfer-sent"),
        visit_count(stand, "raft-transfer-received"),
    ) == (
        2,
        1,
    )


@pytest.mark.parametrize("fault", ["kill", "power", "pause"])
async def test_fault_targets_the_node_that_reaches_the_trigger_point(stand, fault):
    leader, other, value = await hand_over(
        stand, fault, at=["txn-deadlock", "raft-transfer-received"]
    )
    assert value["targets"] == [other] != [leader]
    assert value["parameters"]["at"] == "raft-transfer-received"
    assert value["proof"][0]["effective"]
    assert stand.testbed.node(other).state().status in ("killed", "paused")


async def test_clock_jump_is_injected_at_the_same_instant(stand):
    _, _, value = await hand_over(stand, "clock-jump", at="raft-transfer-asked", delta_ms=200)
    assert value["proof"][0]["effective"]
    assert value["parameters"]["struck_ns"] == stand.testbed.time_ns()


async def test_stop_waits_for_a_triggered_start_to_finish(stand):
    """The start takes half a second, because it measures the speed of the clock."""
    leader, other = await stand.leader(), await stand.other()
    start = asyncio.create_task(
        stand.start("clock-drift", "majority", at="raft-transfer-asked", rate=0.05)
    )
    await asyncio.sleep(0.1)
    await stand.running.admin("transfer-leader", {"node": leader, "to": other})
    await asyncio.sleep(0.1)
    assert not start.done()
    stopped = await stand.stop("clock-drift")
    assert stopped["targets"] == (await start)["targets"]
    assert len(stopped["targets"]) == 3  # of five


async def test_unreached_trigger_point_injects_nothing(stand):
    value = await stand.start("kill", at="raft-joint-entered", within_s=0.5)
    assert (value["targets"], value["parameters"]["struck_ns"]) == ([], None)
    assert value["proof"][0]["masked"] == NO_TRIGGER
    await stand.stop("kill")
    waiting = asyncio.create_task(stand.start("kill", at="raft-joint-entered"))
    await asyncio.sleep(0.1)
    await stand.stop("kill")
    assert (await waiting)["parameters"]["struck_ns"] is None
    assert all(node.state().status == "running" for node in stand.testbed.nodes.values())


def test_replay_injects_on_the_same_nodes_at_the_same_times():
    spec = TestSpec(
        workload="append",
        substrate="sim",
        seed=5,
        time_limit_s=6,
        nemesis=("partition", "power", "transfer"),
        nemesis_interval_s=1,
        options={"rotation": "waves", "trigger-points": 1, "required-faults": "none"},
    )
    first = run_in_memory(spec, catalogs.builtin())
    options = {"required-faults": "none"}
    replayed = msgspec.structs.replace(
        first.spec, nemesis=(), schedule=first.faults, options=options
    )
    second = run_in_memory(replayed, catalogs.builtin())

    def strikes(run):
        return sorted(
            (fault.parameters["struck_ns"], fault.parameters["node"], fault.parameters["at"])
            for fault in run.faults
            if fault.f.startswith("start-") and fault.parameters.get("struck_ns")
        )

    assert strikes(first) == strikes(second) != []


@pytest.mark.parametrize(
    ("changes", "error", "words"),
    [
        ({"substrate": "local"}, Unsupported, "Use --on sim"),
        ({"options": {"at": "raft-electd"}}, UnknownName, "raft-elected"),
    ],
)
def test_unavailable_trigger_point_is_rejected(changes, error, words):
    fault = ScheduledFault(time_ns=0, f="start-kill", parameters={"at": "raft-elected"})
    spec = TestSpec(workload="register", substrate="sim", schedule=(fault,))
    resolve(spec, catalogs.builtin())
    with pytest.raises(error, match=words):
        resolve(msgspec.structs.replace(spec, **changes), catalogs.builtin())


def test_replay_on_real_nodes_uses_the_recorded_trigger_time(tmp_path):
    recorded = tmp_path / "faults.jsonl"
    struck = {"at": "raft-elected", "node": "n2", "struck_ns": 7}
    lines = [
        ScheduledFault(time_ns=5, f="start-kill", targets=("n2",), parameters=struck, id="k"),
        ScheduledFault(
            time_ns=1, f="start-pause", parameters={**struck, "struck_ns": None}, id="p"
        ),
        ScheduledFault(time_ns=9, f="stop-pause", id="p"),
    ]
    recorded.write_bytes(b"\n".join(map(msgspec.json.encode, lines)))
    test = resolve(TestSpec(workload="register", substrate="local"), catalogs.builtin())
    schedule = find_schedule(str(recorded), test.system)
    kept, _ = fit_schedule(schedule, test, catalogs.builtin(), skip=False)
    assert kept == (ScheduledFault(time_ns=7, f="start-kill", targets=("n2",), id="k"),)
