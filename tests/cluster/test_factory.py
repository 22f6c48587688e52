"""A store and a member of the placement driver in one node, and how messages reach them."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from splitbrain.cluster.factory import build_node
from splitbrain.cluster.messages import RawGet
from splitbrain.cluster.messages.pd import GetMembers, Tso, TsoReply
from splitbrain.cluster.messages.pd_types import PdNotLeader
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.contracts.testbed import Program

from .store.world import World, put

MEMBER = PdConfig(node="n1", nodes=("n1",))


def control(world: World, node: str, verb: str) -> Any:
    return world.loop.run_until_complete(world.hosts[node].control(verb, {}))


@pytest.fixture
def world() -> World:
    """Two stores, the first with the only member of PD; each role has a seeded bug with a probe."""
    bugs = {"bugs": ("tso-batch-overlap",)}
    world = World(("n1", "n2"), pd=("n1",), pd_options=bugs, bugs=("local-leader-read",))
    world.start()
    put(world, b"k")
    return world


def test_each_gets_what_is_for_it(world: World) -> None:
    """Also messages within the node: both stores are registered at the member."""
    for _ in range(2):
        assert world.call("n1", Tso(2)).error is None
    assert world.call(world.leader(), RawGet(b"k")).value == b"v"
    stores = world.stores.values()
    assert world.run_ms(5000, lambda: all(s.status()["pd"]["registered"] for s in stores))
    status = control(world, "n1", "status")
    assert status["member"]["serves"]
    assert {"tso-batch-overlap", "local-leader-read"} <= status["probes"].keys()
    assert control(world, "n1", "regions") != control(world, "n1", "pd-regions")


def test_what_is_sent_to_the_own_node_comes_in_a_later_turn(world: World) -> None:
    transport, sent_before = world.stores["n1"].env.transport, world.sent
    transport.send("n1", object())  # it has an unknown type, and the sender does not fail
    with pytest.raises(Exception, match="object"):
        world.run_ms(1)
    assert world.sent == sent_before


def test_where_no_member_is_requests_to_it_are_refused(world: World) -> None:
    assert world.call("n2", Tso()) == TsoReply(error=PdNotLeader())
    with pytest.raises(ValueError, match="no member"):
        control(world, "n2", "pd-campaign")


def test_a_node_may_have_no_store() -> None:
    world = World(("n1",))
    program = Program(name="pd", build=partial(build_node, None, MEMBER))
    world.loop.run_until_complete(world.hosts["n1"].start(program))
    world.run_ms(5000)
    status = control(world, "n1", "status")
    assert (status["role"], status["leader"]) == ("pd", "n1")
    assert control(world, "n1", "regions") == {"regions": []}
    with pytest.raises(ValueError, match="no store"):
        control(world, "n1", "campaign")
    world.hosts["n1"]._pass_message("client-1", GetMembers())
    world.run_ms(5)
    assert world.replies["client-1"].leader == "n1"
    world.hosts["n1"]._pass_message("client-2", RawGet(b"k"))
    with pytest.raises(TypeError, match="n1 has no store for a RawGet"):
        world.run_ms(5)
