"""Composing checkers, counting operations, node crashes, and times in explanations."""

import re

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import compose, merge
from splitbrain.checkers.isolation.checker import ListAppendChecker
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.runs.lost_table import LostTableChecker, misses_table
from splitbrain.checkers.runs.node_crash import NodeCrashChecker
from splitbrain.checkers.runs.stats import StatsChecker
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Anomaly, Result, worst
from splitbrain.errors import HarnessError, RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op

from .scripts import scripted


class Fixed:
    def __init__(self, verdict, **fields):
        self.result = Result(verdict=verdict, summary=f"reports {verdict}", **fields)

    def check(self, history, options, budget):
        return self.result


class Crashing:
    def check(self, history, options, budget):
        raise KeyError("oops")


def check(checker, ops=()):
    return checker.check(History(ops), {}, Budget(5))


def test_invalid_is_worse_than_unknown_and_unknown_than_valid():
    assert worst([UNKNOWN, INVALID, VALID]) == INVALID
    assert worst([VALID, UNKNOWN]) == UNKNOWN


def test_compose_keeps_the_worst_verdict_and_all_evidence():
    bad = Fixed(INVALID, anomalies=(Anomaly(kind="stale-read", explanation="e"),), kernel="k")
    result = check(compose({"a": Fixed(VALID), "b": Fixed(UNKNOWN, reason="budget"), "c": bad}))
    assert result.verdict == INVALID
    assert result.summary == "reports invalid"
    assert [a.kind for a in result.anomalies] == ["stale-read"]
    assert list(result.checkers) == ["a", "b", "c"]
    assert result.kernel == "k"
    assert result.reason is None


def test_checker_crash_is_unknown_and_hides_no_anomaly():
    result = check(compose({"x": Crashing(), "y": Fixed(VALID)}))
    assert (result.verdict, result.reason) == (UNKNOWN, "checker-crashed")
    assert "KeyError" in result.checkers["x"].stats["traceback"]
    assert "crashed" in result.summary
    evidence = (Anomaly(kind="stale-read", explanation="e"),)
    bad = Fixed(INVALID, anomalies=evidence)
    assert check(compose({"x": Crashing(), "y": bad})).verdict == INVALID


class Returning:
    def __init__(self, returned):
        self.returned = returned

    def check(self, history, options, budget):
        return self.returned


EVIDENCE = (Anomaly(kind="stale-read", explanation="e", ops=(0,)),)


@pytest.mark.parametrize(
    ("returned", "expected_text"),
    [
        (None, "it returned None, not a Result"),
        ({"valid?": True}, "not a Result"),
        (
            Result(verdict="fine", summary="s"),
            ("must be valid, invalid or unknown, not 'fine'"),
        ),  # type: ignore[arg-type]
        (Result(verdict=INVALID, summary="s"), "an invalid verdict needs at least one anomaly"),
        (Result(verdict=UNKNOWN, summary="s"), "an unknown verdict needs a reason"),
        (Result(verdict=VALID, summary="s", stats={"a": object()}), "stats cannot be written"),
        (
            Result(
                verdict=INVALID,
                summary="s",
                anomalies=(Anomaly(kind="", explanation="", ops=(7,), key=object()),),
            ),
            "are not in the history: 7",
        ),
        (
            Result(
                verdict=VALID,
                summary="s",
                checkers={"inner": Result(verdict=INVALID, summary="s")},
            ),
            "part inner: an invalid verdict needs at least one anomaly",
        ),
    ],
)
def test_malformed_result_is_reported_with_its_checker(returned, expected_text):
    ops = [Op(process=0, type="invoke", f="read")]
    broken = Returning(returned)
    with pytest.raises(HarnessError) as caught:
        check(compose({"theirs": broken, "y": Fixed(VALID)}), ops)
    assert expected_text in str(caught.value)
    assert "checker theirs, Returning (" in str(caught.value)
    assert "test_verdicts.py:" in str(caught.value)
    result = check(compose({"theirs": broken, "y": Fixed(INVALID, anomalies=EVIDENCE)}), ops)
    assert (result.verdict, result.anomalies) == (INVALID, EVIDENCE)
    assert result.checkers["theirs"].reason == "broken-contract"


def test_malformed_steps_are_reported():
    anomaly = Anomaly(kind="stale-read", explanation="e", steps=("process 1 read 3",))
    with pytest.raises(HarnessError, match="the steps of anomaly 0 must be Step objects"):
        check(compose({"theirs": Fixed(INVALID, anomalies=(anomaly,))}))


def test_all_problems_of_results_are_reported_together():
    anomaly = Anomaly(kind="", explanation="", ops=(7, 8), key=object())
    broken = Result(verdict=INVALID, summary="s", anomalies=(anomaly,), stats={"a": object()})
    with pytest.raises(HarnessError) as caught:
        check(compose({"one": Returning(broken), "two": Returning(None)}))
    for expected_text in ("needs a kind", "no explanation", "are not in the history: 7, 8",
                          "key of anomaly 0", "stats cannot", "checker two"):  # fmt: skip
        assert expected_text in str(caught.value)


