"""Raw operations: the outcome of each response, routing, and changing regions."""

from __future__ import annotations

import asyncio
import random

import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.bugs import with_bugs
from splitbrain.cluster.client.options import ClientOptions
from splitbrain.cluster.client.outcome import Fate, classify_attempt
from splitbrain.cluster.client.raw import RawClient, RawOptions, Route
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.messages.region import Epoch, Region, ReplicaRead
from splitbrain.env.random import Random
from splitbrain.errors import Definite, RequestError, Undetermined

from .scripted import NODES, PEERS, Scripted, in_order
from .simulated import on_cluster

KEYS = [b"k%d" % n for n in range(8)]


def client(network, *, node="n1", bugs=(), regions=None, **options):
    stream = Random(1).stream("client")
    return with_bugs(RawClient, bugs)(
        network,
        network,
        NODES,
        stream,
        node=node,
        options=RawOptions(**options),
        regions=regions,
    )


READ, WRITE, CAS = m.RawGet(b"k"), m.RawPut(b"k", b"v"), m.RawCas(b"k", b"v", b"w")
RETRIED = {
    "no-leader": m.NotLeader(),
    "stale-command": m.StaleCommand(),
    "busy": m.ServerIsBusy(),
    "store-not-match": m.StoreNotMatch(),
    "peer-not-match": m.PeerNotMatch(),
    "region-not-found": m.RegionNotFound(),
    "epoch-not-match": m.EpochNotMatch(),
    "key-not-in-region": m.KeyNotInRegion(key=b"k"),
    "region-not-initialized": m.RegionNotInitialized(1),
    "max-ts-not-synced": m.MaxTimestampNotSynced(),
    "read-index-not-ready": m.ReadIndexNotReady(1),
    "data-not-ready": m.DataIsNotReady(1),
    "merging": m.ProposalInMergingMode(1),
}
PERMANENT = {"too-large": m.EntryTooLarge(), "mismatch-mode": m.MismatchMode("txn")}
UNSURE = {"undetermined-result": m.UndeterminedResult(), "other-error": m.OtherError("?")}
NO_ANSWER = {"timeout": TimeoutError(), "connection-lost": EOFError()}


def reply_with(request, error):
    if isinstance(error, Exception):
        return error
    kind = {m.RawGet: m.RawGetReply, m.RawPut: m.RawPutReply, m.RawCas: m.RawCasReply}
    return kind[type(request)](error=error)


@pytest.mark.parametrize("request_", [READ, WRITE, CAS], ids=["read", "write", "cas"])
@pytest.mark.parametrize(
    ("code", "error", "read", "write"),
    [
        *((code, error, Fate.RETRY, Fate.RETRY) for code, error in RETRIED.items()),
        ("refused", ConnectionError(), Fate.RETRY, Fate.RETRY),
        ("refused", ConnectionRefusedError(), Fate.RETRY, Fate.RETRY),
        *((code, error, Fate.REFUSED, Fate.REFUSED) for code, error in PERMANENT.items()),
        *((code, error, Fate.RETRY, Fate.UNKNOWN) for code, error in UNSURE.items()),
        *((code, error, Fate.RETRY, Fate.UNKNOWN) for code, error in NO_ANSWER.items()),
    ],
)
def test_each_response_is_classified_as_in_the_outcome_table(
    request_, code, error, read, write
):
    outcome = classify_attempt(request_, reply_with(request_, error))
    assert (outcome.fate, outcome.code) == (read if request_ is READ else write, code)


def test_every_region_error_is_in_the_table():
    tested = {*map(type, RETRIED.values()), *map(type, PERMANENT.values())}
    tested |= set(map(type, UNSURE.values()))
    assert tested == set(m.RegionError.__args__)


def test_response_of_the_wrong_type_leaves_a_write_unknown():
    assert classify_attempt(WRITE, m.RawGetReply()).fate is Fate.UNKNOWN
    assert classify_attempt(WRITE, None).fate is Fate.UNKNOWN
    assert classify_attempt(READ, m.RawPutReply()).fate is Fate.RETRY


