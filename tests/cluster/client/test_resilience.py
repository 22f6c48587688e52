"""Property tests of retry policies, circuit breakers and load balancers."""

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from splitbrain.cluster.client.backoff import BACKOFF_KINDS, RETRIES, Backoff, RetriesExhausted
from splitbrain.cluster.client.balancer import Balancer, Breaker, Trip
from splitbrain.cluster.messages.region import ServerIsBusy
from splitbrain.cluster.messages.txn import Get, GetReply
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random
from splitbrain.errors import RequestError
from splitbrain.systems.minitikv.options import check_client_options

from .scripted import Scripted, client

S = 10**9
BUSY = GetReply(region_error=ServerIsBusy())


def stream(seed=1):
    return Random(seed).stream("x")


@pytest.mark.parametrize("name", RETRIES)
def test_waits_and_attempts_stay_within_the_policys_limits(name):
    policy = RETRIES[name]
    backoff, waits = Backoff(stream(), policy), []
    while not backoff.exhausted and len(waits) < 20:
        waits.append(backoff.next_s(BACKOFF_KINDS["rpc"]))
    assert len(waits) == (policy.tries_max - 1 if policy.tries_max else 20)
    base_s, cap_s = (
        policy.base_s or BACKOFF_KINDS["rpc"].base_s,
        policy.cap_s or BACKOFF_KINDS["rpc"].cap_s,
    )
    over_s = base_s if policy.jitter == "added" else 0
    least_s = 0 if policy.jitter == "full" else base_s / 2
    assert all(least_s <= wait_s <= cap_s + over_s for wait_s in waits)
    if name == "fixed":
        assert set(waits) == {0.1}
    if name == "5-tries":
        assert all(0 <= wait_s - 0.1 * 2**i <= 0.1 for i, wait_s in enumerate(waits))


def test_operation_fails_after_its_last_attempt():
    network = Scripted(lambda node, request: BUSY)
    regions = client(network, backoff=RETRIES["5-tries"], op_timeout_s=60).regions
    with pytest.raises(RetriesExhausted):
        network.run(regions.ask(b"a", Get(b"a", 5), regions.new_budget()))
    assert len(network.nodes) == 5


EVENTS = st.lists(
    st.tuples(
        st.sampled_from(["send", "ok", "fail", "drop", "revive"]),
        st.integers(0, 5),
        st.integers(0, S),
    ),
    max_size=60,
)
TRIPS = [
    Trip(in_a_row=2, cooldown_s=0.5),
    Trip(in_a_row=0, window=4, share=0.5, cooldown_s=0.5),
]


@settings(max_examples=300, deadline=None)
@given(EVENTS, st.sampled_from(TRIPS))
def test_breaker_allows_one_probe_at_a_time(events, trip):
    """Requests finish in any order, including those sent before the breaker opened."""
    breaker, now_ns, in_flight = Breaker(trip), 0, []
    opened_ns, current_probe = None, 0
    for event, choice, elapsed_ns in events:
        now_ns += elapsed_ns
        if event == "revive":
            breaker.reset()
            current_probe = 0
        elif event == "send":
            if breaker.allows_request(now_ns):
                was_open, probe = breaker.open, breaker.begin_request()
                assert bool(probe) == was_open
                if was_open:
                    assert not current_probe
                    assert now_ns >= opened_ns + S // 2
                    current_probe = probe
                in_flight.append(probe)
        elif in_flight:
            probe, was_open = in_flight.pop(choice % len(in_flight)), breaker.open
            is_current_probe = bool(probe) and probe == current_probe
            if is_current_probe:
                current_probe = 0
            if event == "ok":
                breaker.record_success(probe=probe)
                assert breaker.open == (was_open and not is_current_probe)
            elif event == "fail":
                breaker.record_failure(now_ns, probe=probe)
                assert breaker.open or not was_open
                if breaker.open and (is_current_probe or not was_open):
                    opened_ns = now_ns
            else:
                breaker.record_cancellation(probe=probe)


def test_breaker_opens_on_consecutive_failures_or_a_failure_fraction():
    def opens(trip, answers):
        breaker = Breaker(trip)
        for success in answers:
            breaker.record_success(probe=False) if success else breaker.record_failure(
                0, probe=False
            )
        return breaker.open

    consecutive, share = Trip(in_a_row=3), Trip(in_a_row=0, window=10, share=0.5)
    assert [opens(consecutive, [0, 0, 1, 0, 0]), opens(consecutive, [1, 0, 0, 0])] == [
        False,
        True,
    ]
    assert [opens(share, [1, 0] * 4), opens(share, [1, 0] * 5)] == [False, True]
    assert not opens(share, [0] * 4 + [1] * 6)


def test_reset_clears_the_consecutive_failure_count():
    breaker = Breaker(Trip(in_a_row=2))
    for _ in range(2):
        breaker.record_failure(0, probe=0)
    breaker.reset()
    breaker.record_failure(0, probe=0)
    assert not breaker.open


