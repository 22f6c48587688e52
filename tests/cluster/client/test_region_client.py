"""Sending to regions: the next peer, the cached region and the backoff after each refusal."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.client.backoff import RetriesExhausted
from splitbrain.cluster.client.balancer import Trip
from splitbrain.cluster.client.region_client import Delivery
from splitbrain.cluster.messages.pd import GetRegion
from splitbrain.cluster.messages.region import Epoch, Peer, Region
from splitbrain.cluster.messages.txn import Commit, CommitReply, Get, GetReply
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.errors import Definite

from .scripted import LEFT, PEERS, Scripted, client, in_order

OK = GetReply(b"v")
GET = Get(b"a", 5)
COMMIT = Commit((b"a",), 5, 6)


def refusal(error: Any) -> GetReply:
    return GetReply(region_error=error)


def ask(
    network: Scripted, request: Any = GET, delivery: Delivery | None = None, **options: Any
) -> Any:
    async def main() -> Any:
        send_options = {"read_from": options.pop("read_from")} if "read_from" in options else {}
        regions = client(network, **options).regions
        return await regions.ask(
            b"a", request, regions.new_budget(), delivery=delivery, **send_options
        )

    return network.run(main())


NEWER = Region(1, b"", encode_key(b"b"), Epoch(1, 3), PEERS)
CASES = {
    "told leader": (m.NotLeader("n3"), ["n1", "n3"], False, False),
    "no leader told": (m.NotLeader(), ["n1", "n2"], True, False),
    "it names itself": (m.NotLeader("n1"), ["n1", "n2"], True, False),
    "newer region": (m.EpochNotMatch(regions=(NEWER,)), ["n1", "n1"], False, False),
    "no region told": (m.EpochNotMatch(), ["n1", "n1"], True, True),
    "we know a newer one": (
        m.EpochNotMatch(regions=(Region(1, b"", b"", Epoch(1, 1), PEERS),)),
        ["n1", "n1"],
        True,
        False,
    ),
    "not here": (m.RegionNotFound(1), ["n1", "n1"], True, True),
    "not its key": (m.KeyNotInRegion(), ["n1", "n1"], True, True),
    "not its peer": (m.PeerNotMatch(), ["n1", "n1"], True, True),
    "not its store": (m.StoreNotMatch(), ["n1", "n1"], True, True),
    "term over": (m.StaleCommand(), ["n1", "n1"], False, False),
    "busy": (m.ServerIsBusy(), ["n1", "n1"], True, False),
    "no max ts": (m.MaxTimestampNotSynced(), ["n1", "n1"], True, False),
    "no snapshot": (m.RegionNotInitialized(), ["n1", "n1"], True, False),
    "no index": (m.ReadIndexNotReady(), ["n1", "n1"], True, False),
    "merging": (m.ProposalInMergingMode(), ["n1", "n1"], True, False),
    "no data": (m.DataIsNotReady(), ["n1", "n1"], False, False),
    "fate unknown": (m.UndeterminedResult(), ["n1", "n1"], True, False),
    "a word not known": (m.OtherError("?"), ["n1", "n1"], True, False),
    "refused": (ConnectionError(), ["n1", "n2"], False, False),
    "lost": (EOFError(), ["n1", "n2"], False, False),
    "silent": (TimeoutError(), ["n1", "n2"], False, False),
}


@pytest.mark.parametrize("case", CASES)
def test_reactions(case: str) -> None:
    error, nodes, waits, looks_up = CASES[case]
    answer = error if isinstance(error, Exception) else refusal(error)
    network = Scripted(in_order(answer, OK))
    assert ask(network) is OK
    assert network.nodes == nodes
    assert bool(network.sleeps) is waits
    look_ups = [
        request for _, _, request in network.pd_requests if isinstance(request, GetRegion)
    ]
    assert len(look_ups) == 1 + looks_up


def test_every_region_error_has_a_reaction() -> None:
    tested = {type(case[0]) for case in CASES.values()} | {m.EntryTooLarge, m.MismatchMode}
    assert tested >= set(m.RegionError.__args__)


def test_what_a_newer_region_tells_is_believed() -> None:
    network = Scripted(in_order(refusal(m.EpochNotMatch(regions=(NEWER,))), OK))
    ask(network)
    context = network.sent[1][1].context
    assert (context.region_id, context.version, context.store_id, context.peer_id) == (
        1,
        3,
        1,
        11,
    )


@pytest.mark.parametrize("error", [m.EntryTooLarge(), m.MismatchMode("raw")])
def test_what_no_retry_helps_is_told_at_once(error: Any) -> None:
    network = Scripted(in_order(CommitReply(region_error=error)))
    with pytest.raises(Definite):
        ask(network, COMMIT)
    assert len(network.sent) == 1


@pytest.mark.parametrize(
    ("answer", "code"),
    [
        (TimeoutError(), "timeout"),
        (EOFError(), "connection-lost"),
        (CommitReply(region_error=m.UndeterminedResult()), "undetermined-result"),
        (CommitReply(region_error=m.OtherError()), "other-error"),
        (ConnectionError(), ""),
        (CommitReply(region_error=m.NotLeader()), ""),
        (CommitReply(region_error=m.StaleCommand()), ""),
        (CommitReply(region_error=m.RegionNotFound()), ""),
        (CommitReply(region_error=m.ServerIsBusy()), ""),
    ],
)
def test_doubt(answer: Any, code: str) -> None:
    delivery = Delivery()
    with pytest.raises(RetriesExhausted):
        ask(Scripted(in_order(answer)), COMMIT, delivery)
    assert delivery.undetermined_code == code
    assert delivery.sent is not isinstance(answer, ConnectionError)
    ask(Scripted(in_order(answer, CommitReply(6))), COMMIT, delivery := Delivery())
    assert (delivery.undetermined_code, delivery.ever_undetermined) == ("", bool(code))


def test_another_tikv_is_not_trusted_when_it_says_stale_command() -> None:
    delivery = Delivery()
    stale = CommitReply(region_error=m.StaleCommand())
    network = Scripted(in_order(stale, CommitReply(region_error=m.ServerIsBusy())))
    with pytest.raises(RetriesExhausted):
        ask(network, COMMIT, delivery, trust_refusals=False)
    assert delivery.undetermined_code == "stale-command"


def test_a_request_sent_again_after_doubt_says_so() -> None:
    network = Scripted(in_order(TimeoutError(), CommitReply(6)))
    ask(network, COMMIT)
    assert [request.context.is_retry for _, request in network.sent] == [False, True]


@pytest.mark.parametrize(
    ("read_from", "labels", "allowed_nodes"),
    [
        ("leader", (), {"n1"}),
        ("follower", (), {"n2", "n3"}),
        ("closest", (("dc", "n3"),), {"n3"}),
    ],
)
def test_reads_go_where_they_are_wanted(
    read_from: str, labels: Any, allowed_nodes: set[str]
) -> None:
    network = Scripted(in_order(OK))
    ask(network, read_from=read_from, labels=labels)
    assert set(network.nodes) <= allowed_nodes


def test_a_follower_that_is_behind_sends_the_reader_to_the_leader() -> None:
    network = Scripted(in_order(refusal(m.DataIsNotReady()), OK))
    ask(network, read_from="stale")
    assert network.nodes[1] == "n1"
    assert network.sleeps == []


def test_a_follower_that_does_not_serve_reads_sends_the_reader_to_the_leader() -> None:
    def script(node: str, request: Any) -> Any:
        return OK if node == "n1" else refusal(m.NotLeader("n1"))

    network = Scripted(script)
    ask(network, read_from="follower")
    assert len(network.nodes) == 2
    assert network.nodes[1] == "n1"


def test_stores_that_name_each_other_are_not_asked_in_a_tight_loop() -> None:
    hints = {"n1": "n2", "n2": "n1", "n3": "n1"}
    network = Scripted(lambda node, _: refusal(m.NotLeader(hints[node])))
    with pytest.raises(RetriesExhausted) as error:
        ask(network)
    assert error.value.code == "no-leader"
    assert len(network.sent) < 300


def test_regions_that_move_for_ever_are_not_asked_in_a_tight_loop() -> None:
    network = Scripted(in_order(refusal(m.EpochNotMatch(regions=(LEFT,)))))
    with pytest.raises(RetriesExhausted):
        ask(network)
    assert len(network.sent) < 100


def test_a_silent_store_is_left_alone_and_comes_back() -> None:
    """Its breaker opens after three timeouts; others get the requests; later it gets one probe."""
    network = Scripted(lambda node, _: TimeoutError() if node == "n1" else OK)

    async def main() -> None:
        regions = client(network, breaker=Trip(in_a_row=3), rpc_timeout_s=0.05).regions
        for _ in range(6):
            network.sent.append(("--", None))
            location = await regions.locate(b"a", regions.new_budget())
            regions.cache.update_leader(location, PEERS[0])
            await regions.ask(b"a", GET, regions.new_budget())
        assert network.nodes.count("n1") == 3
        await asyncio.sleep(1)
        location = await regions.locate(b"a", regions.new_budget())
        regions.cache.update_leader(location, Peer(11, 1))
        network.script = in_order(OK)
        await regions.ask(b"a", GET, regions.new_budget())
        assert network.nodes[-1] == "n1"

    network.run(main())
