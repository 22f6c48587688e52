"""Faults that use admin actions are proven by the nodes, and disproven if the action is a no-op."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.cluster.mvcc.codec import decode_key, encode_key
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.contracts.workload import TxnOptions
from splitbrain.errors import Definite, Unsupported
from splitbrain.runner import catalog
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.faults import cluster_view, stores
from splitbrain.systems.minitikv.faults.base import AdminActionFault
from splitbrain.systems.minitikv.faults.regions import key_between
from tests.nemesis.conftest import MINITIKV, NODES, Inert, Stand, effects, nemesis_of, on

ACTION_FAULTS = {
    name: fault
    for name, fault in MINITIKV.nemeses.items()
    if issubclass(fault, AdminActionFault) and name not in stores.NEMESES
}
DRIVER_FAULTS = {name for name, fault in ACTION_FAULTS.items() if fault.needs_pd}


async def write(stand: Stand) -> None:
    """Write a few keys, so that there is a log to compact and a region to split."""
    session = await stand.running.txn("n1")  # type: ignore[attr-defined]
    for number in range(8):

        async def put(txn: Any, key: str = f"key-{number}") -> None:
            await txn.put(key, 1)

        await session.transact(put, TxnOptions(), Footprint())


# --- proven ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("vocabulary", ["kv", "txn"])
@pytest.mark.parametrize("fault", ["transfer", "shuffle-leaders"])
async def test_leadership_is_transferred(stand: Stand, fault: str, vocabulary: str) -> None:
    regions_before = await cluster_view.regions(stand.run)
    value = await stand.start(fault)
    assert effects(value) == [True]
    regions_after = await cluster_view.regions(stand.run)
    assert {n: r.leader for n, r in regions_after.items()} != {
        n: r.leader for n, r in regions_before.items()
    }


@on(vocabulary="txn")
async def test_region_without_keys_can_be_split(stand: Stand) -> None:
    """The placement driver first searches for the region's midpoint, which does not exist."""
    for number in range(6):
        assert effects(await stand.start("split", id=f"split-{number}")) == [True]


@on(vocabulary="txn", replicas=3)
async def test_regions_split_and_their_peers_move(stand: Stand) -> None:
    await write(stand)
    (undivided,) = (await cluster_view.regions(stand.run)).values()
    for number in range(3):
        assert effects(await stand.start("split", id=f"split-{number}")) == [True]
    parts = sorted(
        (await cluster_view.regions(stand.run)).values(), key=lambda region: region.start
    )
    assert len(parts) >= 4  # an abandoned attempt may take effect later
    assert [region.end for region in parts[:-1]] == [region.start for region in parts[1:]]
    assert (parts[0].start, parts[-1].end) == (undivided.start, undivided.end)
    for number in range(3):  # the placement driver may be busy with this region
        value = await stand.start("move-peer", id=f"move-{number}", region=parts[1].id)
        if effects(value) == [True]:
            break
    assert effects(value) == [True]
    moved = (await cluster_view.regions(stand.run))[parts[1].id]
    parameters = value["parameters"]
    assert parameters["to"] in moved.peers
    assert parameters["from"] not in moved.peers
    old_peers = {region.id: region.peers for region in parts}
    assert effects(await stand.start("shuffle-peers")) == [True]
    shuffled_regions = (await cluster_view.regions(stand.run)).values()
    assert any(set(old_peers[region.id]) != set(region.peers) for region in shuffled_regions)
    # Its neighbors may now be on other stores.
    value = await stand.start("merge", region=parts[1].id)
    assert effects(value) == [True]
    merged_regions = await cluster_view.regions(stand.run)
    successor = merged_regions[value["parameters"]["into"]]
    assert successor.start <= moved.start
    assert not successor.end or moved.end <= successor.end
    assert parts[1].id not in merged_regions


@on(vocabulary="txn", replicas=3)
async def test_regions_change_without_the_placement_driver(stand: Stand) -> None:
    await write(stand)
    for change in ("split", "split", "merge", "demote", "split"):
        value = await stand.start("unplanned-change", change=change, id=change)
        assert effects(value) == [True], value
        assert value["parameters"]["change"] == change
    await asyncio.sleep(20)
    regions = (await cluster_view.regions(stand.run)).values()
    assert len(regions) >= 3
    assert all(len(region.peers) == 3 for region in regions), "the learner is promoted again"


