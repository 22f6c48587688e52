"""Schedulers and checkers balance and repair many regions, and then stop moving them."""

from __future__ import annotations

from random import Random

import msgspec
import pytest

from splitbrain.cluster.messages.pd import ScatterRegion
from splitbrain.cluster.messages.pd_types import (
    DownPeer,
    PdRegionNotFound,
    PeerChangeKind,
    StepChangePeers,
    StepTransferLeader,
    StoreState,
)
from splitbrain.cluster.messages.region import Epoch, Peer, PeerRole
from splitbrain.cluster.pd.operators import (
    AddLearner,
    Kind,
    Operator,
    Promote,
    Remove,
    TransferLeader,
)
from splitbrain.cluster.pd.regions import RegionInfo
from splitbrain.cluster.pd.state import Evict

from .farm import MB, SECOND, Farm

NO_BALANCE = {"balance_leaders": False, "balance_regions": False}


def spread(counts):
    return max(counts) - min(counts)


@pytest.mark.parametrize(("stores", "joint"), [(3, True), (5, False), (8, True)])
def test_balancing_converges(stores, joint):
    farm = Farm(stores, 24, joint_changes=joint, loss=0.2)
    farm.settle()
    assert spread(farm.leaders_by_store()) <= 3
    assert spread(farm.peers_by_store()) <= 3
    assert farm.whole()
    assert not farm.refused
    # Each peer that had to move was moved once, and each leadership about once.
    assert farm.moves <= 24 * 3 * 4 + 24 * 3


def test_running_operators_are_taken_into_account():
    """Lost replies make moves slow, but no more moves are started than are needed."""
    farm = Farm(4, 12, loss=0.85, balance_leaders=False, region_operators=16)
    farm.settle()
    added = [
        change
        for _, _, step in farm.done_steps
        if isinstance(step, StepChangePeers) and len(step.changes) == 1
        for change in step.changes
        if change.kind is PeerChangeKind.ADD_LEARNER
    ]
    assert 0 < len(added) <= 9
    assert spread(farm.peers_by_store()) <= 3


def test_a_region_too_large_to_help_is_not_moved():
    """Moving a region that holds most of the data would only shift the load between stores."""
    farm = Farm(4, 1)
    farm.size = 500 * MB
    farm.run(200)
    assert farm.moves == 0


def test_short_outage_moves_nothing():
    farm = Farm(5, 10, **NO_BALANCE)
    farm.run(5)
    farm.alive.discard(3)
    farm.run(50)  # a store is only down after 60 s
    farm.alive.add(3)
    farm.run(100)
    assert farm.moves == 0


@pytest.mark.parametrize("joint", [True, False])
def test_the_peers_of_a_dead_store_are_replaced(joint):
    farm = Farm(5, 15, joint_changes=joint, loss=0.2, store_down_s=30.0)
    farm.settle()
    farm.alive.discard(1)
    farm.run(29)
    assert farm.peers_by_store()[0] > 0
    farm.settle()
    assert farm.peers_by_store()[0] == 0
    assert farm.whole()
    assert not farm.refused


def test_a_dead_peer_stays_if_no_store_can_replace_it():
    farm = Farm(3, 5, store_down_s=30.0, **NO_BALANCE)
    farm.run(5)
    farm.alive.discard(3)
    farm.run(200)
    assert farm.moves == 0
    farm.alive.add(3)
    farm.run(10)
    assert farm.whole()


def test_an_offline_store_is_emptied_and_becomes_a_tombstone():
    farm = Farm(5, 12, loss=0.1)
    farm.settle()
    farm.offline(2)
    farm.settle()
    assert farm.peers_by_store()[1] == 0
    assert farm.whole()
    assert farm.state.stores[2].state is StoreState.TOMBSTONE
    assert not farm.refused


@pytest.mark.parametrize("joint", [True, False])
def test_single_replica_regions_are_balanced_and_drained(joint):
    """With no other replica, the new peer must become the leader before the old one is removed."""
    farm = Farm(4, 12, replicas=1, joint_changes=joint, loss=0.2)
    farm.state.apply(Evict(2))
    farm.settle()
    assert farm.peers_by_store()[1] == 0, (
        "a single replica on an evicted store would have to lead"
    )
    assert spread([farm.peers_by_store()[0], *farm.peers_by_store()[2:]]) <= 3
    farm.offline(1)
    farm.settle()
    assert farm.peers_by_store()[0] == farm.peers_by_store()[1] == 0
    assert farm.state.stores[1].state is StoreState.TOMBSTONE
    assert farm.whole()
    assert not farm.refused


