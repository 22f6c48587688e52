"""A verdict names the node that went wrong, and the fault that led to it."""

import random

import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.campaigns.hunt.outcomes.findings import HuntTotals
from splitbrain.campaigns.hunt.tracking.records import Records
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.node_crash import NodeCrashChecker
from splitbrain.checkers.verdict import Anomaly, Result, Step
from splitbrain.checkers.workloads.leased_keys import LeasedKeysChecker
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import NodeFailed
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.bands import bands_of
from splitbrain.results.hunt_text import finding_lines
from splitbrain.results.hunts import Cause, FailedRun, Finding
from splitbrain.results.leaders import with_leaders
from splitbrain.results.suspects import Suspects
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

    def partition(self, verb, node, others):
        cut = [link for other in others for link in ([node, other], [other, node])]
        for _ in range(2):
            self.event(f"{verb}-partition", value={"parameters": {"leader": "n1", "cut": cut}})

    def election(self, node):
        return {"kind": "leader", "node": node, "time_ns": self.ops[-1].time_ns}

    def text(self, verdict="invalid", reason=None, events=(), spec=SPEC):
        result = Result(
            verdict=verdict, summary="", reason=reason, anomalies=tuple(self.anomalies)
        )
        return verdict_text(result, History(self.ops), spec, events=events)


def after_three_faults():
    run = Recording()
    run.fault("pause", "n2")
    run.fault("kill", "n2")
    run.fault("pause", "n3")
    return run


def with_stale_reads(readers):
    run = after_three_faults()
    for value, reader in enumerate(readers, 1):
        for node in sorted(set(NODES) - {reader}):
            run.call(node, "read", -1)
        run.report("stale-read", *run.call("n1", "write", value), *run.call(reader, "read", 0))
        run.fault("power", "n2")
    return run.text()


def test_the_fault_before_a_nodes_first_wrong_result_is_named():
    text = with_stale_reads(["n2"] * 4)
    assert str(text.suspect) == "n2 went wrong after kill on n2"
    assert dict(text.evidence)["node"].startswith("n2 ")
    assert "n2 was killed" in str(text)
    assert "paused" not in str(text)


def test_wrong_results_on_random_nodes_are_at_most_weak_evidence():
    draws = random.Random(1)
    texts = [with_stale_reads(draws.choices(NODES, k=draws.randint(1, 9))) for _ in range(100)]
    signs = [text.suspect.sign for text in texts if text.suspect]
    assert sum(sign not in (None, "recent-fault") for sign in signs) <= 5


@pytest.mark.parametrize(
    ("second_read", "suspect"),
    [(1, "n2 went wrong after pause on n2"), (0, "failed after kill on n1")],
)
def test_a_write_is_lost_on_one_node_or_on_all(second_read, suspect):
    run = Recording()
    run.fault("pause", "n1")
    write = run.call("n3", "write", 1)
    run.fault("kill", "n1")
    run.fault("pause", "n2")
    run.report("lost-write", *write, *run.call("n2", "read", 0))
    run.call("n3", "read", second_read)
    assert str(run.text().suspect) == suspect


@pytest.mark.parametrize("fails_over", [False, True])
def test_a_node_that_missed_a_write_is_named_unless_its_clients_use_other_nodes(fails_over):
    run = Recording()
    run.fault("kill", "n2", ["start"])
    run.call("n2", "read", 0, "ok" if fails_over else "fail")
    write = run.call("n1", "write", 1)
    run.fault("kill", "n2", ["stop"])
    run.report("stale-read", *write, *run.call("n2", "read", 0))
    assert ("node" in dict(run.text().evidence)) != fails_over


@pytest.mark.parametrize(
    ("kind", "picture"),
    [("node-crash", {"node": "n2"}), ("replica-divergence", {"node": "n2"})],
)
def test_a_checker_can_name_the_node(kind, picture):
    run = after_three_faults()
    run.report(kind, run.event("phase"), **picture)
    assert str(run.text().suspect).startswith("n2 went wrong after kill on n2")