def test_request_error_is_raised_again():
    ops = [Op(process=0, type="invoke", f="frobnicate")]
    with pytest.raises(RequestError, match="frobnicate"):
        check(compose({"l": LinearizableChecker("register")}), ops)


def test_a_malformed_request_does_not_hide_an_anomaly():
    ops = [Op(process=0, type="invoke", f="frobnicate")]
    anomaly = Anomaly(kind="node-crash", explanation="n1 crashed")
    bad = Fixed(INVALID, anomalies=(anomaly,))
    for parts in ({"l": LinearizableChecker("register"), "n": bad},
                  {"n": bad, "l": LinearizableChecker("register")}):  # fmt: skip
        result = check(compose(parts), ops)
        assert (result.verdict, result.anomalies) == (INVALID, (anomaly,))
        assert "frobnicate" in result.checkers["l"].summary


def test_composition_of_no_checkers_is_valid():
    assert merge({}).verdict == VALID
    assert check(compose({})).summary == "nothing to check"


def test_stats_count_operations_by_function_and_outcome():
    ops = [
        Op(process=0, type="invoke", f="read"),
        Op(process=1, type="invoke", f="write", value=1),
        Op(process=-1, type="info", f="start-kill"),
        Op(process=0, type="ok", f="read", value=1),
        Op(process=1, type="fail", f="write", value=1, error="no-leader: n1"),
        Op(process=0, type="invoke", f="read"),
    ]
    result = check(StatsChecker(), ops)
    assert result.verdict == VALID
    assert result.stats["total"] == {"invoke": 3, "ok": 1, "fail": 1, "info": 1}
    assert result.stats["by_f"]["read"] == {"invoke": 2, "ok": 1, "fail": 0, "info": 1}
    assert result.stats["errors"] == {"no-leader": 1}
    assert "3 operations" in result.summary


def test_node_crash_is_reported_with_its_log():
    assert check(NodeCrashChecker()).verdict == VALID
    log = [f"line {n}" for n in range(50)]
    ops = [
        Op(process=-1, type="info", f="start-kill", node="n1"),
        Op(process=-1, type="info", f="node-crash", node="n2", time_ns=12_410_000_000,
           value={"exit": 1, "log": log, "reason": "commit beyond the last index"}),
        Op(process=-1, type="info", f="node-crash", node="n2", time_ns=13_000_000_000),
    ]  # fmt: skip
    result = check(NodeCrashChecker(), ops)
    assert result.verdict == INVALID
    first = result.anomalies[0]
    assert first.kind == "node-crash"
    assert first.ops == (1,)
    assert first.explanation == (
        "node n2 crashed at 12.410 s (exit status 1): commit beyond the last index"
    )
    assert first.picture["log"][-1] == "line 49"
    assert len(first.picture["log"]) == 20
    assert result.stats["crashes"] == {"n2": 2}


def test_table_is_lost_only_on_a_node_that_had_served_it():
    def end(node, type_, error=None):
        call = Op(process=0, type="invoke", f="read", node=node)
        return call, Op(process=0, type=type_, f="read", node=node, error=error, time_ns=10**9)

    gone = 'no-such-table: 42P01 relation "kv" does not exist'
    never_there = History([*end("n1", "ok"), *end("n2", "fail", gone)])
    assert misses_table(never_there)
    assert LostTableChecker().check(never_there, {}, Budget()).verdict == "valid"
    history = History([*end("n1", "ok"), *end("n1", "fail", gone), *end("n1", "fail", gone)])
    (anomaly,) = LostTableChecker().check(history, {}, Budget()).anomalies
    assert (anomaly.kind, anomaly.ops) == ("lost-table", (1, 3))
    assert 'relation "kv" does not exist' in anomaly.explanation


def test_failure_to_restart_after_a_power_loss_quotes_the_log():
    """A node that serves again afterward is reported as an ordinary crash."""
    loss = {"id": "p", "targets": ["n1"]}
    crash = {"reason": "exit code 1", "log": ["PANIC:  no valid checkpoint", "shut down"]}
    read = Op(process=0, type="invoke", f="read", node="n1")

    def explained(*, serves: bool) -> list[str]:
        ops = [
            Op(process=-1, type="info", f="start-power", time_ns=10**9, value=loss),
            Op(process=-1, type="info", f="start-power", time_ns=2 * 10**9, value=loss),
            Op(process=-1, type="info", f="stop-power", time_ns=3 * 10**9, value=loss),
            Op(process=-1, type="info", f="stop-power", time_ns=4 * 10**9, value=loss),
            Op(process=-1, type="info", f="node-crash", node="n1", time_ns=5 * 10**9, value=crash),
            Op(process=-1, type="info", f="node-crash", node="n1", time_ns=6 * 10**9, value=crash),
            msgspec.structs.replace(read, time_ns=7 * 10**9),
            msgspec.structs.replace(read, time_ns=8 * 10**9, type="ok" if serves else "fail"),
        ]  # fmt: skip
        return [it.explanation for it in check(NodeCrashChecker(), ops).anomalies]

    assert explained(serves=False) == [
        "node n1 failed to restart after a power loss at 1.000 s: PANIC:  no valid checkpoint"
    ]
    assert explained(serves=True) == [
        f"node n1 crashed at {at_s}.000 s: exit code 1" for at_s in (5, 6)
    ]