def test_new_pd_leader_does_not_rely_on_saved_region_leaders():
    """The replicated state is out of date, and shows store 1 leading most regions."""
    farm = Farm(3, 12, balance_regions=False)
    farm.run(100)
    for region_id, leader in farm.leaders.items():
        farm.leaders[region_id] = leader % 3 + 1
        farm.terms[region_id] += 1
    farm.run(20)
    moves = farm.moves
    assert moves > 0
    for _ in range(3):
        farm.replace_pd_leader()
        farm.run(20)
    assert farm.moves == moves


def test_a_joint_configuration_is_left_even_if_its_leader_is_demoted():
    farm = Farm(4, 2, **NO_BALANCE)
    farm.run(2)
    region = farm.regions[100]
    roles = (PeerRole.DEMOTING_VOTER, PeerRole.VOTER, PeerRole.VOTER, PeerRole.INCOMING_VOTER)
    peers = (*region.peers, Peer(farm.allocate_ids(1), 4))
    farm.regions[100] = msgspec.structs.replace(
        region,
        epoch=Epoch(4, 1),
        peers=tuple(
            msgspec.structs.replace(peer, role=role)
            for peer, role in zip(peers, roles, strict=True)
        ),
    )
    farm.run(20)
    assert farm.whole()
    assert farm.leaders[100] != 1
    assert not farm.refused


def test_new_pd_leader_waits_for_store_heartbeats():
    farm = Farm(5, 10, store_down_s=30.0, **NO_BALANCE)
    farm.run(100)
    for _ in range(4):
        farm.replace_pd_leader()
        farm.run(20)
    assert farm.moves == 0


@pytest.mark.parametrize("stores", [3, 6, 7])
def test_three_data_centers_hold_one_replica_each(stores):
    first_stores = (1, 4, 2) if stores > 3 else (1, 2, 3)  # stores 1 and 4 are both in dc0
    farm = Farm(
        stores, 10, dcs=3, location_labels=("dc",), start=first_stores, store_down_s=30.0
    )
    farm.settle()

    def locations():
        return {
            tuple(sorted((peer.store_id - 1) % 3 for peer in region.peers))
            for region in farm.regions.values()
        }

    assert locations() == {(0, 1, 2)}
    assert not farm.refused
    if stores > 3:
        farm.alive.discard(2)  # its data center has another store
        farm.settle()
        assert farm.peers_by_store()[1] == 0
        assert locations() == {(0, 1, 2)}


def test_evicted_store_gets_no_leaders_until_the_eviction_stops():
    farm = Farm(4, 12)
    farm.settle()
    farm.order("evict-leader", store=1)
    farm.run(30)
    assert farm.leaders_by_store()[0] == 0
    farm.replace_pd_leader()
    farm.run(100)
    assert farm.leaders_by_store()[0] == 0
    farm.order("evict-leader", store=1, stop=True)
    farm.settle()
    assert spread(farm.leaders_by_store()) <= 3


def test_scattered_regions_are_spread_regardless_of_others():
    farm = Farm(6, 24, **NO_BALANCE)
    farm.run(3)
    region_ids = tuple(range(100, 112))
    for _ in range(12):
        reply = farm.cluster.scatter(ScatterRegion(region_ids), farm.now_ns, farm.allocate_ids)
        assert reply.error is None
        farm.run(20)
    assert reply.started == 0
    store_ids = [
        peer.store_id for region_id in region_ids for peer in farm.regions[region_id].peers
    ]
    assert spread([store_ids.count(store_id) for store_id in range(1, 7)]) <= 1
    leaders = [farm.leaders[region_id] for region_id in region_ids]
    assert spread([leaders.count(store_id) for store_id in range(1, 7)]) <= 2
    assert not farm.refused
    reply = farm.cluster.scatter(ScatterRegion((1,)), farm.now_ns, farm.allocate_ids)
    assert reply.error == PdRegionNotFound(1)


def test_control_verbs():
    farm = Farm(4, 3, **NO_BALANCE)
    farm.run(3)

    assert farm.order("move-leader", region=101, to=2)
    assert not farm.order("move-leader", region=101, to=3)  # one at a time
    assert farm.order("move-peer", region=102, **{"from": 1}, to=4)
    split = {"region": 100, "keys": [b"00005".hex()], "version": 1}
    assert farm.order("split-region", **split)
    with pytest.raises(ValueError, match="move-peer"):
        farm.order("move-peer", region=102, **{"from": 4}, to=1)
    farm.run(20)
    assert farm.leaders[101] == 2
    assert {peer.store_id for peer in farm.regions[102].peers} == {2, 3, 4}
    assert farm.regions[100].start == b"00005"
    assert not farm.order("split-region", **split)  # the split has already happened
    assert len(farm.regions) == 4
    outcomes = farm.cluster.status(farm.now_ns)["ended"]
    assert outcomes == {
        "move-leader:success": 1,
        "move-peer:success": 1,
        "split-region:success": 1,
    }