@pytest.mark.parametrize("stuck", [["n2"], ["n2", "n3"]])
def test_a_single_stuck_node_is_named_with_the_fault_that_stopped_it(stuck):
    run = Recording()
    for fault, outcome in (("kill", "ok"), ("pause", "fail")):
        run.call("n2", "read", outcome=outcome)
        run.fault(fault, "n2")
    run.event("phase", value={"phase": "final"})
    for node in NODES:
        run.call(node, "read", outcome="fail" if node in stuck else "ok")
    suspect = run.text("unknown", "no-progress").suspect
    assert suspect is None if stuck[1:] else str(suspect) == "n2 went wrong after kill on n2"


@pytest.mark.parametrize(("leader", "suspect"), [("n3", "n3"), (None, "n2")])
def test_a_cluster_that_serves_nothing_points_to_its_next_leader(leader, suspect):
    run = Recording()
    run.call("n1", "write", 1)
    run.fault("kill", "n2")
    elections = [run.election(leader)] if leader else []
    run.event("phase", value={"phase": "final"})
    for node in NODES:
        run.call(node, "read", outcome="fail")
    run.event("phase", value={"phase": "end", "stuck": {"n2": []}})
    assert run.text("unknown", "no-progress", elections).suspect.node == suspect


def test_a_leader_is_not_idle_if_a_fault_struck_it_before_clients_tried_again():
    run = Recording()
    run.event("phase")
    elections = [run.election("n3")]
    run.call("n3", "write", 1)
    for _ in range(1000):
        run.event("sequence-step", value={})
    run.fault("kill", "n3")
    elections.append(run.election("n2"))
    run.event("phase", value={"phase": "final"})
    run.call("n2", "read", outcome="fail")
    assert run.text("unknown", "no-progress", elections).suspect.node == "n2"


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


def test_a_new_leader_is_named_instead_of_the_node_that_forwarded_its_result():
    run = Recording()
    write = run.call("n1", "write", 1)
    run.fault("kill", "n1")
    election = run.election("n3")
    run.report("stale-read", *write, *run.call("n2", "read", 0))
    run.call("n3", "read", 1)
    assert str(run.text(events=[election]).suspect) == "n3 went wrong after kill on n1"


def test_a_leader_that_is_observed_again_is_not_new():
    run = Recording()
    run.event("phase")
    elections = [run.election("n1")]
    run.fault("pause", "n2")
    write = run.call("n1", "write", 1)
    run.report("stale-read", *write, *run.call("n2", "read", 0))
    suspect = run.text(events=[*elections, run.election("n1")]).suspect
    assert (suspect.node, suspect.sign) == ("n2", "recent-fault")
    assert str(suspect).startswith("n2 may have gone wrong")


def test_a_leader_that_wakes_up_in_its_old_term_is_not_new():
    run = Recording()
    run.fault("pause", "n1", verbs=("start",))
    successor = run.election("n2") | {"term": 2}
    missed_write = run.call("n2", "write", 1)
    run.fault("pause", "n1", verbs=("stop",))
    run.report("stale-read", *missed_write, *run.call("n1", "read", 0))
    outdated_claim = run.election("n1") | {"term": 1}
    run.report("stale-read", *run.call("n1", "write", 2), *run.call("n2", "read", 1))
    suspect = run.text(events=[successor, outdated_claim]).suspect
    assert (suspect.node, suspect.sign) == ("n1", "recent-fault")


@pytest.mark.parametrize(
    ("unreachable", "node", "sign"),
    [(["n2", "n3"], "n1", "no-quorum"), (["n2"], "n3", "new-leader")],
)
def test_a_leader_is_named_if_it_acknowledged_a_write_without_a_majority(
    unreachable, node, sign
):
    run = Recording()
    run.partition("start", "n1", unreachable)
    write = run.call("n1", "write", 1)
    run.partition("stop", "n1", unreachable)
    election = run.election("n3")
    run.report_calls("lost-write", write, run.call("n3", "read", 0))
    suspect = run.text(events=[election]).suspect
    assert (suspect.node, suspect.sign, suspect.faults[0].fault) == (node, sign, "partition")