def test_stale_command_and_region_not_found_are_unknown_without_trust_refusals():
    for error in (m.StaleCommand(), m.RegionNotFound()):
        assert (
            classify_attempt(WRITE, reply_with(WRITE, error), trust_refusals=False).fate
            is Fate.UNKNOWN
        )
        assert (
            classify_attempt(READ, reply_with(READ, error), trust_refusals=False).fate
            is Fate.RETRY
        )
    outcome = classify_attempt(WRITE, reply_with(WRITE, m.NotLeader()), trust_refusals=False)
    assert outcome.fate is Fate.RETRY


def test_cas_mismatch_is_definite_and_reports_the_observed_value():
    network = Scripted(in_order(m.RawCasReply(False, b"x")))
    with pytest.raises(Definite) as error:
        network.run(client(network).cas(b"k", b"v", b"w"))
    assert (error.value.code, error.value.observed) == ("cas-mismatch", b"x")


@pytest.mark.parametrize("lost", [TimeoutError(), EOFError()])
def test_write_is_never_retried_after_it_may_have_arrived(lost):
    network = Scripted(in_order(lost, m.RawPutReply()))
    with pytest.raises(Undetermined):
        network.run(client(network).put(b"k", b"v"))
    assert len(network.sent) == 1


@pytest.mark.parametrize("lost", [TimeoutError(), EOFError()])
def test_read_is_retried_on_another_node(lost):
    network = Scripted(in_order(lost, m.RawGetReply(b"v")))
    assert network.run(client(network).get(b"k")) == b"v"
    assert network.nodes == ["n1", "n2"]


def test_rejections_until_the_deadline_are_a_definite_failure():
    network = Scripted(in_order(m.RawPutReply(m.NotLeader())))
    with pytest.raises(Definite) as error:
        network.run(client(network, op_timeout_s=1.0).put(b"k", b"v"))
    assert error.value.code == "no-leader"
    assert set(network.nodes) == set(NODES)
    assert 0.975 <= network.loop.time() < 1.01
    assert min(network.timeouts) > 0.025
    assert len(network.sent) < 20  # the client backs off


def test_timeout_after_several_rejections_is_undetermined():
    rejected = m.RawPutReply(m.NotLeader())
    network = Scripted(in_order(rejected, ConnectionError(), rejected, TimeoutError()))
    with pytest.raises(Undetermined, match="timeout"):
        network.run(client(network).put(b"k", b"v"))
    assert len(network.sent) == 4


def test_unanswered_read_fails_at_the_deadline():
    network = Scripted(in_order(TimeoutError()))
    with pytest.raises(Definite) as error:
        network.run(client(network, op_timeout_s=2.0).get(b"k"))
    assert error.value.code == "timeout"
    assert 4 <= len(network.sent) <= 5
    assert network.timeouts[0] == 0.5


def test_write_waits_for_its_response_until_the_deadline():
    network = Scripted(in_order(m.RawPutReply(m.ServerIsBusy()), m.RawPutReply()))
    network.run(client(network, op_timeout_s=2.0).put(b"k", b"v"))
    assert network.timeouts[0] == 2.0
    assert 1.9 < network.timeouts[1] < 2.0
    assert network.nodes == ["n1", "n1"]  # a busy node is retried after a backoff
    assert len(network.sleeps) == 1


def test_operation_with_no_time_left_fails_without_being_sent():
    network = Scripted(in_order(m.RawPutReply()))
    with pytest.raises(Definite, match="too-late"):
        network.run(client(network, op_timeout_s=0.0).put(b"k", b"v"))
    assert network.sent == []


def test_timeout_is_fail_bug_reports_an_unknown_write_as_failed():
    for bugs, kind in (((), Undetermined), (("timeout-is-fail",), Definite)):
        network = Scripted(in_order(TimeoutError()))
        session = client(network, bugs=bugs)
        with pytest.raises(kind, match="timeout"):
            network.run(session.put(b"k", b"v"))
        assert session.probes == ({"timeout-is-fail": 1} if bugs else {})