def test_balancing_ignores_regions_that_wait_for_a_merge():
    """Running operators on those regions finish, but no new ones are started."""
    waited_s = 0
    for seed in range(8):
        farm = Farm(5, 24, seed=seed, loss=0.3)
        farm.run(5)
        cluster = farm.cluster
        started_operators = {110: set(), 111: set()}
        while not farm.order("merge-region", region=110, into=111):
            for _ in range(3):
                for region_id, operators in started_operators.items():
                    running = cluster.operators.get(region_id)
                    operators |= {running} - {None}
                farm.run(1)
                waited_s += 1
        assert max(map(len, started_operators.values())) <= 1, started_operators
    assert waited_s > 10


def test_merge_is_canceled_if_its_target_is_no_longer_adjacent():
    """The target splits while the source is moving to its stores, so the neighbor changes."""
    farm = Farm(4, 3, **NO_BALANCE)
    farm.run(3)
    operators = farm.cluster.operators
    assert farm.order("merge-region", region=100, into=101)
    farm.run(3)
    assert operators.get(100) is not None
    farm.split(farm.regions[101], farm.regions[101].start + b"5")
    farm.run(3)
    assert operators.get(100) is None
    assert operators.outcome_counts == {"merge-region:stale": 1}


def run_with_faults(seed):
    """Inject store failures, lost replies, splits and PD failovers, and then heal everything."""
    random = Random(seed)
    farm = Farm(6, 10, dcs=3, location_labels=("dc",), loss=0.3, seed=seed, store_down_s=20.0)
    for _ in range(25):
        farm.run(random.randrange(1, 25))
        kind = random.choice(["kill", "return", "return", "lead", "split"])
        if kind == "kill" and len(farm.alive) == 6:
            farm.alive.discard(random.randrange(1, 7))
        elif kind == "return":
            farm.alive = set(range(1, 7))
        elif kind == "lead":
            farm.replace_pd_leader()
        elif kind == "split" and len(farm.regions) < 20:
            region = farm.regions[random.choice(sorted(farm.regions))]
            key = region.start + random.choice([b"5", b"0", b"\1"])
            if not region.end or key < region.end:
                farm.split(region, key)
    farm.alive = set(range(1, 7))
    farm.loss = 0.0
    farm.settle()
    assert farm.whole()
    assert not farm.refused, "PD sent a step that TiKV would reject"


@pytest.mark.parametrize("seed", range(2))
def test_regions_recover_after_faults(seed):
    run_with_faults(seed)


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(2, 8))
def test_regions_recover_after_faults_for_many_seeds(seed):
    run_with_faults(seed)


def test_the_best_leader_is_up_to_date_alive_and_not_evicted():
    farm = Farm(4, 1, **NO_BALANCE)
    farm.run(2)
    region = farm.regions[100]
    first, second, third = region.peers
    view = farm.cluster.view(farm.now_ns, farm.allocate_ids)
    assert view.best_leader(RegionInfo(region, first)) == 2
    assert view.best_leader(RegionInfo(region, first, pending=(second,))) == 3
    assert view.best_leader(RegionInfo(region, first, down=(DownPeer(second),))) == 3
    assert view.best_leader(RegionInfo(region, first), [2, 3]) is None
    farm.state.apply(Evict(2))
    view = farm.cluster.view(farm.now_ns, farm.allocate_ids)
    assert view.best_leader(RegionInfo(region, first)) == 3
    assert view.best_leader(RegionInfo(region, third)) == 1


# -- operators in isolation
# -------------------------------------------------------------------------


@pytest.fixture
def farm():
    farm = Farm(5, 2, **NO_BALANCE)
    farm.run(2)
    return farm


def operator(farm, *goals, kind=Kind.REGION, region_id=100):
    return Operator("test", kind, region_id, farm.regions[region_id].epoch, goals)


def next_step(farm, region_id=100):
    """Return the next step for the region in its current state, without executing it."""
    region = farm.regions[region_id]
    leader = region.peer_on(farm.leaders[region_id])
    info = RegionInfo(region, leader, farm.terms[region_id])
    return farm.cluster.operators.next_step(info, farm.now_ns)


def add_operator(farm, *goals, **options):
    new_operator = operator(farm, *goals, **options)
    info = farm.cluster.regions.get(new_operator.region_id)
    return farm.cluster.operators.add(new_operator, info, farm.now_ns)


def test_a_region_has_one_operator_and_urgent_ones_replace_others(farm):
    assert add_operator(farm, TransferLeader(2), kind=Kind.REGION)
    assert not add_operator(farm, TransferLeader(3), kind=Kind.REGION)
    assert not add_operator(farm, TransferLeader(3), kind=Kind.LEADER)
    assert add_operator(farm, TransferLeader(3), kind=Kind.REPLICA)
    assert farm.cluster.operators.outcome_counts == {"test:replaced": 1}
    assert next_step(farm) == StepTransferLeader(farm.regions[100].peer_on(3))


