"""What a verdict and a report state about faults, and how they explain a failure."""

from pathlib import Path

import pytest

import splitbrain as sb
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.verdict import Anomaly, Result, Step
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.results.bands import Application, target_label
from splitbrain.results.leaders import with_leaders
from splitbrain.results.report.advice import advice_for
from splitbrain.results.report.frame import frame_of
from splitbrain.results.report.problems import failures_of
from splitbrain.results.verdict_text import anomaly_text, verdict_text

OWN_SERVICE = str(Path(__file__).parents[2] / "examples/own_service/own_service.py")


def role(node, kind="leader", time_ns=1, term=1, **fields):
    return {"time_ns": time_ns, "node": node, "kind": kind, "term": term, **fields}


def query(*leaders):
    return {"kind": "fault-leaders", "op": 7, "leaders": list(leaders)}


@pytest.mark.parametrize(
    ("recorded", "events", "clause"),
    [
        (None, [], ""),
        ("n1", [], " when it was the leader"),
        ("n2", [role("n1")], " when n2 was the leader"),
        (None, [role("n1"), role("n2", time_ns=11, term=2)], " when it was the leader"),
        (None, [role("n1"), role("n2", term=2)], " when n2 was the leader"),
        ("n1", [query(), role("n2", time_ns=11)], " when the leader was unknown"),
        ("n2", [query("n2", "n1")], " when n1 and n2 were leaders"),
        ("n2", [role("n2"), role("n1", region=4)], " when it led 1 of the 2 shards"),
        (None, [role("n1", "pd-leader")], " when it was the pd leader"),
    ],
)
def test_a_fault_names_the_leader_at_its_start(recorded, events, clause):
    parameters = {"leader": recorded}
    kill = Application(
        fault="kill", start_ns=10, targets=("n1",), ops=(7,), parameters=parameters
    )
    band, _ = with_leaders(
        [kill, Application(fault="delay", start_ns=20)], events, ("n1", "n2")
    )
    assert band.leader_clause == clause
    assert ("(leader)" in target_label(band)) == (" it " in clause or "n1" in clause)


def test_the_report_of_a_plugin_names_the_leader_and_the_next_commands(tmp_path):
    result = sb.run(
        "register", system="own-service", load=[OWN_SERVICE], on="sim", nodes=2, seed=1,
        time_limit=1.5, rate=40, faults=[(0, None, "clock-jump", "n2", {"delta_ms": 500})],
        options={"own-service.stale": True, "min-response-fraction": 0.5}, results_dir=tmp_path,
    )  # fmt: skip
    assert result.invalid
    assert "when n1 was the leader" in str(result)
    page = result.report.read_text()
    assert f"splitbrain shrink {result.directory} --load" in page
    assert " --pdb n" in page
    assert "answered-share" not in page + result.repeat_command


@pytest.mark.parametrize("time_limit", [3, 6])
def test_the_verdict_names_scheduled_faults_after_the_time_limit(time_limit):
    result = sb.run(
        "register", on="sim", nodes=3, seed=1, rate=20, time_limit=time_limit,
        faults=[(3, 3.5, "kill", "n1"), (6, 60, "kill", "n2")], results_dir=None,
    )  # fmt: skip
    assert result.valid, str(result)
    line = "1 of 2 scheduled faults, because the main phase ended first (--time-limit 3): kill at 6 s"
    assert line in str(result) if time_limit == 3 else "scheduled fault" not in str(result)


def test_a_run_without_faults_does_not_mention_a_heal():
    result = Result.of("unknown", Statement(conditions=("no-fault",)), reason="no-progress")
    assert "no fault was injected" in verdict_text(result).headline


def test_a_step_names_its_node_once():
    history = History(Op(process=n, type="invoke", f="read", node=f"n{n}") for n in (0, 1))
    steps = tuple(Step(op=n, time_ns=n, text=f"process {n} (via n{n}) read") for n in (0, 1))
    text = anomaly_text(Anomaly(kind="lost-event", explanation="", steps=steps), history)
    assert str(text).count("via") == 2


def test_a_value_that_reappears_is_not_only_blamed_on_retries():
    causes = " ".join(advice_for("write-applied-twice").causes)
    assert all(text in causes for text in ("uncommitted", "resent", "outdated copy"))


@pytest.mark.parametrize(
    ("error", "is_harness_problem"),
    [
        ("TimeoutError", False),
        ("no-client: ConnectionRefusedError: [Errno 111]", False),
        ("URLError: <urlopen error timed out>", False),
        ("KeyError: 'timed out'", True),
        ("RpcError: bad frame", True),
    ],
)
def test_timeouts_are_not_problems_of_the_harness(error, is_harness_problem):
    ops = [
        Op(process=0, type="invoke", f="read"),
        Op(process=0, type="info", f="read", error=error),
    ]
    assert failures_of(frame_of(History(ops)))[0].unforeseen == is_harness_problem