# -- routing -------------------------------------------------------------------------------------


def leader_script(leader, hints=None):
    """Script nodes that redirect to the leader. ``leader`` is a list, so it can be changed."""

    def answer(node, request):
        if node in leader:
            return m.RawGetReply(b"v")
        return m.RawGetReply(error=m.NotLeader((hints or {}).get(node, leader[0])))

    return answer


def get_times(network, session, count):
    async def run():
        for _ in range(count):
            await session.get(b"k")

    network.run(run())


def test_leader_hint_is_followed_immediately_and_cached_temporarily():
    network = Scripted(leader_script(["n3"]))
    session = client(network, op_timeout_s=2.0)
    get_times(network, session, 3)
    assert network.nodes == ["n1", "n3", "n3", "n3"]
    assert network.sleeps == []
    network.run(asyncio.sleep(1))  # longer than the leader is cached
    get_times(network, session, 2)
    assert network.nodes[4:] == ["n1", "n3", "n3"]


def test_client_keeps_using_its_bound_node_even_if_it_is_a_deposed_leader():
    network = Scripted(leader_script(["n1"]))
    session = client(network)
    get_times(network, session, 2)
    network.script = leader_script(["n1", "n2"])  # n2 was elected, but n1 still acts as leader
    network.run(asyncio.sleep(2))
    get_times(network, session, 3)
    assert network.nodes == ["n1"] * 5


def test_always_starts_at_the_bound_node_and_leader_cache_never_returns_to_it():
    network = Scripted(leader_script(["n3"]))
    get_times(network, client(network, prefer="always"), 2)
    assert network.nodes == ["n1", "n3", "n1", "n3"]
    network = Scripted(leader_script(["n3"]))
    session = client(network, prefer="leader-cache")
    get_times(network, session, 1)
    network.run(asyncio.sleep(100))
    get_times(network, session, 1)
    assert network.nodes == ["n1", "n3", "n3"]


def test_redirect_loop_backs_off():
    network = Scripted(leader_script(["none"], {"n1": "n2", "n2": "n1", "n3": "n1"}))
    with pytest.raises(Definite, match="no-leader"):
        get_times(network, client(network, op_timeout_s=2.0), 1)
    assert len(network.sent) < 60


def test_hanging_node_is_avoided_temporarily():
    network = Scripted(in_order(TimeoutError(), m.RawGetReply(b"v")))
    session = client(network)
    with pytest.raises(Undetermined):
        network.run(session.put(b"k", b"v"))
    get_times(network, session, 2)
    assert network.nodes == ["n1", "n2", "n2"]


def test_route_falls_back_from_the_bound_node_to_the_cached_leader():
    route = Route(NODES, "n1", prefer="bound", forget_ns=10)
    route.record_leader("n3", 0)
    assert route.first_node(5) == "n3"
    assert route.first_node(20) == "n1"
    assert route.next_node("n1", "", 20) == "n3"
    assert route.next_node("n3", "", 20) == "n1"
    assert route.next_node("n1", "n9", 20) == "n2"  # an unknown node


def test_invalid_options_are_named_in_the_error():
    with pytest.raises(RequestError, match="n7"):
        client(Scripted(None), node="n7")
    with pytest.raises(RequestError, match="expected one of bound, always, leader-cache"):
        client(Scripted(None), prefer="random")


# -- regions -------------------------------------------------------------------------------------


def two_regions(script, **options):
    """Create a client for two regions, split at "m"."""
    network = Scripted(script)
    network.pd_regions = lambda: tuple(
        Region(number, start, end, Epoch(), PEERS)
        for number, start, end in ((1, b"", b"m"), (2, b"m", b""))
    )
    stream = Random(1).stream("regions")
    regions = RegionClient(network, network, NODES, stream, ClientOptions(), encoded=False)
    return client(network, regions=regions, **options), network