def read_shares(by, *, weights=None, slow="", count=3000):
    """Return the fraction of reads sent to each store. The slow one takes 50 times as long."""
    balancer, now_ns, served_reads = (
        Balancer(by, stream(), weights or {}),
        0,
        dict.fromkeys("abc", 0),
    )
    in_flight = []
    for request_number in range(count):
        now_ns += S // 1000
        for request in [item for item in in_flight if item[0] <= now_ns]:
            in_flight.remove(request)
            balancer.end_request(request[1], request[2] / S, now_ns)
        candidates = [*"abc"[request_number % 3 :], *"abc"[: request_number % 3]]
        node = balancer.order(candidates, {"b": 1}, now_ns)[0]
        served_reads[node] += 1
        balancer.begin_request(node)
        took_ns = S // 1000 * (50 if node == slow else 1)
        in_flight.append((now_ns + took_ns, node, took_ns))
    return {node: round(reads / count, 4) for node, reads in served_reads.items()}


def test_each_balancer_distributes_reads_as_documented():
    even = dict.fromkeys("abc", pytest.approx(1 / 3, abs=0.03))
    assert all(read_shares(by) == even for by in ("turns", "random", "weighted"))
    assert read_shares("weighted", weights={"a": 3}) == {"a": 0.6, "b": 0.2, "c": 0.2}
    assert read_shares("topology")["b"] > 0.99  # b is at the client's site
    assert read_shares("topology", slow="b")["b"] < 0.03
    for by in ("outstanding", "latency"):
        assert read_shares(by, slow="c")["c"] < 0.03
    # The slow store is eventually retried
    assert read_shares("latency", slow="c", count=60_000)["c"] > 0


@pytest.mark.parametrize("error_reply", [BUSY, ConnectionRefusedError()])
def test_store_that_fails_quickly_does_not_attract_reads(error_reply):
    """A rejection takes 1 ms, like a success, and leaves no outstanding request."""
    network = Scripted(lambda node, _: error_reply if node == "n3" else GetReply(b"v"))
    regions = client(network, breaker=Trip(in_a_row=0), balancer="latency").regions

    async def main():
        for _ in range(50):
            await regions.ask(b"a", Get(b"a", 5), regions.new_budget(), read_from="follower")

    network.run(main())
    assert network.nodes.count("n3") == 1


def test_weights_apply_only_to_eligible_replicas():
    """n1 is the leader and serves no follower reads, so its weight must not count."""
    network = Scripted(lambda node, _: GetReply(b"v"))
    weights = {"n1": 5.0, "n2": 3.0, "n3": 1.0}
    regions = client(network, balancer="weighted", weights=weights).regions

    async def main():
        for _ in range(40):
            await regions.ask(b"a", Get(b"a", 5), regions.new_budget(), read_from="follower")

    network.run(main())
    assert {node: network.nodes.count(node) for node in set(network.nodes)} == {
        "n2": 30,
        "n3": 10,
    }


def test_health_check_closes_the_breaker_before_its_cooldown():
    """Without health checks, the breaker would stay open for an hour."""
    unhealthy = True

    def answer(node, request):
        if isinstance(request, Get) and unhealthy:
            return TimeoutError()
        return GetReply(b"v")

    network = Scripted(answer)

    async def main():
        nonlocal unhealthy
        regions = client(
            network, breaker=Trip(in_a_row=1, cooldown_s=3600), health_s=0.1, rpc_timeout_s=0.05
        ).regions
        with pytest.raises(RetriesExhausted):
            await regions.ask(b"a", Get(b"a", 5), regions.new_budget(0.5))
        unhealthy = False
        await asyncio.sleep(0.2)
        assert await regions.ask(b"a", Get(b"a", 5), regions.new_budget()) == GetReply(b"v")
        await regions.close()
        assert len(asyncio.all_tasks()) == 1

    network.run(main())


FOLLOWER = {"read-from": "follower"}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"breaker": "none", "breaker-share": 0.3}, "requires breaker=share, but breaker is none"),
        ({"breaker": "none", "health-s": 1}, "no effect with breaker=none"),
        ({"retry": "none", "retry-attempts": 5}, "no effect with retry=none"),
        ({"retry-base-s": 5, "retry-cap-s": 1}, "exceeds the maximum delay (1 s)"),
        ({"call-timeout": 3}, "exceeds op-timeout, which is 2 s"),
        ({"balancer": "latency"}, "all reads go to the leader"),
        ({"balancer-weights": "n1=5", **FOLLOWER}, "requires balancer=weighted"),
        ({"balancer": "weighted", "balancer-weights": "n9=5", **FOLLOWER}, "unknown node n9"),
        ({"balancer": "weighted", "balancer-weights": "n1=0", **FOLLOWER}, "must be a positive number"),
    ],
)  # fmt: skip
def test_conflicting_options_are_rejected(options, message):
    with pytest.raises(RequestError) as rejected:
        check_client_options(
            TestSpec(workload="append", vocabulary="txn", options=options), 2.0
        )
    assert message in str(rejected.value)


def test_compatible_options_are_accepted():
    options = {"retry": "none", "retry-attempts": 1, "call-timeout": 0.8, "breaker": "share"}
    options |= {"breaker-share": 0.3, "health-s": 1, "balancer": "weighted", **FOLLOWER}
    options["balancer-weights"] = "n1=5,n2=0.5"
    check_client_options(TestSpec(workload="append", vocabulary="txn", options=options), 2.0)
    with pytest.raises(RequestError, match="breaker options apply only to transactions"):
        check_client_options(TestSpec(workload="register", options={"breaker": "share"}), 2.0)
