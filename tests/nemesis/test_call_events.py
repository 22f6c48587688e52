"""Faults that wait for a call between nodes."""

import json
from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.errors import NotInstalled, SplitbrainError
from splitbrain.nemesis.triggers.events import Event, split_points
from tests.systems.test_stacks import stack

SHOP = Path(__file__).parents[2] / "examples/shop/stack.py"
WRITE = "web->log POST /queue-?/?"


@pytest.fixture
def run(tmp_path):
    def call(system, *faults, workload="queue", **given):
        if faults:
            given["faults"] = tmp_path / "schedule.jsonl"
            given["faults"].write_text("\n".join(map(json.dumps, faults)))
        defaults = {
            "on": "local",
            "time_limit": 3,
            "rate": 40,
            "seed": 1,
            "results_dir": tmp_path,
        }
        try:
            return sb.run(workload, system=system, **defaults | given)
        except NotInstalled as error:
            pytest.skip(str(error))

    return call


def waiting(fault, at, start_s=0.0, stop_s=2.5, **parameters):
    start = {"f": f"start-{fault}", "parameters": {"at": at, **parameters}}
    return (
        {"time_ns": int(start_s * 1e9), "id": fault, **start},
        {"time_ns": int(stop_s * 1e9), "id": fault, "f": f"stop-{fault}"},
    )


def struck(result):
    starts = (it for it in result.faults if it.f.startswith("start-"))
    return {it.f.removeprefix("start-"): it for it in starts if "event" in it.parameters}


@pytest.mark.parametrize(
    ("point", "signature", "is_match"),
    [
        ("after-request", "GET k", True),
        ("after-request(=> empty)", "GET k", False),
        ("after-request(GET)", "GET k", False),
        ("after-request(GET ?)", "GET k", False),
        ("after-request(web-2->* GET *)", "GET k", True),
        ("after-request(web-1->db GET *)", "GET k", False),
        ("after-request(web->db COMMIT[INSERT t, x] => data)#2", "COMMIT[INSERT t, x]", True),
        ("after-request(SELECT * FROM t)", "SELECT a FROM t", True),
        ("after-request(web->db SELECT * FROM t => data)#1", "SELECT a FROM t", False),
        ("after-request(web->db SELECT count(*) FROM t)#1", "SELECT count(*) FROM t", True),
        ("after-request(*a->>? FROM t)", "SELECT a->>? FROM t", True),
    ],
)
def test_a_pattern_matches_the_whole_call(point, signature, is_match):
    pattern = Event.parse(point).call_pattern
    assert pattern.matches(["web-2", "web"], ["db-1", "db"], signature, "data") == is_match


def test_a_shortened_signature_may_have_unpaired_parentheses():
    points = (
        "before-request(a->b INSERT INTO t (x, y... #1f)#1",
        "before-request(a->b SELECT ...x), f(y), z)#2",
        "after-request(GET *)",
        "restart",
    )
    assert split_points(",".join(points)) == points


@pytest.mark.parametrize(
    ("at", "settings", "message"),
    [
        ("after-request(wbe->log *)", {}, "unknown service 'wbe'.*web"),
        ("after-request(log->web *)", {}, "log does not receive the address of web"),
        ("after-request(client->web *)", {}, "clients are not events"),
        ("after-request(web->log)", {}, r"write 'web->log \*'"),
        ("after-request(* => ok)", {}, "data, empty or error"),
        ("before-request(* => data)", {}, "no reply before the request"),
        ("before-request", {"nemesis": "lost-reply"}, "Use after-request"),
        ("after-request", {"nemesis": "late-request"}, "Use before-request"),
        ("after-request", {"options": {"proxies": False}}, "Remove --option proxies=false"),
        ("after-request", {"system": "minitikv", "on": "sim"}, "Use --on local"),
        ("after-request", {"system": "minitikv"}, "calls of minitikv cannot be recognized"),
        ("after-request", {"system": "redis", "nodes": 1}, "single node"),
    ],
)
def test_an_impossible_wait_is_rejected_before_the_run(run, at, settings, message):
    settings = {"system": stack(), "nemesis": "kill", **settings}
    settings["options"] = {"at": at, **settings.get("options", {})}
    workload = "register" if isinstance(settings["system"], str) else "queue"
    with pytest.raises(SplitbrainError, match=message):
        run(settings.pop("system"), workload=workload, **settings)