@pytest.mark.parametrize(
    ("fault", "target", "suspect"),
    [
        ("pause", "n1", "n2 went wrong after pause on n1"),
        ("kill", "n2", "n3 may have gone wrong after kill on n3"),
    ],
)
def test_a_repeated_write_points_to_its_node_unless_that_crashed(fault, target, suspect):
    run = Recording()
    fields = {"node": "n2", "key": 0, "value": 1}
    invocation = run.event("write", 1, "invoke", **fields)
    run.fault(fault, target)
    write = invocation, run.event("write", 1, "info", **fields)
    overwrite = run.call("n1", "write", 2)
    run.fault("kill", "n3")
    run.report_calls("write-applied-twice", write, overwrite, run.call("n3", "read", 1))
    assert str(run.text().suspect) == suspect


@pytest.mark.parametrize("restarted", ["n2", "n3"])
def test_either_of_two_conflicting_results_can_be_wrong(restarted):
    run = after_three_faults()
    run.fault("kill", restarted)
    run.fault("pause", "n1")
    run.report_calls("version-order", run.call("n2", "read", 1), run.call("n3", "read", 1))
    assert str(run.text().suspect).startswith(f"{restarted} may have gone wrong after kill")


@pytest.mark.parametrize(("last", "fits"), [("pause", True), ("kill", False)])
def test_a_known_bug_of_paused_leaders_must_fit_the_suspects(last, fits):
    run = Recording()
    run.fault("pause", "n1")
    write = run.call("n2", "write", 1)
    run.fault(last, "n1")
    run.report("stale-read", *write, *run.call("n1", "read", 0))
    history, result = History(run.ops), Result(verdict="invalid", summary="")
    bands = with_leaders(bands_of(history), (), NODES)
    evidence = Suspects(result, history, SPEC, bands, ()).evidence(run.anomalies[0])
    assert evidence.may_follow("pause")
    assert evidence.may_follow("pause", on_leader=True) == fits


def test_a_leader_has_no_quorum_while_the_other_nodes_are_paused():
    run = Recording()
    pause = {"targets": ["n2", "n3"], "parameters": {"leader": "n1"}}
    for _ in range(2):
        run.event("start-pause", value=pause)
    write = run.call("n1", "write", 1)
    for _ in range(150):
        run.event("phase")
    for _ in range(2):
        run.event("stop-pause", value=pause)
    run.report_calls("stale-read", write, run.call("n1", "read", 0))
    assert str(run.text().suspect) == "n1 went wrong after pause on n2, n3"


def test_replicas_that_all_differ_are_explained_by_the_first_anomaly():
    run = after_three_faults()
    run.report_calls("version-order", run.call("n1", "read", 1), run.call("n2", "read", 1))
    run.fault("kill", "n3")
    run.report("replica-divergence", run.event("phase"))
    text = run.text()
    assert "diverged" in text.headline
    assert str(text.suspect).startswith("n2 may have gone wrong after kill on n2")


@pytest.mark.parametrize("readers", [("n2", "n1"), ("n1", "n2")])
def test_a_replica_was_damaged_before_its_first_conflicting_result(readers):
    run = after_three_faults()
    run.report_calls("version-order", *(run.call(node, "read", 1) for node in readers))
    run.call("n1", "write", 2)
    run.fault("pause", "n2")
    run.report("replica-divergence", run.event("phase"), node="n2", entries=["key 0"])
    assert str(run.text().suspect) == "n2 went wrong after kill on n2"


def test_a_weak_sign_gives_way_to_an_earlier_anomaly():
    run = Recording()
    run.fault("pause", "n2")
    run.report_calls("version-order", run.call("n1", "read", 1), run.call("n2", "read", 1))
    run.fault("kill", "n3")
    run.report_calls("incompatible-order", run.call("n1", "read", 2), run.call("n3", "read", 3))
    text = run.text()
    assert "version" not in text.headline
    assert str(text.suspect).startswith("n2 may have gone wrong after pause on n2")


def test_the_leader_is_not_blamed_for_the_watches_of_other_nodes():
    run = Recording()
    run.event("phase")
    election = run.election("n1")
    run.fault("kill", "n1")
    write = run.call("n1", "write", 1)
    run.fault("compact", "n1")
    for node in ("n2", "n3"):
        run.report("lost-event", *write, *run.call(node, "poll"))
    suspect = run.text(events=[election]).suspect
    assert (suspect.node, suspect.faults[0].fault) == (None, "compact")


