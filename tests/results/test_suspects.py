"""A verdict names a node only if the failure was observed on that node alone."""

import random

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.node_crash import NodeCrashChecker
from splitbrain.checkers.runs.replica_comparison import ComparisonChecker
from splitbrain.checkers.verdict import Anomaly, Result, Step
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import NodeFailed
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.hunts import Cause, FailedRun, Finding
from splitbrain.results.stored_result import Suspect
from splitbrain.results.suspects.symptoms import observed_nodes, wrong_result
from splitbrain.results.verdict_text import verdict_text

NODES = ("n1", "n2", "n3")
SPEC = TestSpec(workload="register", nodes=NODES)


class Recording:
    """A history with one event per millisecond. The leader is n1."""

    def __init__(self):
        self.ops, self.anomalies = [], []

    def event(self, f, process=NEMESIS, type_="info", **fields):
        index = len(self.ops)
        self.ops.append(
            Op(index=index, time_ns=index * 10**6, process=process, type=type_, f=f, **fields)
        )
        return index

    def call(self, node, f, value=None, outcome="ok"):
        return tuple(
            self.event(f, NODES.index(node), type_, node=node, key=0, value=value)
            for type_ in ("invoke", outcome)
        )

    def fault(self, name, node, verbs=("start", "stop")):
        for verb in sorted(verbs * 2):
            self.event(
                f"{verb}-{name}", value={"targets": [node], "parameters": {"leader": "n1"}}
            )

    def report(self, kind, *ops, **picture):
        self.anomalies.append(Anomaly(kind=kind, explanation=kind, ops=ops, picture=picture))

    def report_calls(self, kind, *calls):
        """Report an anomaly whose evidence has a line for each call."""
        ops = tuple(index for call in calls for index in call)
        steps = tuple(Step(end, self.ops[end].time_ns, kind) for _, end in calls)
        self.anomalies.append(Anomaly(kind=kind, explanation=kind, ops=ops, steps=steps))

    def text(self, verdict="invalid", reason=None, spec=SPEC):
        result = Result(
            verdict=verdict, summary="", reason=reason, anomalies=tuple(self.anomalies)
        )
        return verdict_text(result, History(self.ops), spec)


def named(text):
    return text.suspect and (text.suspect.node, text.suspect.sign)


def faults_of(text, label="fault"):
    return [" ".join(line.split()[:3]) for each, line in text.evidence if each == label]


def with_wrong_reads(
    readers, *, kind="stale-read", writers=("n1", "n3"), traffic=NODES, run=None
):
    run = run or Recording()
    for value, reader in enumerate(readers, 1):
        for node in traffic * 5:
            run.call(node, "read", value - 1)
        write = run.call(writers[value % len(writers)], "write", value)
        run.report_calls(kind, write, run.call(reader, "read", 0))
    return run


def test_a_node_that_returned_all_wrong_results_is_named():
    text = with_wrong_reads(["n2"] * 6).text()
    assert named(text) == ("n2", "wrong-results")
    assert dict(text.evidence)["detail"].startswith("n2 returned the wrong results")
    assert text.suspect.faults == ()


@pytest.mark.parametrize(
    ("readers", "changes"),
    [
        pytest.param(["n2"] * 3, {}, id="small-sample"),
        pytest.param(["n2"] * 8 + ["n1"], {}, id="another-node-is-wrong"),
        pytest.param(["n2"] * 8, {"traffic": ("n2",)}, id="no-other-node-responds"),
        pytest.param(["n2"] * 8, {"writers": ("n1",)}, id="the-writer-may-be-wrong"),
        pytest.param(["n2"] * 8, {"kind": "version-order"}, id="either-result-may-be-wrong"),
    ],
)
def test_wrong_results_that_do_not_single_out_a_node(readers, changes):
    assert with_wrong_reads(readers, **changes).text().suspect is None


def test_nodes_that_forward_the_wrong_results_of_a_leader_are_rarely_named():
    draws = random.Random(1)
    runs = (with_wrong_reads(draws.choices(NODES, k=draws.randint(1, 7))) for _ in range(100))
    assert sum(run.text().suspect is not None for run in runs) <= 1