@pytest.mark.processes
@pytest.mark.parametrize(
    ("system", "kinds"), [("shop", set()), ("buggy-shop", {"lost-element"})]
)
def test_a_worker_is_killed_just_after_its_acknowledgment(run, system, kinds):
    options = {"at": "after-request(worker->queue LREM * => data)#2"}
    result = run(system, load=[SHOP], nemesis="kill", nemesis_interval=1, options=options)
    assert (result.kinds, result.valid) == (kinds, not kinds), result
    kill = struck(result)["kill"]
    assert kill.targets == ("worker-1",)
    assert kill.parameters["at"] == "after-request(worker->queue LREM working => data)#2"
    event = "worker-1 was about to receive the reply of queue-1 to LREM working"
    assert event in (result.directory / "report.html").read_text()
    assert kinds or event in str(result)


@pytest.mark.deep
@pytest.mark.processes
def test_faults_that_wait_together_each_affect_one_call(run):
    """The front end retries, so only the write whose reply was lost is stored twice."""
    system = stack(env={"RETRY": "1"})
    result = run(
        system,
        *waiting("lost-reply", f"after-request({WRITE} => data)#4"),
        *waiting("dropped-request", f"before-request({WRITE})#12"),
        # Witness keys and the check of the clients would add lines to the log.
        options={"keep-data": True, "check-durability": False, "verify-clients": False},
    )
    assert result.valid, result
    faults = struck(result)
    assert [it.targets for it in faults.values()] == [("web/log",)] * 2
    (log,) = (it for it in result.directory.rglob("log") if it.is_file())
    lines = log.read_text().split()
    assert [n for n, line in enumerate(lines) if lines.count(line) > 1][:1] == [3]
    assert len(lines) == len(set(lines)) + 1

    replay = run(system, faults=result.directory / "faults.jsonl")
    assert {name: it.parameters["at"] for name, it in struck(replay).items()} == {
        name: it.parameters["at"] for name, it in faults.items()
    }


@pytest.mark.processes
@pytest.mark.deep
@pytest.mark.parametrize("fault", ["pause", "late-request"])
def test_a_held_request_arrives_after_later_ones(run, fault):
    result = run(
        stack(),
        *waiting(fault, f"before-request({WRITE})#1"),
        options={"keep-data": True},
    )
    assert result.valid, result
    (log,) = (it for it in result.directory.rglob("log") if it.is_file())
    first = next(op for op in result.history if op.f == "enqueue")
    assert log.read_text().split().index(f"/queue-{first.key}/{first.value}") > 10


@pytest.mark.processes
@pytest.mark.deep
def test_probes_trigger_nothing_and_a_missed_call_is_unknown(run):
    slow = {"rate_kbps": 800}
    result = run(
        stack(),
        *waiting("kill", "before-request(bytes)"),
        {"time_ns": 2 * 10**8, "f": "start-rate", "targets": ["web-1"], "parameters": slow},
    )
    assert result.verdict == "unknown", result
    assert "no fault was triggered by before-request(bytes)" in str(result)


@pytest.mark.processes
def test_a_sequence_crashes_a_caller_at_its_request(run, tmp_path):
    plugin = tmp_path / "acknowledgment.py"
    plugin.write_text(
        "import splitbrain as sb\n"
        "@sb.sequence(needs=('kill', 'lost-reply'), requests=True)\n"
        "async def acknowledged(play):\n"
        "    with play.load(of='writes'):\n"
        "        await play.inject('lost-reply', at='after-request(worker->db INSERT *)')\n"
        "    await play.crash_during('worker', play.writes(20), at='after-request(LREM *)')\n"
        "FAULT_SEQUENCES = {'acknowledged': acknowledged}\n"
    )
    result = run(
        "buggy-shop",
        load=[SHOP, plugin],
        sequences="acknowledged",
        nemesis="kill,lost-reply",
        time_limit=20,
        options={"sequence-rounds": 1},
    )
    assert result.kinds == {"lost-element"}, result
    assert [it.targets for it in struck(result).values()] == [("worker/db",), ("worker-1",)]


@pytest.mark.processes
def test_a_random_kill_of_all_nodes_stays_in_the_service_of_the_caller(run):
    options = {"at": f"after-request({WRITE})"}
    result = run(
        stack(),
        nemesis="kill",
        nemesis_interval=0.3,
        time_limit=5,
        seed=501322,
        options=options,
    )
    kills = [it for it in result.faults if it.f == "start-kill" and "event" in it.parameters]
    assert kills
    assert [it for it in kills if it.parameters["node"] not in it.targets] == []