@on(vocabulary="txn", replicas=3)
async def test_merge_preempted_by_the_placement_driver_is_masked(stand: Stand) -> None:
    await write(stand)
    await stand.start("split")
    first, second = (await cluster_view.regions(stand.run)).values()
    leader = cluster_view.pd_leader(await cluster_view.members(stand.run))
    opposite_merge = {"node": leader, "region": second.id, "into": first.id}
    for _ in range(50):  # retry until the placement driver has registered the split
        if (await stand.running.admin("pd-merge-region", opposite_merge))["started"]:
            break
        await asyncio.sleep(0.1)
    value = await stand.start("merge", region=first.id, into=second.id)
    assert effects(value) == ["another merge"]
    assert "merged into a third region first" in value["proof"][0]["observed"]


@on(vocabulary="txn")
async def test_placement_driver_leader_can_be_transferred_and_targeted(stand: Stand) -> None:
    value = await stand.start("pd-transfer")
    assert effects(value) == [True]
    leader = cluster_view.pd_leader(await cluster_view.members(stand.run))
    assert leader == value["parameters"]["to"] != value["parameters"]["from"]
    value = await stand.start("partition", shape="isolate-pd-leader")
    assert {i for i, j in value["parameters"]["cut"] if leader not in (i, j)} == set()
    await stand.stop("partition")
    leader = cluster_view.pd_leader(await cluster_view.members(stand.run))
    value = await stand.start("kill", "pd-leader")
    assert (value["targets"], effects(value)) == ([leader], [True])
    await stand.stop("kill")


def test_evicted_store_leads_no_region_until_it_is_healed(sim) -> None:
    async def evicting(stand: Stand) -> list[int]:
        members = await cluster_view.members(stand.run)
        return members[cluster_view.pd_leader(members) or ""]["cluster"]["evicting"]  # type: ignore[no-any-return]

    async def body(stand: Stand) -> None:
        for heal in (False, True):
            value = await stand.start("evict-leader")
            assert effects(value) == [True]
            (node,) = value["targets"]
            assert await evicting(stand) == [NODES.index(node) + 1]
            if heal:
                await stand.heal()
            else:
                assert effects(await stand.stop("evict-leader")) == [True]
            assert await evicting(stand) == []

    sim(body, vocabulary="txn")


@on(vocabulary="txn")
async def test_rolling_restart_restarts_each_live_node(stand: Stand) -> None:
    await stand.start("kill", "n2")
    value = await stand.start("restart", "all")
    assert effects(value) == [True, "kill", True, True, True]
    await stand.stop("kill")
    states = {name: node.state() for name, node in stand.testbed.nodes.items()}
    assert {(state.status, state.incarnation) for state in states.values()} == {("running", 2)}


@on(vocabulary="txn")
async def test_compaction_is_proven_only_if_there_are_new_entries(stand: Stand) -> None:
    await write(stand)
    leader = await stand.leader()
    assert effects(await stand.start("compact", leader)) == [True]
    assert effects(await stand.start("compact", leader, id="again")) == [None]


@on(vocabulary="txn", nemesis=("gc",))
async def test_garbage_is_collected_by_every_store(stand: Stand) -> None:
    await write(stand)
    await write(stand)
    value = await stand.start("gc", "all")
    assert effects(value) == [True] * 5
    assert {proof["observed"].split(" up to ")[0][3:] for proof in value["proof"]} == {
        "removed 8 versions"
    }
    assert effects(await stand.start("gc", "all", id="again")) == [None] * 5


@on(vocabulary="txn", nemesis=("gc",))
async def test_garbage_collection_can_fail_a_running_transaction(stand: Stand) -> None:
    """When its snapshot is collected, the transaction fails instead of reading a later version."""
    await write(stand)
    session = await stand.running.txn("n1")  # type: ignore[attr-defined]
    values = []

    async def slow(txn: Any) -> None:
        values.append(await txn.get("key-1"))
        await write(stand)
        value = await stand.start("gc", "all", running=True)
        assert 0.01 <= value["parameters"]["life_s"] <= 1.0
        values.append(await txn.get("key-2"))

    with pytest.raises(Definite, match="collected"):
        await session.transact(slow, TxnOptions(), Footprint())
    assert values == [1]


