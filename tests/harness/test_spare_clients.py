"""Requests keep reaching a node that has stopped responding."""

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.harness.generator import clients, simulate
from splitbrain.harness.generator.lift import lift
from splitbrain.harness.phases import limit_rate
from splitbrain.harness.spare_clients import with_spare_clients

SECOND = 10**9
NODES = ("silent", "healthy") * 10


@pytest.mark.parametrize(("rate_hz", "burst_size"), [(100, 1), (100, 6), (0, 1)])
def test_a_silent_node_gets_a_read_every_half_election_timeout(rate_hz, burst_size):
    def completion(op, random):
        done_ns = op.time_ns + SECOND // 50
        if NODES[op.process] == "silent" and SECOND <= op.time_ns < 5 * SECOND:
            done_ns = 5 * SECOND
        return done_ns - op.time_ns, replace(op, type="ok")

    work = lift(lambda test, ctx: {"f": ctx.random.choice(("read", "write", "write"))})
    work = with_spare_clients(limit_rate(rate_hz, work, burst_size), NODES, election_s=1)
    history = simulate(clients(work), completion=completion, concurrency=20, max_ops=5000)

    def calls(node, begin_s, end_s):
        own = (op for op in history if op.type == "invoke" and NODES[op.process] == node)
        return [op for op in own if begin_s * SECOND <= op.time_ns < end_s * SECOND]

    unanswered = calls("silent", 1, 5)
    assert [op.f for op in unanswered[-3:]] == ["read"] * 3
    assert unanswered[-1].time_ns - unanswered[-3].time_ns == pytest.approx(SECOND, rel=0.3)
    assert len(calls("healthy", 1, 5)) > 200
    assert len(calls("silent", 5, 7)) > 50


def test_the_option_spreads_requests_over_a_pause(tmp_path):
    faults = tmp_path / "faults.jsonl"
    faults.write_text(
        '{"time_ns":3000000000,"f":"start-pause","targets":["n1","n2","n3"],"id":"pause"}\n'
        '{"time_ns":6000000000,"f":"stop-pause","id":"pause"}\n'
    )

    def late_requests(has_spares):
        run = sb.run(
            "register", on="sim", nodes=3, concurrency=30, rate=200, time_limit=7, seed=1,
            faults=faults, options={"spare-clients": has_spares, "op-timeout": 5},
            results_dir=None,
        )  # fmt: skip
        assert run.valid, run
        invocations = (op for op in run.history if op.type == "invoke")
        return [op.f for op in invocations if 3.6 * SECOND < op.time_ns < 6 * SECOND]

    assert late_requests(has_spares=False) == []
    assert set(late_requests(has_spares=True)) == {"read"}