@pytest.mark.parametrize(
    ("answers", "error", "code"),
    [
        ((m.RawBatchPutReply(m.EntryTooLarge()),), Definite, "too-large"),
        (
            (m.RawBatchPutReply(), m.RawBatchPutReply(m.EntryTooLarge())),
            Undetermined,
            "partial",
        ),
        ((m.RawBatchPutReply(), TimeoutError()), Undetermined, "timeout"),
    ],
)
def test_failed_batch_is_definite_only_if_no_region_applied_it(answers, error, code):
    session, network = two_regions(in_order(*answers))
    with pytest.raises(error, match=code):
        network.run(session.batch_put([(b"x", b"1"), (b"a", b"1")]))
    assert len(network.sent) == len(answers)


def test_bound_node_is_tried_first_in_each_region():
    def answer(node, request):
        leader = {1: "n2", 2: "n3"}[request.context.region_id]
        return m.RawPutReply(None if node == leader else m.NotLeader(leader))

    session, network = two_regions(answer, node="n3")

    async def main():
        for key in (b"a", b"x", b"a"):
            await session.put(key, b"1")

    network.run(main())
    assert network.nodes == ["n3", "n2", "n3", "n2"]


def test_follower_reads_go_to_the_bound_node():
    def answer(node, request):
        if isinstance(request, m.RawGet):
            return m.RawGetReply(b"v")
        return m.RawPutReply(None if node == "n1" else m.NotLeader("n1"))

    session, network = two_regions(answer, node="n3", read_from="follower")

    async def main():
        await session.get(b"a")
        await session.put(b"a", b"1")
        await session.get(b"a")

    network.run(main())
    assert network.nodes == ["n3", "n3", "n1", "n3"]
    reads = [request.context.replica_read for _, request in network.sent]
    assert reads == [ReplicaRead.FOLLOWER, *[ReplicaRead.LEADER] * 2, ReplicaRead.FOLLOWER]


@pytest.mark.parametrize("seed", range(2))
def test_operations_are_correct_while_regions_split(seed):
    """Each task uses separate keys and checks its reads against a dict of its writes."""

    async def task(session, suffix, rng):
        keys, model = [key + suffix for key in KEYS], {}
        for turn in range(25):
            chosen, value = rng.sample(keys, rng.randint(1, 5)), b"%d" % turn
            kind = rng.randrange(4)
            if kind == 0:
                await session.put(chosen[0], value)
                model[chosen[0]] = value
            elif kind == 1:
                await session.batch_put([(key, value) for key in chosen])
                model.update(dict.fromkeys(chosen, value))
            elif kind == 2:
                await session.batch_delete(chosen)
                model = {key: value for key, value in model.items() if key not in chosen}
            assert await session.get(chosen[0]) == model.get(chosen[0])
            assert await session.batch_get(chosen) == {
                k: model[k] for k in chosen if k in model
            }
            low, high = sorted(rng.choices([b"", *KEYS], k=2))
            expected = [k for k in sorted(model) if k >= low and (not high or k < high)]
            for reverse in (False, True):
                ends = (high, low) if reverse else (low, high)
                pairs = await session.scan(*ends, limit=1000, reverse=reverse)
                own_pairs = [pair for pair in pairs if pair[0].endswith(suffix)]
                assert own_pairs == [
                    (k, model[k]) for k in (expected[::-1] if reverse else expected)
                ]
            (first,) = await session.scan(keys[0], limit=1) or [None]
            assert first is None or first[0] >= keys[0]

    async def main(cluster):
        session, rng = cluster.raw(), random.Random(seed)
        tasks = (task(session, suffix, rng) for suffix in (b"/a", b"/b", b"/c"))
        await asyncio.gather(cluster.split(*rng.sample(KEYS, 4)), *tasks)

    on_cluster(main, workload="kv", seed=seed, pd="beside")