@on(route="leader-cache")
async def test_client_link_fault_targets_nodes_that_clients_use(stand: Stand) -> None:
    await stand.load(1)
    await asyncio.sleep(1.0)
    leader = await stand.leader()
    for number in range(6):
        id_ = f"net-{number}"
        value = await stand.start("client-delay", "one", id=id_, delay_ms=20, clients=True)
        assert value["targets"] == [leader]
        await asyncio.sleep(0.5)
        assert effects(await stand.stop("client-delay", id=id_)) == [True]


# --- disproven ------------------------------------------------------------------------------------


@pytest.mark.deep_except("split", "change-members", "gc", "restart")
@pytest.mark.parametrize("fault", [*ACTION_FAULTS, "restart"])
@on(vocabulary="txn", nemesis=("gc",), replicas=3)
async def test_admin_action_without_effect_is_disproven(stand: Stand, fault: str) -> None:
    await write(stand)
    if fault == "merge":
        await stand.start("split")
    nodes = {n: Inert(node, ("stop",), {}) for n, node in stand.testbed.nodes.items()}
    testbed = Inert(stand.testbed, (), {"nodes": nodes, "node": nodes.__getitem__})
    run = msgspec.structs.replace(
        stand.run,
        running=Inert(stand.running, ("admin",), {}),  # type: ignore[arg-type]
        testbed=testbed,  # type: ignore[arg-type]
    )
    stand.nemesis = nemesis_of(run)
    targets = ("all",) if fault in ("compact", "gc", "restart") else ()
    proof = effects(await stand.start(fault, *targets))
    assert set(proof) - {None} == {False}


# --- rejected -------------------------------------------------------------------------------------


def rejected(workload: str = "register", nodes: int = 5, **changes: Any) -> str:
    spec = TestSpec(workload=workload, substrate="sim", nodes=NODES[:nodes], **changes)
    with pytest.raises(Unsupported) as caught:
        resolve(spec, catalog.builtin())
    text = str(caught.value)
    assert "\n" not in text
    return text


def test_raw_workload_has_a_placement_driver_only_on_request() -> None:
    for name in sorted(DRIVER_FAULTS):
        text = rejected(nemesis=(name,))
        assert f"fault {name!r} needs a placement driver" in text
        assert text.endswith("Add one with --option pd=beside")
        spec = TestSpec(
            workload="register",
            substrate="sim",
            nodes=NODES,
            nemesis=(name,),
            options={"pd": "beside", "replicas": 3},
        )
        resolve(spec, catalog.builtin())
    assert "'gc' needs a transactional workload" in rejected(
        nemesis=("gc",), options={"pd": "beside"}
    )
    for option in ({"targets": "leader,pd-leader"}, {"shapes": "isolate-pd-leader"}):
        assert "needs a placement driver" in rejected(nemesis=("kill",), options=option)
    schedule = (ScheduledFault(time_ns=1, f="start-kill", targets=("pd-leader",)),)
    assert "'pd-leader' needs a placement driver" in rejected(schedule=schedule)


def test_faults_are_rejected_with_too_few_nodes() -> None:
    assert "needs at least 4 nodes" in rejected("append", 3, nemesis=("move-peer",))
    assert "needs a store that has no peer" in rejected("append", nemesis=("move-peer",))
    assert "needs at least 3 nodes" in rejected("append", 2, nemesis=("pd-transfer",))
    spare = {"nemesis": ("move-peer",), "options": {"spares": 1, "replicas": 4}}
    assert "needs a store that has no peer" in rejected("append", **spare)


@pytest.mark.parametrize("more", [{"options": {"spares": 1}}, {"topology": "3dc"}], ids=str)
def test_peers_can_move_if_there_are_more_stores_than_replicas(more: dict[str, Any]) -> None:
    for name in ("move-peer", "remove-store"):
        spec = TestSpec(
            workload="append", substrate="sim", nodes=NODES, nemesis=(name,), **more
        )
        resolve(spec, catalog.builtin())


# --- keys -----------------------------------------------------------------------------------------


@given(st.binary(max_size=12), st.binary(max_size=12), st.floats(0, 1))
def test_key_between_lies_inside_the_range(first: bytes, second: bytes, share: float) -> None:
    low, high = sorted((first, second))
    start = encode_key(low) if low else b""
    end = encode_key(high) if high else b""
    key = key_between(start, end, share)
    if key is not None:
        assert start < key
        assert not end or key < end
        assert encode_key(decode_key(key)) == key
        if low.isascii():  # the key may begin with a part of this bound
            assert decode_key(key).isascii()
