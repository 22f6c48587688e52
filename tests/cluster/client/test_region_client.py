"""How each region error affects the choice of peer, the region cache and the backoff."""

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


def error_reply(error: Any) -> GetReply:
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
    "leader hint": (m.NotLeader("n3"), ["n1", "n3"], False, False),
    "no leader hint": (m.NotLeader(), ["n1", "n2"], True, False),
    "hint to itself": (m.NotLeader("n1"), ["n1", "n2"], True, False),
    "newer region": (m.EpochNotMatch(regions=(NEWER,)), ["n1", "n1"], False, False),
    "epoch mismatch without regions": (m.EpochNotMatch(), ["n1", "n1"], True, True),
    "store is behind": (
        m.EpochNotMatch(regions=(Region(1, b"", b"", Epoch(1, 1), PEERS),)),
        ["n1", "n1"],
        True,
        False,
    ),
    "region not found": (m.RegionNotFound(1), ["n1", "n1"], True, True),
    "key not in region": (m.KeyNotInRegion(), ["n1", "n1"], True, True),
    "peer mismatch": (m.PeerNotMatch(), ["n1", "n1"], True, True),
    "store mismatch": (m.StoreNotMatch(), ["n1", "n1"], True, True),
    "stale command": (m.StaleCommand(), ["n1", "n1"], False, False),
    "busy": (m.ServerIsBusy(), ["n1", "n1"], True, False),
    "max ts not synced": (m.MaxTimestampNotSynced(), ["n1", "n1"], True, False),
    "region not initialized": (m.RegionNotInitialized(), ["n1", "n1"], True, False),
    "read index not ready": (m.ReadIndexNotReady(), ["n1", "n1"], True, False),
    "merging": (m.ProposalInMergingMode(), ["n1", "n1"], True, False),
    "data not ready": (m.DataIsNotReady(), ["n1", "n1"], False, False),
    "undetermined result": (m.UndeterminedResult(), ["n1", "n1"], True, False),
    "unrecognized error": (m.OtherError("?"), ["n1", "n1"], True, False),
    "refused": (ConnectionError(), ["n1", "n2"], False, False),
    "lost": (EOFError(), ["n1", "n2"], False, False),
    "silent": (TimeoutError(), ["n1", "n2"], False, False),
}


@pytest.mark.parametrize("case", CASES)
def test_error_leads_to_the_expected_peer_backoff_and_lookup(case: str) -> None:
    error, nodes, waits, repeats_lookup = CASES[case]
    answer = error if isinstance(error, Exception) else error_reply(error)
    network = Scripted(in_order(answer, OK))
    assert ask(network) is OK
    assert network.nodes == nodes
    assert bool(network.sleeps) is waits
    lookups = [
        request for _, _, request in network.pd_requests if isinstance(request, GetRegion)
    ]
    assert len(lookups) == 1 + repeats_lookup


def test_every_region_error_has_a_reaction() -> None:
    tested = {type(case[0]) for case in CASES.values()} | {m.EntryTooLarge, m.MismatchMode}
    assert tested >= set(m.RegionError.__args__)


def test_newer_region_in_an_error_is_used_for_the_retry() -> None:
    network = Scripted(in_order(error_reply(m.EpochNotMatch(regions=(NEWER,))), OK))
    ask(network)
    context = network.sent[1][1].context
    assert (context.region_id, context.version, context.store_id, context.peer_id) == (
        1,
        3,
        1,
        11,
    )


@pytest.mark.parametrize("error", [m.EntryTooLarge(), m.MismatchMode("raw")])
def test_non_retryable_error_is_raised_immediately(error: Any) -> None:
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
def test_delivery_records_attempts_with_an_unknown_outcome(answer: Any, code: str) -> None:
    delivery = Delivery()
    with pytest.raises(RetriesExhausted):
        ask(Scripted(in_order(answer)), COMMIT, delivery)
    assert delivery.undetermined_code == code
    assert delivery.sent is not isinstance(answer, ConnectionError)
    ask(Scripted(in_order(answer, CommitReply(6))), COMMIT, delivery := Delivery())
    assert (delivery.undetermined_code, delivery.ever_undetermined) == ("", bool(code))


def test_stale_command_is_undetermined_without_trust_refusals() -> None:
    delivery = Delivery()
    stale = CommitReply(region_error=m.StaleCommand())
    network = Scripted(in_order(stale, CommitReply(region_error=m.ServerIsBusy())))
    with pytest.raises(RetriesExhausted):
        ask(network, COMMIT, delivery, trust_refusals=False)
    assert delivery.undetermined_code == "stale-command"


def test_retry_after_an_unknown_outcome_sets_is_retry() -> None:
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
def test_read_from_selects_the_replica(
    read_from: str, labels: Any, allowed_nodes: set[str]
) -> None:
    network = Scripted(in_order(OK))
    ask(network, read_from=read_from, labels=labels)
    assert set(network.nodes) <= allowed_nodes


def test_stale_read_falls_back_to_the_leader_if_the_follower_is_behind() -> None:
    network = Scripted(in_order(error_reply(m.DataIsNotReady()), OK))
    ask(network, read_from="stale")
    assert network.nodes[1] == "n1"
    assert network.sleeps == []


def test_follower_read_falls_back_to_the_leader_after_not_leader() -> None:
    def script(node: str, request: Any) -> Any:
        return OK if node == "n1" else error_reply(m.NotLeader("n1"))

    network = Scripted(script)
    ask(network, read_from="follower")
    assert len(network.nodes) == 2
    assert network.nodes[1] == "n1"


def test_redirect_loop_backs_off() -> None:
    hints = {"n1": "n2", "n2": "n1", "n3": "n1"}
    network = Scripted(lambda node, _: error_reply(m.NotLeader(hints[node])))
    with pytest.raises(RetriesExhausted) as error:
        ask(network)
    assert error.value.code == "no-leader"
    assert len(network.sent) < 300


def test_constantly_moving_region_backs_off() -> None:
    network = Scripted(in_order(error_reply(m.EpochNotMatch(regions=(LEFT,)))))
    with pytest.raises(RetriesExhausted):
        ask(network)
    assert len(network.sent) < 100


def test_unresponsive_store_is_avoided_until_it_recovers() -> None:
    """The breaker opens after three timeouts, and later allows one probe."""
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
