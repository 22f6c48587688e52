"""A node with both a store and a PD member, and how messages are routed to them."""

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

from .store.cluster import StoreCluster, put

MEMBER = PdConfig(node="n1", nodes=("n1",))


def control(cluster: StoreCluster, node: str, verb: str) -> Any:
    return cluster.loop.run_until_complete(cluster.hosts[node].control(verb, {}))


@pytest.fixture
def cluster() -> StoreCluster:
    """Two stores, with the only PD member on the first. Both roles have a seeded bug."""
    bugs = {"bugs": ("tso-batch-overlap",)}
    cluster = StoreCluster(
        ("n1", "n2"), pd=("n1",), pd_options=bugs, bugs=("local-leader-read",)
    )
    cluster.start()
    put(cluster, b"k")
    return cluster


def test_messages_are_routed_to_the_store_or_the_pd_member(cluster: StoreCluster) -> None:
    """This includes messages within a node, so both stores register with the member."""
    for _ in range(2):
        assert cluster.call("n1", Tso(2)).error is None
    assert cluster.call(cluster.leader(), RawGet(b"k")).value == b"v"
    stores = cluster.stores.values()
    assert cluster.run_ms(5000, lambda: all(s.status()["pd"]["registered"] for s in stores))
    status = control(cluster, "n1", "status")
    assert status["member"]["serves"]
    assert {"tso-batch-overlap", "local-leader-read"} <= status["probes"].keys()
    assert control(cluster, "n1", "regions") != control(cluster, "n1", "pd-regions")


def test_message_to_the_same_node_is_delivered_in_a_later_turn(cluster: StoreCluster) -> None:
    transport, sent_before = cluster.stores["n1"].env.transport, cluster.sent
    transport.send("n1", object())  # an invalid message does not fail the sender
    with pytest.raises(Exception, match="object"):
        cluster.run_ms(1)
    assert cluster.sent == sent_before


def test_node_without_a_pd_member_rejects_pd_requests(cluster: StoreCluster) -> None:
    assert cluster.call("n2", Tso()) == TsoReply(error=PdNotLeader())
    with pytest.raises(ValueError, match="not a member of the placement driver"):
        control(cluster, "n2", "pd-campaign")


def test_node_can_run_without_a_store() -> None:
    cluster = StoreCluster(("n1",))
    program = Program(name="pd", build=partial(build_node, None, MEMBER))
    cluster.loop.run_until_complete(cluster.hosts["n1"].start(program))
    cluster.run_ms(5000)
    status = control(cluster, "n1", "status")
    assert (status["role"], status["leader"]) == ("pd", "n1")
    assert control(cluster, "n1", "regions") == {"regions": []}
    with pytest.raises(ValueError, match="does not run a store"):
        control(cluster, "n1", "campaign")
    cluster.hosts["n1"]._pass_message("client-1", GetMembers())
    cluster.run_ms(5)
    assert cluster.replies["client-1"].leader == "n1"
    cluster.hosts["n1"]._pass_message("client-2", RawGet(b"k"))
    with pytest.raises(TypeError, match="n1 cannot handle a RawGet message"):
        cluster.run_ms(5)