def test_a_wrong_failure_points_to_the_node_that_waited_for_the_leader():
    run = after_three_faults()
    fields = {"node": "n2", "key": 0, "value": 1}
    invocation = run.event("write", 1, "invoke", **fields)
    run.fault("pause", "n1")
    run.event("write", 1, "fail", **fields)
    run.fault("kill", "n3")
    run.report_calls(
        "failed-write-visible", (invocation, invocation), run.call("n3", "cas", [0, 2], "fail")
    )
    assert str(run.text().suspect) == "n2 went wrong after pause on n1"


def test_a_leader_that_is_observed_late_is_named_instead_of_its_crashed_predecessor():
    run = Recording()
    run.event("phase")
    first = run.election("n1")
    run.fault("pause", "n3")
    run.fault("kill", "n1")
    run.report("garbage-read", *run.call("n2", "read", 7))
    run.event("phase")
    suspect = run.text(events=[first, run.election("n3")]).suspect
    assert (suspect.node, suspect.faults[0].fault) == ("n3", "pause")


def test_a_leader_that_crashes_just_after_its_wrong_result_is_still_named():
    run = Recording()
    write = run.call("n1", "write", 1)
    run.fault("kill", "n1")
    first = run.election("n2")
    run.report("stale-read", *write, *run.call("n3", "read", 0))
    run.fault("kill", "n2")
    second = run.election("n3") | {"time_ns": 10**9}
    assert run.text(events=[first, second]).suspect.node == "n2"


@pytest.mark.parametrize(("leader", "suspect"), [("n2", "n2"), ("n3", "n3")])
def test_a_differing_replica_is_not_named_if_the_wrong_results_came_from_others(
    leader, suspect
):
    run = Recording()
    write = run.call("n1", "write", 1)
    run.fault("kill", "n1")
    election = run.election(leader)
    run.report("stale-read", *write, *run.call("n2", "read", 0))
    run.report("replica-divergence", run.event("phase"), node="n3")
    text = run.text(events=[election])
    assert "diverged" in text.headline
    assert text.suspect.node == suspect


def test_a_fault_of_an_earlier_play_is_shown_if_it_damaged_the_next_leader():
    run = Recording()
    write = run.call("n1", "write", 1)
    for fault, node in (("kill", "n2"), ("pause", "n1")):
        run.event("sequence-step", value={"sequence": fault, "variant": 0})
        run.fault(fault, node)
        run.event("sequence-step", value={"sequence": fault, "problem": ""})
    election = run.election("n2")
    run.report("stale-read", *write, *run.call("n3", "read", 0))
    lines = run.text(
        events=[election], spec=replace(SPEC, sequences=("kill", "pause"))
    ).evidence
    faults = [text for label, text in lines if label == "fault"]
    assert [text.split()[:3] for text in faults] == [
        ["n2", "was", "killed"],
        ["n1", "was", "paused"],
    ]


@pytest.mark.parametrize(("readers", "is_named"), [(["n1"], True), (["n3", "n1"], False)])
def test_a_former_leader_is_named_if_it_alone_returned_its_uncommitted_write(readers, is_named):
    run = Recording()
    run.partition("start", "n1", ["n2", "n3"])
    write = run.call("n1", "write", 1, "info")
    run.partition("stop", "n1", ["n2", "n3"])
    run.fault("pause", "n2")
    reads = [run.call(node, "read", 1) for node in readers]
    run.report_calls("stale-read", write, reads[-1], run.call("n2", "read", 0))
    suspect = run.text().suspect
    assert (suspect.node == "n1") == is_named
    if is_named:
        assert (suspect.sign, suspect.faults[0].fault) == ("uncommitted-write", "partition")


def test_a_restart_that_failed_is_the_suspect_of_its_crash():
    run = after_three_faults()
    restart = {"fault": "restart", "targets": ["all"]}
    run.event("start-restart", value=restart)
    run.report("node-crash", run.event("node-crash", node="n1"), node="n1")
    error = NodeFailed("n1", "exited with exit code 2 before it was ready")
    run.event("start-restart", value=restart, error=f"NodeFailed: {error}")
    assert str(run.text().suspect) == "n1 went wrong after restart on n1"


