"""Tests of the steps from any cluster to any specification, using the placement driver's core."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.cluster.messages import pd_types
from splitbrain.cluster.messages.pd import PutStore
from splitbrain.cluster.messages.pd_types import StoreState as PdStoreState
from splitbrain.cluster.pd.state import Change
from splitbrain.systems.minitikv.reconcile.loop import state_after
from splitbrain.systems.minitikv.reconcile.plan import next_step, status
from splitbrain.systems.minitikv.reconcile.spec import spec_of
from splitbrain.systems.minitikv.reconcile.state import (
    ClusterState,
    DriverState,
    Spare,
    StoreState,
    Wish,
)
from tests.cluster.pd.farm import Farm, has_quorum

UNDOES = {"drain-store": "keep-store", "keep-store": "drain-store", "add-store": "remove-store"}
MEMBERSHIPS = {
    PdStoreState.UP: "up",
    PdStoreState.OFFLINE: "leaving",
    PdStoreState.TOMBSTONE: "gone",
}


class OperatedFarm:
    """A farm whose stores are started, drained and removed by steps. It checks every step."""

    def __init__(self, spec, stores, regions, seed):
        self.spec = spec
        self.farm = Farm(stores, regions, seed=seed, replicas=spec.replicas, store_down_s=60)
        self.processes = set(self.farm.alive)
        self.registered = set(self.processes)
        """Stores that have not been removed."""
        self.steps = []

    def state(self):
        farm, infos = self.farm, self.farm.regions.values()
        stores = tuple(
            StoreState(
                name=f"n{store_id}",
                membership=MEMBERSHIPS[farm.state.stores[store_id].state],
                ended=store_id not in self.processes,
                silent_s=farm.silent_s[store_id],
                regions=sum(info.peer_on(store_id) is not None for info in infos),
            )
            for store_id in sorted(self.registered)
        )
        store_id = max(farm.state.stores) + 1
        incomplete_regions = [
            info
            for info in infos
            if sum(peer.store_id in farm.alive for peer in info.peers) < self.spec.replicas
        ]
        return ClusterState(
            stores=stores,
            spares=(Spare(name=f"n{store_id}"),),
            incomplete=len(incomplete_regions),
            leaderless=sum(not has_quorum(info, farm.alive) for info in infos),
        )

    def step(self):
        """Take the next step, advance time by one second, and return the step."""
        step = next_step(self.spec, self.state())
        if step is not None:
            self.act(step.action, int(step.node.removeprefix("n")))
            assert step.reason
            self.steps.append((step.action, step.node))
        running = len(self.processes & self.registered)
        assert running <= self.spec.store_limit
        self.farm.run(1)
        for region in self.farm.regions.values():
            assert has_quorum(region, self.farm.alive), region
        assert not self.farm.refused
        return step

    def act(self, action, number):
        farm = self.farm
        if action == "add-store":
            farm.state.apply(Change(PutStore(pd_types.StoreMeta(number, f"n{number}"))))
            farm.silent_s[number] = 0.0
            self.registered.add(number)
        if action in ("add-store", "restart"):
            self.processes.add(number)
            farm.alive.add(number)
        elif action == "stop-store":
            self.processes.discard(number)
        elif action == "drain-store":
            farm.offline(number)
        elif action == "keep-store":
            farm.order("set-store", store=number, state="up")
        elif action == "remove-store":
            assert not any(info.peer_on(number) for info in farm.regions.values())
            self.registered.discard(number)
            self.processes.discard(number)
            farm.alive.discard(number)

    def kill(self, number, *, for_good):
        """Kill a store or, with ``for_good``, make its process hang forever."""
        self.farm.alive.discard(number)
        if not for_good:
            self.processes.discard(number)

    def settle(self):
        for _ in range(1500):
            if self.step() is None and status(self.spec, self.state()) == "as specified":
                return
        raise AssertionError(status(self.spec, self.state()))


@settings(max_examples=15)
@given(data=st.data())
def test_steps_are_safe_and_reach_the_specification(data):
    replicas = data.draw(st.sampled_from([1, 3, 3, 5]))
    count = st.integers(replicas, replicas + 4)
    stores, regions = data.draw(count), data.draw(st.integers(1, 30))
    wanted = data.draw(count)
    spec = spec_of({"stores": wanted, "replicas": replicas, "max_stores": max(stores, wanted)})
    cluster = OperatedFarm(spec, stores, regions, data.draw(st.integers(0, 99)))
    for _ in range(data.draw(st.integers(0, 20))):
        cluster.step()
    if replicas > 1 and not cluster.state().incomplete:
        number = data.draw(st.sampled_from(sorted(cluster.registered)))
        cluster.kill(number, for_good=data.draw(st.booleans()))
    cluster.settle()
    cluster.farm.settle()
    present = [store for store in cluster.state().stores if store.membership == "up"]
    assert len(present) == wanted
    assert cluster.farm.whole()
    for step, following in zip(cluster.steps, cluster.steps[1:], strict=False):
        assert following != (UNDOES.get(step[0]), step[1]), cluster.steps


def stores(*names, **fields):
    return tuple(StoreState(name=name, **fields) for name in names)


def test_new_store_goes_to_the_site_with_the_fewest_stores():
    spec = spec_of({"stores": 4, "sites": ["north", "south"]})
    present_stores = (*stores("n1", "n3", site="north"), *stores("n2", site="south"))
    spares = (Spare(name="n5", site="north"), Spare(name="n4", site="south"))
    step = next_step(spec, ClusterState(stores=present_stores, spares=spares))
    assert str(step) == "add store n4 at south: the cluster has 3 of 4 stores"
    present_stores += stores("n4", site="south") + stores("n5", site="north")
    assert next_step(spec, ClusterState(stores=present_stores)).node == "n5"


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"incomplete": 2}, "waiting for the replicas of 2 regions"),
        ({"reachable": False}, "waiting for the placement driver"),
        ({"full": True}, "keeping n4, because the other disks would be 93% full without it"),
    ],
)
def test_no_store_is_drained_while_that_could_lose_data(change, message):
    sizes = {"disk_used": 70, "disk_size": 100} if change.pop("full", False) else {}
    state = ClusterState(stores=stores("n1", "n2", "n3", "n4", **sizes), **change)
    spec = spec_of({"stores": 3})
    assert next_step(spec, state) is None
    assert status(spec, state) == message


def test_the_only_replica_is_never_given_up():
    present_stores = (*stores("n1", silent_s=900.0), *stores("n2", "n3"))
    single_store_spec = spec_of({"stores": 1, "replicas": 1})
    assert next_step(single_store_spec, ClusterState(stores=present_stores)) is None
    assert "only replica" in status(single_store_spec, ClusterState(stores=present_stores))
    without_majority = ClusterState(stores=present_stores, leaderless=1)
    assert next_step(spec_of({}), without_majority) is None


def test_member_that_cannot_start_does_not_block_other_steps():
    drivers = (DriverState(name="pd1", ended=True, silent_s=70.0),)
    state = ClusterState(stores=stores("n1", "n2", "n3"), drivers=drivers)
    assert (
        str(next_step(spec_of({}), state)) == "restart pd1: its process exited 1 min 10 s ago"
    )
    state = msgspec.structs.replace(state, spares=(Spare(name="n4"),))
    assert next_step(spec_of({"stores": 4}), state).node == "n4"


def test_all_nodes_are_restarted_after_a_long_total_outage():
    state = ClusterState(
        stores=stores("n1", "n2", "n3", ended=True, silent_s=900.0),
        drivers=(DriverState(name="pd1", ended=True, silent_s=900.0),),
        reachable=False,
    )
    restarted = []
    while (step := next_step(spec_of({}), state)) is not None:
        restarted.append((step.action, step.node))
        state = state_after(step, state)
    assert restarted == [("restart", name) for name in ("pd1", "n1", "n2", "n3")]


def test_rules_add_no_stores_beyond_max_stores():
    wish = Wish(stores=9, reason="n1 has 6,000 regions")
    spec = spec_of({"stores": 3, "max_stores": 4})
    spares = (Spare(name="n4"), Spare(name="n5"))
    present_stores = stores("n1", "n2", "n3")
    step = next_step(spec, ClusterState(stores=present_stores, spares=spares, wish=wish))
    assert str(step) == "add store n4: n1 has 6,000 regions"
    present_stores += stores("n4")
    assert (
        next_step(spec, ClusterState(stores=present_stores, spares=spares, wish=wish)) is None
    )
