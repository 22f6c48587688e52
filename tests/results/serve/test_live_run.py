"""A run's page while its history grows."""

import random
import time

import msgspec
import numpy as np
from starlette.testclient import TestClient

from splitbrain.contracts.spec import TestSpec
from splitbrain.history.jsonl import JsonlWriter, encode_op
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.runs import at_work, create_run
from splitbrain.results.serve.application import StoreViews, application
from splitbrain.results.serve.guards import Access
from splitbrain.results.serve.live_run import LiveFigures, LiveRun
from splitbrain.results.store_index import StoreIndex
from splitbrain.runner.checking.follower import watch_stored_run


def test_figures_stay_accurate_when_steps_are_merged():
    stream = random.Random(7)
    ends = sorted(stream.randrange(300 * 10**9) for _ in range(20_000))
    latencies = [int(10 ** stream.uniform(5, 9)) for _ in ends]
    outcomes = [stream.choice((0, 0, 0, 1, 2)) for _ in ends]
    figures = LiveFigures()
    for start in range(0, len(ends), 1000):
        batch = slice(start, start + 1000)
        figures.add(ends[batch], latencies[batch], outcomes[batch])
    assert figures.totals == tuple(outcomes.count(kind) for kind in range(3))

    recent = figures.recent(300 * 10**9)
    # The last three complete steps of 1.6 s each.
    recent_ops = [n for n, end in enumerate(ends) if 294.4e9 <= end < 299.2e9]
    assert 0.7 < recent.rate / (sum(outcomes[n] == 0 for n in recent_ops) / 4.8) < 1.4
    for measured, share in ((recent.p50_ns, 50), (recent.p99_ns, 99)):
        assert 0.7 < measured / np.percentile([latencies[n] for n in recent_ops], share) < 1.4
    assert [strip.name for strip in figures.strips((), 300 * 10**9, len(ends))] == [
        "rate",
        "percentiles",
    ]


FAULT = {"id": "p1", "targets": ["n2"]}
BROKEN = {"invariant": "one-leader", "text": "two leaders", "nodes": ["n1"]}
EVENTS = [
    Op(process=NEMESIS, type="info", f="phase", value={"phase": "main"}),
    Op(process=0, type="invoke", f="add", value=1),
    Op(process=0, type="ok", f="add", value=1),
    Op(process=NEMESIS, type="info", f="start-kill", value=FAULT),
    Op(process=NEMESIS, type="info", f="start-kill", value=FAULT),
    Op(process=1, type="invoke", f="add", value=2),
    Op(process=NEMESIS, type="info", f="invariant-broken", value=BROKEN),
]


def write(writer, events, first=0):
    """Write one event per second."""
    for index, op in enumerate(events, first):
        writer.write(msgspec.structs.replace(op, index=index, time_ns=index * 10**9))
    writer.flush()


def test_a_growing_history_is_followed(tmp_path):
    (tmp_path / "spec.json").write_bytes(encode_op(TestSpec(workload="set", time_limit_s=30)))
    run = LiveRun(tmp_path, watch_stored_run)
    assert run.status().phase == "start"
    healed = [Op(process=NEMESIS, type="info", f="stop-kill", value=FAULT)] * 2
    with JsonlWriter(tmp_path / "history.jsonl") as writer:
        write(writer, EVENTS)
        with (tmp_path / "history.jsonl").open("a") as history_file:
            history_file.write('{"index":7,"time_ns":7000000000,')
        status = run.status()
        assert (status.phase, status.totals) == ("main", (1, 0, 0))
        assert [band.fault for band in status.active_faults] == ["kill"]
        assert [notice.text for notice in status.anomalies] == ["one leader: two leaders"]
        with (tmp_path / "history.jsonl").open("a") as history_file:
            history_file.write('"process":1,"type":"fail","f":"add"}\n')
        write(writer, healed, first=8)
        status = run.status()
    run.close()
    assert (status.totals, status.active_faults) == ((1, 1, 0), ())
    assert [strip.name for strip in status.strips] == ["faults", "rate", "percentiles"]


def test_page_of_a_run_is_live_until_the_run_ends(tmp_path):
    directory = create_run(tmp_path / "store", TestSpec(workload="set"))
    with JsonlWriter(directory / "history.jsonl") as writer:
        write(writer, EVENTS)
    views = StoreViews(
        tmp_path / "store", StoreIndex(tmp_path / "store", cache=tmp_path / "cache")
    )
    client = TestClient(application(views, Access()), base_url="http://localhost")
    address = f"/runs/set/{directory.name}"
    with at_work(directory):
        for text in (client.get(address).text, client.get(f"{address}?part=live").text):
            assert "n2 was killed" in text
            assert "one leader: two leaders" in text
    assert client.get(f"{address}?part=live").status_code == 204
    assert "did not finish" in client.get(address).text


def test_stale_read_is_shown_while_the_run_is_in_progress(tmp_path):
    (tmp_path / "spec.json").write_bytes(encode_op(TestSpec(workload="register")))
    steps = [("write", 1, 1), ("write", 2, 2), ("read", None, 1)]
    events = [
        Op(process=0, type=kind, f=f, key="x", value=value)
        for f, argument, answer in steps
        for kind, value in (("invoke", argument), ("ok", answer))
    ]
    with JsonlWriter(tmp_path / "history.jsonl") as writer:
        write(writer, events)
    run = LiveRun(tmp_path, watch_stored_run)
    deadline = time.monotonic() + 60
    while not (anomalies := run.status().anomalies) and time.monotonic() < deadline:
        time.sleep(0.05)
    run.close()
    assert [notice.text for notice in anomalies] == ['key "x" is not linearizable']