def test_operator_for_another_epoch_is_rejected(farm):
    stale = msgspec.structs.replace(operator(farm, TransferLeader(2)), epoch=Epoch(9, 9))
    info = farm.cluster.regions.get(100)
    assert not farm.cluster.operators.add(stale, info, farm.now_ns)
    assert not farm.cluster.operators.add(stale, None, farm.now_ns)


def test_step_is_resent_only_after_the_resend_interval(farm):
    assert add_operator(farm, TransferLeader(2))
    assert next_step(farm) is not None
    assert next_step(farm) is None
    farm.now_ns += 3 * SECOND
    assert next_step(farm) is not None


def test_unrelated_membership_change_cancels_an_operator(farm):
    """``conf_version`` has grown by more than the operator's own changes explain."""
    new_peer = Peer(farm.allocate_ids(1), 4, PeerRole.LEARNER)
    assert add_operator(
        farm, AddLearner(new_peer), Promote(4), Remove(farm.regions[100].peers[2])
    )
    region = farm.regions[100]
    changed_region = msgspec.structs.replace(
        region, epoch=Epoch(2, 1), peers=(*region.peers, new_peer)
    )
    farm.regions[100] = changed_region
    assert isinstance(next_step(farm), StepChangePeers)
    farm.regions[100] = msgspec.structs.replace(changed_region, epoch=Epoch(4, 1))
    assert next_step(farm) is None
    assert farm.cluster.operators.outcome_counts == {"test:stale": 1}


def test_impossible_step_cancels_an_operator(farm):
    assert add_operator(farm, TransferLeader(2))
    region = farm.regions[100]
    farm.regions[100] = msgspec.structs.replace(
        region, peers=(region.peers[0], region.peers[2])
    )
    assert next_step(farm) is None
    assert farm.cluster.operators.outcome_counts == {"test:stale": 1}


def test_operator_is_canceled_when_its_target_store_is_down(farm):
    new_peer = Peer(farm.allocate_ids(1), 4, PeerRole.LEARNER)
    farm.alive.discard(4)
    farm.run(55)
    assert add_operator(farm, AddLearner(new_peer), Promote(4))
    farm.run(10)
    assert farm.cluster.operators.outcome_counts["test:stale"] == 1


def test_operators_time_out(farm):
    assert add_operator(farm, TransferLeader(2))
    farm.now_ns += 19 * SECOND  # three heartbeats at 6 s intervals are missed
    farm.cluster.operators.expire(farm.now_ns)
    assert farm.cluster.operators.outcome_counts == {"test:timeout": 1}
    assert add_operator(farm, TransferLeader(2))
    assert next_step(farm) is not None
    farm.now_ns += 13 * SECOND
    assert next_step(farm) is None
    assert farm.cluster.operators.outcome_counts == {"test:timeout": 2}


def test_the_number_of_operators_of_a_kind_is_limited():
    farm = Farm(5, 10, leader_operators=2, **NO_BALANCE)
    farm.run(2)
    were_added = [
        add_operator(farm, TransferLeader(2), kind=Kind.LEADER, region_id=100 + n)
        for n in range(4)
    ]
    assert were_added == [True, True, False, False]
    assert add_operator(farm, TransferLeader(2), kind=Kind.ADMIN, region_id=103)


def test_ranges_are_placed_on_stores_with_their_label_if_there_are_enough():
    """Keys from 0002 belong in dc1, which has 3 of 9 stores. The rule for 0006 matches no store."""
    farm = Farm(9, 8, dcs=3, location_labels=("dc",), loss=0.1)
    farm.settle()
    rules = [(b"0002", b"000350", "dc", "dc1"), (b"0006", b"0007", "dc", "nowhere")]
    assert farm.order(
        "place-ranges", rules=[(a.hex(), b.hex(), *rest) for a, b, *rest in rules]
    )
    farm.settle()
    dcs_by_range = {
        (region.start, region.end): {(peer.store_id - 1) % 3 for peer in region.peers}
        for region in farm.regions.values()
    }
    assert len(dcs_by_range) == 9, "one region was split"
    for (start, end), dcs in dcs_by_range.items():
        is_in_rule = start >= b"0002" and b"" != end <= b"000350"
        assert dcs == ({1} if is_in_rule else {0, 1, 2})
    assert farm.whole()
    assert not farm.refused
    assert farm.order("place-ranges", rules=[])
    farm.settle()
    assert all(len({(p.store_id - 1) % 3 for p in r.peers}) == 3 for r in farm.regions.values())
