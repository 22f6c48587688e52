"""The sentence for a verdict."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import merge
from splitbrain.checkers.isolation.checker import ListAppendChecker, RwRegisterChecker
from splitbrain.checkers.isolation.levels import FORBIDS
from splitbrain.checkers.kinds import rank
from splitbrain.checkers.transactions.invariants import NAMES as INVARIANTS
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.report import ReportData
from splitbrain.results.stored_result import TriedFault, with_tried_faults
from splitbrain.results.verdict_text import verdict_sentence

SECOND = 1_000_000_000
ROOT = Path(__file__).parents[2]


def stale_read(
    history_end_s: float = 13.0, heal_s: float | None = None
) -> tuple[Result, History]:
    cut = [[a, b] for n in ("n1", "n3") for a, b in (("n2", n), (n, "n2"))]
    value = {"id": "p", "targets": ["n2"], "parameters": {"cut": cut}}

    def nemesis(at_s: float, f: str) -> Op:
        return Op(time_ns=int(at_s * SECOND), process=NEMESIS, type="info", f=f, value=value)

    def client(at_s: float, process: int, kind: str, f: str, value: object = None) -> Op:
        return Op(
            time_ns=int(at_s * SECOND),
            process=process,
            type=kind,
            f=f,
            key=17,
            value=value,  # type: ignore[arg-type]
        )

    events = [
        nemesis(1.0, "start-partition"), nemesis(1.1, "start-partition"),
        client(12.0, 4, "invoke", "write", 9), client(12.02, 4, "ok", "write", 9),
        client(12.4, 7, "invoke", "read"), client(12.41, 7, "ok", "read", 3),
    ]  # fmt: skip
    if heal_s is not None:
        events += [nemesis(heal_s, "stop-partition"), nemesis(heal_s, "stop-partition")]
    history = History(sorted(events, key=lambda op: op.time_ns))
    ops = tuple(op.index for op in history if op.process != NEMESIS and op.type == "ok")
    anomaly = Anomaly(
        kind="stale-read", key=17, ops=ops,
        explanation="process 7 read 3 at 12.41 s although 9 had been written by 12.02 s. More.",
    )  # fmt: skip
    result = Result(verdict="invalid", summary="not linearizable", anomalies=(anomaly,))
    return result, history


SPEC = TestSpec(workload="register", nodes=("n1", "n2", "n3"))


def test_invalid_says_what_when_and_under_which_fault() -> None:
    result, history = stale_read()
    assert verdict_sentence(result, history, SPEC) == (
        "INVALID: a stale read of key 17: process 7 read 3 at 12.41 s although 9 had been written "
        "by 12.02 s; in force: n2 was cut off from the others."
    )


def with_partition_tried(result: Result, clean: bool, until_s: float = 12.41) -> Result:
    fault = TriedFault(fault="partition", op=0, until_ns=int(until_s * SECOND), clean=clean)
    return with_tried_faults(result, (fault,))


@pytest.mark.parametrize(
    ("clean", "until_s", "label"),
    [(True, 12.41, "trigger"), (False, 12.41, "in force"), (True, 12.0, "in force")],
)
def test_a_fault_is_the_trigger_only_if_the_run_without_it_was_clean_so_long(
    clean: bool, until_s: float, label: str
) -> None:
    result, history = stale_read()
    sentence = verdict_sentence(with_partition_tried(result, clean, until_s), history, SPEC)
    assert sentence.endswith(f"; {label}: n2 was cut off from the others.")


def test_a_trigger_is_named_though_it_had_ended() -> None:
    """A lost write shows only when the key is read later."""
    result, history = stale_read(heal_s=12.1)
    sentence = verdict_sentence(with_partition_tried(result, clean=True), history, SPEC)
    assert sentence.endswith("; trigger: n2 was cut off from the others until 310 ms before.")
    assert "cut off" not in verdict_sentence(
        with_partition_tried(result, clean=False), history, SPEC
    )


def test_a_crash_stands_beside_the_anomaly_that_it_may_have_caused() -> None:
    result, history = stale_read()
    crash = Anomaly(
        kind="node-crash", explanation="node n1 crashed by itself at 3.000 s: odd term"
    )
    total = Anomaly(kind="wrong-total", explanation="the total is 7")
    results = {
        name: Result(verdict="invalid", summary=anomaly.explanation, anomalies=(anomaly,))
        for name, anomaly in (("crash", crash), ("bank", total), ("reads", result.anomalies[0]))
    }
    merged = merge(results)
    assert [each.kind for each in merged.anomalies] == [
        "stale-read",
        "node-crash",
        "wrong-total",
    ]
    assert merged.evidence == merged.anomalies
    assert merged.summary == result.anomalies[0].explanation
    sentence = verdict_sentence(merged, history, SPEC)
    assert "; node n1 crashed by itself at 3.000 s: odd term; in force: n2 was" in sentence
    crash_sentence = verdict_sentence(merge({"crash": results["crash"]}), history, SPEC)
    assert (
        crash_sentence
        == "INVALID: a node crash: node n1 crashed by itself at 3.000 s: odd term."
    )


@pytest.mark.parametrize("heal_s", [3.0, 12.1])
def test_a_fault_that_had_ended_when_it_showed_is_not_named(heal_s: float) -> None:
    """This holds even if it was in force during another operation of the evidence."""
    result, history = stale_read(heal_s=heal_s)
    assert verdict_sentence(result, history, SPEC).endswith("written by 12.02 s.")


def test_a_fault_that_was_seen_to_do_nothing_is_not_named() -> None:
    result, history = stale_read()
    value = {**history[1].value, "proof": [{"target": "n2->n1", "effective": False}]}
    events = [replace(history[1], value=value) if i == 1 else op
              for i, op in enumerate(history)]  # fmt: skip
    assert "cut off" not in verdict_sentence(result, History(events), SPEC)


@pytest.mark.parametrize(("culprit", "fault"), [(None, "n3 was killed"), (4, "n1 was paused")])
def test_the_first_anomaly_is_told_with_the_count_of_all(culprit: Any, fault: str) -> None:
    """The anomaly showed at its culprit, or else at the end of its evidence."""

    def event(at_s: float, process: int, kind: Any, f: str, *node: str) -> Op:
        value = {"id": f[-4:], "targets": node} if node else None
        return Op(time_ns=int(at_s * SECOND), process=process, type=kind, f=f, value=value)

    history = History([
        event(1, NEMESIS, "info", "start-pause", "n1"), event(1, NEMESIS, "info", "start-pause", "n1"),
        event(2, 1, "invoke", "txn"), event(2, 2, "invoke", "txn"),
        event(3, 2, "ok", "txn"), event(4, 1, "ok", "txn"),
        event(5, NEMESIS, "info", "stop-pause", "n1"), event(5, NEMESIS, "info", "stop-pause", "n1"),
        event(6, NEMESIS, "info", "start-kill", "n3"), event(6, NEMESIS, "info", "start-kill", "n3"),
        event(7, 3, "invoke", "txn"), event(8, 3, "ok", "txn"),
        event(9, 4, "invoke", "txn"), event(10, 4, "ok", "txn"),
    ])  # fmt: skip
    picture = None if culprit is None else {"op": culprit}
    late = Anomaly(kind="g0", explanation="late", ops=(12, 13))
    first = Anomaly(kind="g1", explanation="first", ops=(2, 3, 4, 5, 10, 11), picture=picture)
    checkers = {
        "a": Result(verdict="invalid", summary="", anomalies=(late,), stats={"anomalies": 70}),
        "b": Result(verdict="invalid", summary="", anomalies=(first,)),
    }
    result = Result(verdict="invalid", summary="", anomalies=(late, first), checkers=checkers)
    assert verdict_sentence(result, history, SPEC) == (
        f"INVALID: a g1: first; in force: {fault} (one of 71 anomalies)."
    )


def test_without_a_history_the_anomaly_still_speaks() -> None:
    result, _ = stale_read()
    assert "although 9 had been written" in verdict_sentence(result)


def test_a_key_in_the_explanation_is_not_said_twice() -> None:
    anomaly = Anomaly(kind="lost-write", key="k", explanation="key k: write 5 was lost")
    result = Result(verdict="invalid", summary="", anomalies=(anomaly, anomaly))
    assert verdict_sentence(result) == "INVALID: a lost write of key k: write 5 was lost."


@pytest.mark.parametrize(
    ("result", "sentence"),
    [
        (Result(verdict="valid", summary="linearizable"), "VALID: linearizable."),
        (Result(verdict="valid", summary=""), "VALID: no anomaly was found."),
        (Result(verdict="invalid", summary="a checker said so"), "INVALID: a checker said so."),
        (Result(verdict="unknown", summary="no write ever succeeded", reason="vacuous"),
         "UNKNOWN: vacuous: no write ever succeeded."),
        (Result(verdict="unknown", summary="", reason="budget"),
         "UNKNOWN: the checker's budget ran out before it could decide."),
        (Result(verdict="unknown", summary=""), "UNKNOWN: no reason was given."),
        (Result(verdict="unknown", summary="", checkers={
            "a": Result(verdict="valid", summary="fine"),
            "b": Result(verdict="unknown", summary="2 keys left", reason="budget")}),
         "UNKNOWN: budget: 2 keys left."),
    ],
)  # fmt: skip
def test_each_verdict_has_its_sentence(result: Result, sentence: str) -> None:
    assert verdict_sentence(result) == sentence


def test_valid_counts_what_was_done(recorded: Callable[[str], ReportData]) -> None:
    data = recorded("valid")
    ok_count = sum(op.type == "ok" for op in data.history)
    length_s = f"{data.history[-1].time_ns / 1e9:.2f}"
    sentence = verdict_sentence(data.result, data.history, data.spec, data.faults)
    assert sentence.startswith(
        f"VALID: {ok_count:,} successful operations on 5 nodes in {length_s} s under "
    )
    for verdict in ("valid", "invalid", "unknown"):
        result = replace(data.result, verdict=verdict)
        assert verdict_sentence(result, data.history).startswith(f"{verdict.upper()}: ")


def test_a_full_stop_inside_a_value_does_not_end_it() -> None:
    sentence = 'read "a. b" by process 1 at 3.000 s saw a value that nobody wrote'
    anomaly = Anomaly(kind="garbage-read", explanation=f"{sentence}. More in the report")
    result = Result(verdict="invalid", summary="", anomalies=(anomaly,))
    assert verdict_sentence(result) == f"INVALID: a garbage read: {sentence}."


def test_it_is_one_line_whatever_the_explanation_holds() -> None:
    anomaly = Anomaly(kind="odd\u202e", explanation="first\nline\x00 and\r\nmore")
    sentence = verdict_sentence(Result(verdict="invalid", summary="", anomalies=(anomaly,)))
    assert "\n" not in sentence
    assert "\u202e" not in sentence
    assert "\x00" not in sentence


NOUNS = {
    "G-monotonic": "a G-monotonic of key 3",
    "G-nonadjacent": "a G-nonadjacent of key 3",
    "G-nonadjacent-process": "a G-nonadjacent-process of key 3",
    "G-single": "a G-single of key 3",
    "G-single-realtime": "a G-single-realtime of key 3",
    "G0": "a G0 of key 3",
    "G1a": "a G1a of key 3",
    "G1b": "a G1b of key 3",
    "G1c": "a G1c of key 3",
    "G2-item": "a G2-item of key 3",
    "aborted-read": "an aborted read of key 3",
    "causality-violation": "a causality violation of key 3",
    "causality-violation-process": "a causality violation of key 3 in session order",
    "commit-below-read": "a commit of key 3 below an earlier read",
    "commit-order": "commits of key 3 out of order",
    "commit-ts-mistold": "a wrongly reported commit timestamp of key 3",
    "commit-ts-too-early": "a commit timestamp of key 3 that is too early",
    "committed-and-rolled-back": "a transaction of key 3 both committed and rolled back",
    "cyclic-versions": "cyclic versions of key 3",
    "dirty-update": "a dirty update of key 3",
    "divergence": "a divergence of key 3",
    "duplicate-commit-ts": "a duplicate commit timestamp of key 3",
    "duplicate-element": "a duplicate element of key 3",
    "duplicate-elements": "duplicate elements of key 3",
    "duplicate-id": "a duplicate id of key 3",
    "duplicate-value": "a duplicate value of key 3",
    "failed-write-visible": "a failed write of key 3 that became visible",
    "foreign-commit": "a foreign commit of key 3",
    "fractured-read": "a fractured read of key 3",
    "fractured-read-process": "a fractured read of key 3 in session order",
    "future-read": "a future read of key 3",
    "garbage-read": "a garbage read of key 3",
    "ghost-commit": "a ghost commit of key 3",
    "half-transaction": "half a transaction of key 3",
    "impossible-sum": "an impossible sum of key 3",
    "incompatible-order": "an incompatible order of key 3",
    "insert-over-value": "an insert of key 3 over an existing value",
    "intermediate-read": "an intermediate read of key 3",
    "internal": "an internal contradiction of key 3",
    "lock-left": "a lock of key 3 left behind",
    "long-fork": "a long fork of key 3",
    "lost-element": "a lost element of key 3",
    "lost-table": "a lost table of key 3",
    "lost-update": "a lost update of key 3",
    "lost-write": "a lost write of key 3",
    "missing-element": "a missing element of key 3",
    "negative-balance": "a negative balance of key 3",
    "node-crash": "a node crash of key 3",
    "non-repeatable-read": "a non-repeatable read of key 3",
    "not-linearizable": "a history of key 3 that is not linearizable",
    "offset-conflict": "an offset conflict of key 3",
    "out-of-order": "an element of key 3 out of order",
    "phantom-element": "a phantom element of key 3",
    "replicas-differ": "replicas of key 3 that differ",
    "snapshot-changed": "a snapshot of key 3 that changed",
    "stale-beyond-bound": "a read of key 3 older than the staleness bound",
    "stale-element": "a stale element of key 3",
    "stale-read": "a stale read of key 3",
    "stale-snapshot": "a stale snapshot of key 3",
    "timestamp-order": "timestamps of key 3 out of order",
    "torn-commit": "a torn commit of key 3",
    "two-holders": "two holders of key 3",
    "two-locks": "two locks of key 3",
    "unhandled-error": "an unhandled error of key 3",
    "value-missing": "a missing value of key 3",
    "value-order": "values of key 3 out of order",
    "value-went-back": "a value of key 3 that went back",
    "version-changed": "a version of key 3 that changed",
    "version-order": "versions of key 3 out of order",
    "write-applied-twice": "a write of key 3 that was applied twice",
    "write-overlap": "overlapping writes of key 3",
    "write-skew": "a write skew of key 3",
    "wrong-accounts": "wrong accounts of key 3",
    "wrong-echo": "a wrong echo of key 3",
    "wrong-offset": "a wrong offset of key 3",
    "wrong-sum": "a wrong sum of key 3",
    "wrong-total": "a wrong total of key 3",
}


@pytest.mark.parametrize("kind", NOUNS)
def test_every_kind_makes_a_noun(kind: str) -> None:
    for key, noun in ((3, NOUNS[kind]), (None, NOUNS[kind].replace(" of key 3", ""))):
        anomaly = Anomaly(kind=kind, key=key, explanation="so it is")
        result = Result(verdict="invalid", summary="s", anomalies=(anomaly,))
        assert verdict_sentence(result) == f"INVALID: {noun}: so it is."


def test_no_kind_is_forgotten() -> None:
    """All kinds that isolation levels forbid, the manual lists, or checkers have in their code."""
    manual = (ROOT / "docs/checking.md").read_text()
    manual_section = manual.partition("What an anomaly is called")[2].partition("\n## ")[0]
    rows = [
        line.split("|")[1] for line in manual_section.splitlines() if line.startswith("| `")
    ]
    kinds = set(re.findall(r"`([a-z-]+)`", " ".join(rows)))
    kinds |= {kind for kind in FORBIDS if not kind.endswith(("-process", "-realtime"))}
    kind_pattern = re.compile(
        r"""(?:anomaly|_bad|_find|Violation|Diagnosis)\(\s*"([\w-]+)"|[( ]kind="([\w-]+)",? exp"""
    )
    for file in (ROOT / "src/splitbrain").glob("**/checkers/**/*.py"):
        kinds |= {name or quoted for name, quoted in kind_pattern.findall(file.read_text())}
    kinds |= set(INVARIANTS.values())
    assert len(kinds) > 60
    assert kinds <= NOUNS.keys()
    assert {kind for kind in kinds if rank(kind) == rank("of-a-plug-in")} == set()


def test_it_is_told_of_what_it_is_a_key_of() -> None:
    explanation = (
        "lock 0: process 3 held it since 1.000 s when process 4 was given it at 2.000 s"
    )
    anomaly = Anomaly(kind="two-holders", key=0, explanation=explanation)
    sentence = verdict_sentence(Result(verdict="invalid", summary="", anomalies=(anomaly,)))
    assert sentence.startswith("INVALID: two holders of lock 0: process 3 held it")


def test_other_broken_keys_are_named_and_those_left_open() -> None:
    anomalies_of_keys = [
        Anomaly(kind="lost-write", key=key, explanation=f"key {key}: gone") for key in range(14)
    ]

    def sentence(count: int, *undecided: str, **stats: int) -> str:
        anomalies = tuple(anomalies_of_keys[:count])
        checker_result = Result(
            verdict="invalid", summary="", anomalies=anomalies, undecided=undecided, stats=stats
        )
        run_result = merge({"linearizable": checker_result})
        assert verdict_sentence(run_result) == verdict_sentence(checker_result)
        return verdict_sentence(checker_result).removeprefix(
            "INVALID: a lost write of key 0: gone"
        )

    assert sentence(1) == "."
    assert sentence(2) == " (one of 2 anomalies; key 1 is broken, too)."
    assert sentence(3) == " (one of 3 anomalies; keys 1 and 2 are broken, too)."
    assert "; keys 1, 2, 3, 4, 5, 6, 7, 8, 9, 10 and 3 more are broken, too)" in sentence(14)
    assert "9, 10 and others are broken, too)" in sentence(14, anomalies=1000)
    assert sentence(1, 'key "b: c": time', "key 7: event 3: no") == (
        ' (key "b: c" and key 7 are undecided).'
    )


@pytest.mark.parametrize("length", [2, 3, 5, 8, 20, 60])
@pytest.mark.parametrize("registers", [False, True])
def test_a_cycle_is_told_with_the_step_that_closes_it(length: int, registers: bool) -> None:
    """Each transaction does not see what the next one writes."""
    f, unwritten = ("w", None) if registers else ("append", [])
    invocations = [[["r", n, None], [f, (n + 1) % length, 1]] for n in range(length)]
    results = [[["r", n, unwritten], write] for n, (_, write) in enumerate(invocations)]
    history = History(
        Op(process=process, type=kind, f="txn", value=value)
        for kind, values in (("invoke", invocations), ("ok", results))
        for process, value in enumerate(values)
    )
    checker = RwRegisterChecker() if registers else ListAppendChecker()
    sentence = verdict_sentence(checker.check(history, {}, Budget(20)), history)
    assert "T1 before T2, because T1 read key" in sentence
    assert re.search(
        rf"; (… )?but T{length} before T1, because T{length} read key .*1", sentence
    )
    assert len(sentence) < 500


def test_valid_claims_no_fault_that_never_showed() -> None:
    def fault(at_s: float, name: str, proof: dict[str, object]) -> list[Op]:
        value = {"id": name, "targets": ["n1"], "parameters": {}}
        event = Op(time_ns=int(at_s * SECOND), process=NEMESIS, type="info", f=f"start-{name}")
        return [replace(event, value=value), replace(event, value={**value, "proof": [proof]})]

    history = History(
        [
            *fault(1, "kill", {"target": "n1", "effective": True, "observed": "absent"}),
            *fault(2, "pause", {"target": "n1", "masked": "kill", "observed": "held by kill"}),
            *fault(3, "transfer", {"target": "cluster", "observed": "no region is led"}),
        ]
    )
    sentence = verdict_sentence(Result(verdict="valid", summary="fine"), history)
    assert sentence == "VALID: under 1 kill: fine."