def test_a_cas_that_finds_its_own_value_points_to_the_node_that_retried_it():
    run = Recording()
    run.call("n1", "append", "a")
    fields = {"node": "n2", "key": 0, "value": ["a", "b"]}
    run.event("cas", 1, "invoke", **fields)
    run.fault("kill", "n1")
    run.event("cas", 1, "fail", **fields)
    run.call("n3", "read", "b")
    run.anomalies += sb.check(run.ops, model="kv").anomalies
    text = run.text()
    assert 'tried to write "b", but the cas failed' in str(text)
    assert str(text.suspect) == "n2 went wrong after kill on n1"


def test_a_duplicate_list_element_points_to_the_node_that_received_its_append():
    run = Recording()
    fields = {"node": "n2", "value": [["append", 0, 1]]}
    run.event("txn", 1, "invoke", **fields)
    run.fault("kill", "n1")
    run.event("txn", 2, "invoke", node="n3", value=[["r", 0, None]])
    run.event("txn", 2, "ok", node="n3", value=[["r", 0, [1, 1]]])
    run.event("txn", 1, "ok", **fields)
    run.anomalies += sb.check(run.ops, txn="list-append").anomalies
    text = run.text()
    assert "T2 appended 1 only once" in str(text)
    assert str(text.suspect) == "n2 went wrong after kill on n1"


def test_a_lost_list_element_is_dated_by_the_first_read_that_missed_it():
    run = Recording()
    write = run.call("n1", "txn", [["append", 0, 1]])
    run.fault("pause", "n1")
    run.call("n2", "txn", [["r", 0, [1]]])
    elections = []
    for fault, old, new in (("kill", "n1", "n2"), ("power", "n2", "n3")):
        run.fault(fault, old)
        elections.append(run.election(new))
        for _ in range(600):
            run.event("phase")
        read = run.call(new, "txn", [["r", 0, []]])
        for _ in range(600):
            run.event("phase")
    run.report_calls("lost-write", write, read)
    run.anomalies[0] = replace(run.anomalies[0], key=0)
    assert str(run.text(events=elections).suspect) == "n2 went wrong after kill on n1"


@pytest.mark.parametrize(("write", "right", "wrong"), [("put", [], [1]), ("detach", [1], [])])
def test_a_wrong_revocation_points_to_a_crash_since_the_key_was_written(write, right, wrong):
    run = Recording()
    run.call("n1", "grant")
    run.call("n1", write, 1)
    run.fault("kill", "n2")
    run.fault("pause", "n2")
    run.call("n1", "revoke")
    for _ in range(4):
        run.call("n1", "read", right)
        run.call("n3", "read", right)
        run.call("n2", "read", wrong)
    run.anomalies += LeasedKeysChecker().check(History(run.ops), {}, Budget()).anomalies
    suspect = run.text().suspect
    assert (suspect.node, suspect.faults[0].fault) == ("n2", "kill")


@pytest.mark.parametrize(
    ("observed", "first"), [("the node exited: I/O error", "disk-error"), ("3 errors", "pause")]
)
def test_a_disk_fault_counts_as_a_crash_if_the_node_exited(observed, first):
    run = Recording()
    proof = [{"target": "n2", "effective": True, "observed": observed}]
    for verb in ("start", "start", "stop", "stop"):
        run.event(f"{verb}-disk-error", value={"targets": ["n2"], "proof": proof})
    run.fault("pause", "n2")
    run.report("replica-divergence", run.event("phase"), node="n2")
    assert run.text().suspect.faults[0].fault == first


def test_a_frequent_bug_does_not_displace_the_run_of_another_sequence(tmp_path):
    runs = [FailedRun(seed=seed, faults=(f"fault-{seed // 2}",)) for seed in range(30)]
    runs.append(FailedRun(seed=99, sequence="blackout", directory="rare"))
    for run in runs:
        found = Finding(cause=Cause("lost-write", "", "register"), spec=SPEC, examples=(run,))
        Records(tmp_path).add(HuntTotals(findings={found.key: found}))
    (finding,) = Records(tmp_path).read().findings.values()
    assert sorted(run.seed for run in finding.examples) == [*range(0, 22, 2), 99]
    assert "rare/report.html" in "".join(finding_lines([[finding]]))