@pytest.mark.parametrize("fails_over", [False, True])
def test_a_node_is_not_named_if_its_clients_use_other_nodes(fails_over):
    run = Recording()
    run.fault("kill", "n2", ["start"])
    run.call("n2", "read", 0, "ok" if fails_over else "fail")
    run.fault("kill", "n2", ["stop"])
    assert (with_wrong_reads(["n2"] * 6, run=run).text().suspect is None) == fails_over


def test_an_anomaly_inherits_nothing_from_other_kinds():
    run = Recording()
    run.fault("kill", "n2")
    with_wrong_reads(["n2"] * 6, run=run)
    run.report("node-crash", run.event("node-crash", node="n2"), node="n2")
    write = run.call("n1", "write", 9)
    for fault, node in (("pause", "n1"), ("power", "n3"), ("kill", "n3"), ("kill", "n1")):
        run.fault(fault, node)
    run.report_calls("lost-write", write, run.call("n2", "read", 0))
    text = run.text()
    assert text.headline.startswith("lost write")
    assert text.suspect is None
    assert faults_of(text) == ["n1 was paused", "n3 was powered", "n1 was killed"]
    assert "... 1 more fault ..." in str(text)


@pytest.mark.parametrize(
    ("values", "restarted", "dissenters", "is_named"),
    [
        (["aba"], ["n1", "n2"], ("n2",), True),
        (["aba"], ["n1", "n3"], ("n2",), False),
        (["aba", "aba", "aab"], [], ("n2", "n3"), False),
        (["aba", "abc"], [], NODES, False),
    ],
)
def test_a_replica_is_named_if_it_alone_differs_from_one_that_never_restarted(
    values, restarted, dissenters, is_named
):
    run = Recording()
    for node in restarted:
        run.fault("kill", node)
    differences = {
        f"key {n}": dict(zip(NODES, each, strict=True)) for n, each in enumerate(values)
    }
    rounds = [{"time_ns": 10**9, "differences": differences}] * 3
    run.event("phase", value={"replica-comparison": {"nodes": 3, "rounds": rounds}})
    run.anomalies += ComparisonChecker().check(History(run.ops), {}, Budget()).anomalies
    assert observed_nodes(run.anomalies[0], run.ops) == dissenters
    text = run.text()
    assert named(text) == (("n2", "replica") if is_named else None)
    assert not faults_of(text)


@pytest.mark.parametrize("has_served", [False, True])
def test_a_failed_restart_follows_the_fault_that_stopped_the_node(has_served):
    run = Recording()
    for fault, node in (("power", "n2"), ("pause", "n1")):
        run.event("sequence-step", value={"sequence": fault, "variant": 0})
        run.call("n2", "read", outcome="ok" if has_served else "fail")
        run.fault(fault, node)
        run.event("sequence-step", value={"sequence": fault, "problem": ""})
    run.report("node-crash", run.event("node-crash", node="n2"), node="n2")
    text = run.text(spec=replace(SPEC, sequences=("power", "pause")))
    assert named(text) == ("n2", "crash")
    assert [each.fault for each in text.suspect.faults] == ([] if has_served else ["power"])
    assert faults_of(text) == [
        "n1 was paused" if has_served else "n2 was powered",
        "the fault sequence",
    ]
    assert text.sequence == ("pause" if has_served else "power")


def test_a_crash_lists_the_last_fault_on_its_node_beside_the_active_ones():
    run = Recording()
    run.fault("pause", "n2")
    run.fault("kill", "n1", ["start"])
    run.report("node-crash", run.event("node-crash", node="n2"), node="n2")
    assert faults_of(run.text()) == ["n2 was paused", "n1 was killed"]


def test_a_restart_that_reported_an_error_is_listed_with_the_crash():
    run = Recording()
    run.fault("kill", "n1")
    restart = {"fault": "restart", "targets": ["all"]}
    run.event("start-restart", value=restart)
    run.report("node-crash", run.event("node-crash", node="n1"), node="n1")
    error = NodeFailed("n1", "exited with exit code 2 before it was ready")
    run.event("start-restart", value=restart, error=f"NodeFailed: {error}")
    assert [(f.fault, f.nodes) for f in run.text().suspect.faults] == [("restart", ("n1",))]