def test_exit_caused_by_a_disk_fault_is_not_a_crash():
    """This applies only to a target during the fault, and only if its log or disk shows the error."""
    crash_log = ["1.0 -- start 1 of store", "DiskFailed: [Errno 5] Input/output error"]

    def ends(node: str, at_s: float, reason: str, log: list[str], **more: str) -> str:
        value = {"id": "d", "targets": ["n1"]}
        crash = {"reason": reason, "log": log, **more}
        ops = [
            Op(process=-1, type="info", f="start-disk-error", time_ns=0, value=value),
            Op(process=-1, type="info", f="start-disk-error", time_ns=0, value=value),
            Op(process=-1, type="info", f="node-crash", node=node, time_ns=int(at_s * 1e9),
               value=crash),
            Op(process=-1, type="info", f="stop-disk-error", time_ns=4 * 10**9, value=value),
            Op(process=-1, type="info", f="stop-disk-error", time_ns=5 * 10**9, value=value),
        ]  # fmt: skip
        return check(NodeCrashChecker(), sorted(ops, key=lambda op: op.time_ns)).verdict

    assert ends("n1", 2, "exit code 70", crash_log) == VALID
    assert ends("n1", 2, "[Errno 5] Input/output error", []) == VALID
    assert ends("n2", 2, "exit code 70", crash_log) == INVALID
    assert ends("n1", 60, "exit code 70", crash_log) == INVALID
    assert ends("n1", 2, "exit code 70", ["AssertionError: gap before entry 7"]) == INVALID
    assert ends("n1", 2, "SIGABRT", [], disk_error="[Errno 5] Input/output error") == VALID
    assert (
        ends("n1", 2, "SIGABRT", [], disk_error="[Errno 28] No space left on device") == INVALID
    )
    later = [*crash_log, "2.0 -- start 2 of store", "AssertionError: gap before entry 7"]
    assert ends("n1", 2, "AssertionError: gap", later) == INVALID, (
        "the disk error is from an earlier start"
    )


def test_different_times_are_printed_differently():
    begin_ns = 1_790_000_000_123_456_789
    script = ["write 1", "write 2", "read 2", "read 1"]
    for step_ns, digits in ((1, 9), (10, 8), (40, 7), (1_000, 6), (7_000_000, 3), (10**9, 3)):
        history = scripted(", ".join(script))
        ops = [replace(op, time_ns=begin_ns + op.index * step_ns) for op in history]
        (anomaly,) = (
            LinearizableChecker("register").check(History(ops), {}, Budget(5)).anomalies
        )
        times = re.findall(r"(\d+\.\d+) s", anomaly.explanation)
        assert len(set(times)) == len(times) == 3
        assert {len(time.partition(".")[2]) for time in times} == {digits}


def test_cycle_explanation_distinguishes_close_times():
    ops = [
        Op(process=n, type=kind, f="txn", value=[value], time_ns=10**9 + 10 * time)
        for time, (n, kind, value) in enumerate([
            (0, "invoke", ["append", "x", 1]), (0, "ok", ["append", "x", 1]),
            (1, "invoke", ["r", "x", None]), (1, "ok", ["r", "x", []]),
            (2, "invoke", ["r", "x", None]), (2, "ok", ["r", "x", [1]]),
        ])
    ]  # fmt: skip
    (anomaly,) = ListAppendChecker().check(History(ops), {}, Budget(5)).anomalies
    why = "T1 was acknowledged before T2 began"
    assert why in anomaly.explanation
    assert why in [step["why"] for step in anomaly.picture["graph"]["steps"]]
    assert "1.00000000 s to 1.00000001 s" in anomaly.explanation
    assert "1.00000002 s to 1.00000003 s" in anomaly.explanation


def test_equal_times_are_not_mixed_with_event_numbers():
    history = scripted("write 1, write 2, read 1", step_s=0)
    (anomaly,) = LinearizableChecker("register").check(history, {}, Budget(5)).anomalies
    assert "at 0.000 s, process 1 wrote 2" in anomaly.explanation
    assert "its read started after that write had completed" in anomaly.explanation
    assert "event" not in anomaly.explanation