@pytest.mark.parametrize("stuck", [["n2"], ["n2", "n3"], NODES])
def test_a_stuck_node_is_named_only_if_all_others_recovered(stuck):
    run = Recording()
    for fault, outcome in (("pause", "ok"), ("kill", "fail")):
        run.fault(fault, "n2")
        run.call("n2", "read", outcome=outcome)
    run.event("phase", value={"phase": "final"})
    for node in NODES:
        run.call(node, "read", outcome="fail" if node in stuck else "ok")
    run.event("phase", value={"phase": "end", "stuck": {"n2": []}})
    text = run.text("unknown", "no-progress")
    assert named(text) == (None if stuck[1:] else ("n2", "stuck"))
    assert faults_of(text) == ([] if len(stuck) == 2 else ["n2 was killed"])


def test_the_wrong_result_of_a_visible_failed_write_is_its_failure():
    run = Recording()
    write = run.call("n2", "write", 1, "fail")
    run.report_calls("failed-write-visible", write, run.call("n3", "read", 1))
    assert wrong_result(run.anomalies[0], run.ops).index == write[1]


def test_the_guess_of_an_earlier_version_is_decoded_but_not_shown():
    stored = b'{"node": "n3", "sign": "new-leader", "time_ns": 1, "faults": []}'
    suspect = msgspec.json.decode(stored, type=Suspect)
    assert (suspect.node, str(suspect)) == ("n3", "")
    assert FailedRun(seed=1, sequence="a", suspect=suspect).title == "sequence a"


@pytest.mark.parametrize(
    ("log", "signature"),
    [
        (
            ["2024-01-02 03:04:05.6 C | wal: bad 8e9e05c52164694d in /a/b", "bye"],
            "wal: bad # in #",
        ),
        (['{"level":"fatal","ts":"1","msg":"bad","error":"EOF","stacktrace":"x"}'], "bad: EOF"),
        (["F0102 03:04:05.678901   17 db.go:9] bad", "goroutine 1"], "db.go:9] bad"),
        (["[7] 2024/01/02 03:04:05.6 [FTL] bad"], "bad"),
        (["FATAL:  bad", "FATAL:  the database system is starting up"], "bad"),
        (["2024/01/02 03:04:05 ready", "2024/01/02 03:04:05 bad"], "bad"),
        (
            [
                "java.lang.RuntimeException: cannot start",
                "Caused by: java.io.IOException: bad epoch in /a/b",
                "\tat a.B.load(B.java:9)",
                "[main] ERROR a.B - Exiting JVM",
            ],
            "java.io.IOException: bad epoch in #",
        ),
        (["FATAL: old", "-- start 2 of db", "2024/01/02 03:04:05 [INF] bad"], "exit code 1"),
    ],
)
def test_an_exit_quotes_the_fatal_log_line_or_else_the_last(log, signature):
    run = Recording()
    run.event("node-crash", node="n2", value={"reason": "exit code 1", "log": log})
    result = NodeCrashChecker().check(History(run.ops), {}, Budget())
    assert result.anomalies[0].crash_signature == signature
    text = str(verdict_text(result))
    assert "bad" in text
    assert "exit code 1" in text


def test_a_frequent_bug_does_not_displace_the_run_of_another_sequence(tmp_path):
    runs = [FailedRun(seed=seed, faults=(f"fault-{seed // 2}",)) for seed in range(30)]
    runs.append(FailedRun(seed=99, sequence="blackout", directory="rare"))
    for run in runs:
        found = Finding(cause=Cause("lost-write", "", "register"), spec=SPEC, examples=(run,))
        Records(tmp_path).add(HuntTotals(findings={found.key: found}))
    (finding,) = Records(tmp_path).read().findings.values()
    assert sorted(run.seed for run in finding.examples) == [*range(0, 22, 2), 99]
