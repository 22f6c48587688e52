"""The text of a verdict: its headline and its lines."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner
from msgspec.structs import replace

import splitbrain
from splitbrain.checkers import kinds as ranking
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.compose import merge
from splitbrain.checkers.isolation.checker import ListAppendChecker, RwRegisterChecker
from splitbrain.checkers.isolation.levels import FORBIDS
from splitbrain.checkers.kind_descriptions import (
    DESCRIPTIONS,
    UNKNOWN_REASONS,
    description_of,
    title_of,
)
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.result_text import because
from splitbrain.checkers.statement import ran_out_of
from splitbrain.checkers.transactions.invariants import NAMES as INVARIANTS
from splitbrain.checkers.verdict import Anomaly, Result, Step
from splitbrain.checkers.workloads.lock import HoldersChecker
from splitbrain.checkers.workloads.monotonic import MonotonicChecker
from splitbrain.checkers.workloads.snapshots import SnapshotChecker, VersionedChecker
from splitbrain.checkers.workloads.write_skew import WriteSkewChecker
from splitbrain.cli import main
from splitbrain.contracts.spec import TestSpec
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.bands import bands_of
from splitbrain.results.legacy import read_result
from splitbrain.results.report import ReportData
from splitbrain.results.report import advice as report_advice
from splitbrain.results.runs import read_run
from splitbrain.results.stored_result import TriedFault, with_tried_faults
from splitbrain.results.verdict_text import (
    LINE_MAX,
    VerdictText,
    advice_for,
    anomaly_text,
    verdict_sentence,
    verdict_text,
)
from splitbrain.runner import catalog
from tests.checkers.scripts import scripted, timed
from tests.checkers.test_file_models import GENERATORS, Recorder

SECOND = 1_000_000_000
SOURCE = Path(splitbrain.__file__).parent
SPEC = TestSpec(workload="register", nodes=("n1", "n2", "n3"), seed=1)
PARTITIONED = "n2 was partitioned from the other nodes"


def invalid(*anomalies: Anomaly, **fields: Any) -> Result:
    return Result(verdict="invalid", summary="", anomalies=anomalies, **fields)


def as_old(result: Result) -> Result:
    """Read the result from a file of a version that stored only sentences."""
    return read_result(msgspec.json.encode(result))


def check(script: str, model: str = "cas-register", **options: Any) -> VerdictText:
    history = scripted(script, **options)
    return verdict_text(LinearizableChecker(model).check(history, {}, Budget(10)), history)


def lines_labeled(text: VerdictText, label: str) -> list[str]:
    return [line for name, line in text.evidence if name == label]


def before_kinds(text: VerdictText) -> tuple[tuple[str, str], ...]:
    """Return the evidence of the leading anomaly, which ends where the list of kinds begins."""
    labels = [label for label, _ in text.evidence]
    return text.evidence[: labels.index("found")]


def assert_well_formed(text: VerdictText, history: Any = ()) -> None:
    """Check the headline's length, the order of the events, and the single count of operations."""
    assert len(text.sentence.split()) <= 15, text
    assert not text.sentence.endswith("."), text
    assert len(str(text).splitlines()) == 1 + len(text.details), text
    assert all(0 < len(line) <= LINE_MAX for _, line in text.evidence), text
    labels = [label for label, _ in text.evidence]
    times = [float(label[:-2]) for label in labels if label.endswith(" s")]
    events = [int(label[6:]) for label in labels if label.startswith("event ")]
    assert times == sorted(times), text
    assert events == sorted(events), text
    assert not (times and re.search(r"\bevent \d", str(text))), text
    assert not (events and re.search(r"\bat [\d.]+ s\b", str(text))), text
    invocations = sum(op.type == "invoke" and op.process != NEMESIS for op in history)
    counts = re.findall(r"([\d,]+) operations?\b", str(text))
    assert counts == ([f"{invocations:,}"] if len(history) else []), text


# --- invalid verdicts -----------------------------------------------------------------------------


def lost_write(heal_s: float | None = None) -> tuple[Result, History]:
    """Return the result and history of a write that is lost during a partition."""
    cut = [[a, b] for n in ("n1", "n3") for a, b in (("n2", n), (n, "n2"))]
    value = {"id": "p", "targets": ["n2"], "parameters": {"cut": cut}}

    def nemesis(at_s: float, f: str) -> Op:
        return Op(time_ns=round(at_s * SECOND), process=NEMESIS, type="info", f=f, value=value)

    def client(at_s: float, process: int, kind: Any, f: str, value: object = None) -> Op:
        return Op(
            time_ns=round(at_s * SECOND), process=process, type=kind, f=f, key=5, value=value
        )

    events = [
        nemesis(1.0, "start-partition"), nemesis(1.1, "start-partition"),
        client(2.0, 2, "invoke", "write", 85), client(2.1, 2, "ok", "write", 85),
        client(3.0, 6, "invoke", "write", 103), client(3.07, 6, "ok", "write", 103),
        client(4.1, 0, "invoke", "read"), client(4.136, 0, "ok", "read", 85),
    ]  # fmt: skip
    if heal_s is not None:
        events += [nemesis(heal_s, "stop-partition"), nemesis(heal_s, "stop-partition")]
    history = History(sorted(events, key=lambda op: op.time_ns))
    return LinearizableChecker("register").check(history, {}, Budget(10)), history


def with_partition_tried(result: Result, clean: bool, until_s: float = 4.136) -> Result:
    fault = TriedFault(fault="partition", op=0, until_ns=round(until_s * SECOND), clean=clean)
    return with_tried_faults(result, (fault,))


def test_invalid_verdict_has_a_headline_evidence_and_counts() -> None:
    result, history = lost_write()
    assert str(verdict_text(result, history, SPEC)).splitlines() == [
        "INVALID: lost write on key 5",
        "  3.070 s    process 6 wrote 103, and the write was acknowledged",
        "  4.136 s    process 0 read 85; no read ever returned 103",
        f"  fault      {PARTITIONED}",
        "  found      1 anomaly",
        "             lost write: 1; the write was acknowledged",
        "  tested     3 operations on minitikv, with 1 partition (4.1 s, seed 1)",
    ]
    assert verdict_sentence(result, history, SPEC) == "INVALID: lost write on key 5"


def test_history_file_has_no_duration_and_states_its_assumptions() -> None:
    assert verdict_text(*lost_write()).evidence[-2:] == (
        ("tested", "3 operations, with 1 partition"),
        ("assumed", "each key follows the register model and starts as nil"),
    )


def test_evidence_does_not_need_the_history() -> None:
    text = verdict_text(lost_write()[0])
    assert [label for label, _ in before_kinds(text)] == ["3.070 s", "4.136 s"]
    assert lines_labeled(text, "found") == ["1 anomaly"]


@pytest.mark.parametrize(
    ("clean", "until_s", "label"),
    [(True, 4.136, "cause"), (False, 4.136, "fault"), (True, 4.0, "fault")],
)
def test_fault_is_a_cause_only_if_the_run_without_it_stayed_clean(
    clean: bool, until_s: float, label: str
) -> None:
    result, history = lost_write()
    text = verdict_text(with_partition_tried(result, clean, until_s), history, SPEC)
    assert before_kinds(text)[2:] == ((label, PARTITIONED),)


def test_cause_is_named_even_if_it_had_ended() -> None:
    """A lost write becomes visible only when the key is read later."""
    result, history = lost_write(heal_s=3.79)
    text = verdict_text(with_partition_tried(result, clean=True), history, SPEC)
    assert before_kinds(text)[2:] == (
        ("cause", f"{PARTITIONED} (the fault ended 310 ms before the anomaly)"),
    )
    text = verdict_text(with_partition_tried(result, clean=False), history, SPEC)
    assert [label for label, _ in before_kinds(text)[2:]] == ["fault"]


@pytest.mark.parametrize("heal_s", [1.5, 3.79])
def test_fault_that_had_ended_is_named_only_as_an_aftermath(heal_s: float) -> None:
    """This holds even if it was active during another operation of the evidence."""
    result, history = lost_write(heal_s=heal_s)
    (line,) = lines_labeled(verdict_text(result, history, SPEC), "fault")
    assert line.startswith(f"{PARTITIONED} (the fault ended ")
    text = anomaly_text(
        result.anomalies[0], history, bands_of(history), SPEC.nodes, aftermath_ns=SECOND
    )
    assert len(lines_labeled(text, "fault")) == (heal_s > 3.1)


@pytest.mark.parametrize(("read_s", "is_named"), [(4, True), (9, False)])
def test_recent_power_loss_is_named_with_the_data_that_it_discarded(
    read_s: int, is_named: bool
) -> None:
    lost = "lost unsynced changes to 1 file (log), 482 bytes"
    proof = {"target": "n1", "effective": True, "observed": f"process absent, {lost}"}
    value = {"id": "p", "targets": ["n1"], "proof": [proof]}
    history = History([
        *(Op(time_ns=at_s * SECOND, process=NEMESIS, type="info", f=f, value=value)
          for at_s, f in [(1, "start-power")] * 2 + [(2, "stop-power")] * 2),
        Op(time_ns=read_s * SECOND, process=0, type="invoke", f="read"),
        Op(time_ns=read_s * SECOND, process=0, type="ok", f="read"),
    ])  # fmt: skip
    result = invalid(Anomaly(kind="stale-read", explanation="old", ops=(4, 5)))
    line = f"n1 was powered off (the fault ended 2.00 s before the anomaly); n1 {lost}"
    assert lines_labeled(verdict_text(result, history, SPEC), "fault") == [line] * is_named


@pytest.mark.parametrize(("reader", "via"), [("n2", " (via n2)"), ("n1", ""), (None, "")])
def test_evidence_names_nodes_only_if_there_are_several(reader: str | None, via: str) -> None:
    result, history = lost_write()
    ops = [replace(op, node=reader if op.f == "read" else "n1") for op in history]
    write, read = (line for _, line in verdict_text(result, History(ops)).evidence[:2])
    assert write.startswith("process 6 (via n1) wrote" if via else "process 6 wrote")
    assert read.startswith(f"process 0{via} read 85")


@pytest.mark.parametrize(
    ("script", "kind"),
    [("write 1, write 2, read 1", "lost-write"), ("write 1, read 1, read nil", "stale-read")],
)
def test_old_value_is_explained_by_data_loss_or_an_outdated_copy(
    script: str, kind: str
) -> None:
    result = LinearizableChecker("register").check(scripted(script), {}, Budget(10))
    (anomaly,) = result.anomalies
    advice = report_advice.advice_for(kind)
    assert anomaly.kind == kind
    assert advice is not None
    causes = " ".join(advice.causes)
    for text in (anomaly.explanation, causes):
        assert "was lost" in text
        assert "outdated copy" in text
    assert "synced to disk" in causes
    assert "replicas" in causes


def test_read_of_nil_names_the_value_that_it_missed() -> None:
    assert "read nil, although 1 had already been written" in str(
        check("write 1, read 1, read nil")
    )


@pytest.mark.parametrize(
    ("reason", "fields", "seconds"),
    [
        ("vacuous", {"time_limit_s": 12.0}, 30),
        ("no-effect", {"time_limit_s": 3.0, "nemesis": ("kill", "pause", "power")}, 40),
        ("no-effect", {"time_limit_s": 3.0, "nemesis": ("kill",), "nemesis_interval_s": 20.0}, 80),
    ],
)  # fmt: skip
def test_advice_to_run_longer_suggests_a_time_limit(
    reason: str, fields: Any, seconds: int
) -> None:
    result = Result(verdict="unknown", summary="", reason=reason)
    assert f"run longer (try --time-limit {seconds})" in advice_for(
        result, replace(SPEC, **fields)
    )


def test_fault_without_effect_is_not_named() -> None:
    result, history = lost_write()
    value = {**history[1].value, "proof": [{"target": "n2->n1", "effective": False}]}
    history = history.with_ops({1: replace(history[1], value=value)})
    assert not lines_labeled(verdict_text(result, history, SPEC), "fault")


def test_crash_is_listed_with_the_anomaly_that_it_may_have_caused() -> None:
    result, history = lost_write()
    crash = Anomaly(
        kind="node-crash",
        explanation="node n1 crashed at 3.000 s: odd term",
        picture={"node": "n1"},
    )
    total = Anomaly(kind="wrong-total", explanation="the total is 7")
    merged = merge({"crash": invalid(crash), "bank": invalid(total), "reads": result})
    assert [each.kind for each in merged.anomalies] == [
        "lost-write",
        "node-crash",
        "wrong-total",
    ]
    assert merged.evidence == merged.anomalies
    assert merged.summary == result.summary
    text = verdict_text(merged, history, SPEC)
    assert before_kinds(text)[2:] == (("fault", PARTITIONED), ("detail", crash.explanation))
    assert verdict_sentence(invalid(crash)) == "INVALID: node n1 crashed"


@pytest.mark.parametrize(("culprit", "fault"), [(None, "n3 was killed"), (4, "n1 was paused")])
def test_first_anomaly_is_shown_and_all_are_counted(culprit: Any, fault: str) -> None:
    """An anomaly occurs at its offending operation, or else at the end of its evidence."""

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
    late = Anomaly(kind="late-problem", explanation="late", ops=(12, 13))
    first = Anomaly(
        kind="early-problem", explanation="first", ops=(2, 3, 4, 5, 10, 11), picture=picture
    )
    checkers = {"a": invalid(late, stats={"anomalies": 70}), "b": invalid(first)}
    text = verdict_text(invalid(late, first, checkers=checkers), history, SPEC)
    assert text.headline == "early problem"
    assert text.evidence == (
        ("detail", "first"),
        ("fault", fault),
        ("found", "71 anomalies"),
        ("", "early problem: 1"),
        ("", "late problem: 1"),
        ("", "69 more, which a checker counted but did not classify"),
        ("tested", "4 operations on minitikv, with 1 kill and 1 pause (10.0 s, seed 1)"),
    )


@pytest.mark.parametrize(
    ("times", "labels"),
    [
        ((9 * SECOND, 10 * SECOND), ["9.000 s", "10.000 s"]),
        ((60_000_100, 60_000_400), ["0.0600001 s", "0.0600004 s"]),
        ((-1, -1), ["event 3", "event 8"]),
        ((-1, SECOND), ["event 3", "event 8"]),
        ((2 * SECOND, SECOND), ["event 3", "event 8"]),
    ],
)
def test_labels_are_all_times_or_all_event_numbers(
    times: tuple[int, int], labels: list[str]
) -> None:
    steps = (because("no order fits"), Step(8, times[1], "second"), Step(3, times[0], "first"))
    text = verdict_text(invalid(Anomaly(kind="stale-read", explanation="unused", steps=steps)))
    assert before_kinds(text) == tuple(
        zip([*labels, "detail"], ["first", "second", "no order fits"], strict=True)
    )


def test_history_whose_clock_stands_still_gets_event_numbers() -> None:
    text = check("write 1, write 2, read 1", step_s=0)
    assert [label for label, _ in before_kinds(text)] == ["event 3", "event 5"]


def test_long_evidence_keeps_its_beginning_and_end() -> None:
    steps = tuple(Step(n, n * SECOND, f"step {n}") for n in range(40))
    text = verdict_text(invalid(Anomaly(kind="stale-read", explanation="unused", steps=steps)))
    assert [line for _, line in before_kinds(text)] == [
        "step 0", "step 1", "step 2", "... 33 more lines ...",
        "step 36", "step 37", "step 38", "step 39",
    ]  # fmt: skip
    assert text.details[0] == "   0.000 s   step 0"


def test_old_anomaly_without_steps_shows_its_explanation() -> None:
    explanation = 'key k: a read returned "a. b". The write of 5 was lost'
    anomaly = Anomaly(kind="lost-write", key="k", explanation=explanation)
    assert str(verdict_text(as_old(invalid(anomaly, anomaly)))).splitlines() == [
        "INVALID: lost write on key k",
        '  detail     a read returned "a. b"',
        "             the write of 5 was lost",
        "  found      1 anomaly",
        "             lost write: 1; the write was acknowledged",
    ]


@pytest.mark.parametrize(
    ("kind", "noun", "headline"),
    [
        ("two-holders", "lock", "mutual exclusion violation on lock 0"),
        ("lost-element", "queue", "lost element in queue 0"),
    ],
)
def test_headline_names_the_type_of_object(kind: str, noun: str, headline: str) -> None:
    anomaly = Anomaly(kind=kind, key=0, explanation=f"{noun} 0: something happened")
    assert verdict_text(invalid(replace(anomaly, key_noun=noun))).headline == headline
    assert verdict_text(as_old(invalid(anomaly))).headline == headline


def test_other_keys_and_undecided_keys_are_named_for_a_file() -> None:
    anomalies = [
        Anomaly(kind="lost-write", key=key, explanation=f"key {key}: gone") for key in range(14)
    ]

    def details(count: int, *undecided: str, **stats: int) -> tuple[Any, ...]:
        result = as_old(invalid(*anomalies[:count], undecided=undecided, stats=stats))
        text = verdict_text(result)
        assert verdict_text(merge({"linearizable": result})) == text
        return tuple(line for line in text.evidence[1:] if line[0])

    ten = "further anomalies on keys 1, 2, 3, 4, 5, 6, 7, 8, 9, 10"
    assert details(1) == (("found", "1 anomaly"),)
    assert details(2) == (
        ("found", "2 anomalies on 2 keys"),
        ("found", "further anomalies on key 1"),
    )
    assert details(14) == (("found", "14 anomalies on 14 keys"), ("found", f"{ten} and 3 more"))
    assert details(14, anomalies=1000) == (
        ("found", "1,000 anomalies on at least 14 keys"),
        ("found", f"{ten} and others"),
    )
    assert details(1, 'key "b: c": time', "key 7: event 3: no") == (
        ("found", "1 anomaly"),
        ("unchecked", 'the check was inconclusive for key "b: c" and key 7'),
    )


def test_hint_in_an_old_summary_gets_its_own_line() -> None:
    result, history = lost_write()
    hint = "if the values are [key value] pairs, use --independent"
    text = verdict_text(as_old(replace(result, summary=f"{result.summary}; {hint}")), history)
    assert text.evidence[-1] == ("next", hint)
    merged = merge({"linearizable": result})
    merged = replace(merged, summary=f"{merged.summary}. The clocks may be wrong")
    assert "The clocks may be wrong" in " ".join(str(verdict_text(merged, history)).split())
    assert verdict_text(as_old(merged), history).evidence[-1] == (
        "next",
        "the clocks may be wrong",
    )


@pytest.mark.parametrize("length", [2, 3, 5, 8, 20, 60])
@pytest.mark.parametrize("registers", [False, True])
def test_cycle_is_short_and_includes_the_edge_that_closes_it(
    length: int, registers: bool
) -> None:
    """Each transaction misses the write of the next one."""
    f, unwritten = ("w", None) if registers else ("append", [])
    invocations = [[["r", n, None], [f, (n + 1) % length, 1]] for n in range(length)]
    results = [[["r", n, unwritten], write] for n, (_, write) in enumerate(invocations)]
    history = History(
        Op(process=process, type=kind, f="txn", value=value)
        for kind, values in (("invoke", invocations), ("ok", results))
        for process, value in enumerate(values)
    )
    checker = RwRegisterChecker() if registers else ListAppendChecker()
    text = verdict_text(checker.check(history, {}, Budget(20)), history)
    assert_well_formed(text, history)
    name = "write skew" if length == 2 else "anti-dependency cycle"
    assert text.headline.startswith(f"{name} (G2-item)")
    assert re.search(rf"T{length}\b.*\bT1\b", str(text))
    level = "the strong-serializable level forbids this anomaly"
    assert before_kinds(text)[-1] == ("detail", level)
    assert len(before_kinds(text)) <= 11


# --- valid and unknown verdicts -------------------------------------------------------------------


def test_valid_verdict_lists_its_assumptions() -> None:
    assert str(check("write? 1, read 1")).splitlines() == [
        "VALID: the history is linearizable",
        "  tested     2 operations",
        "  checked    1 indeterminate operation must have taken effect",
        "  assumed    the object follows the cas-register model and starts as nil",
    ]


def test_old_summary_does_not_add_a_second_count() -> None:
    history = scripted("write 1, read! 1")
    old = as_old(Result(verdict="valid", summary="linearizable: 1 operations on 1 key"))
    assert (
        str(verdict_text(old, history))
        == "VALID: the history is linearizable\n  tested     2 operations"
    )
    summary = "the run was interrupted; no anomaly in 2 operations"
    unfinished = Result(verdict="unknown", reason="unfinished", summary=summary)
    assert_well_formed(verdict_text(as_old(unfinished), history, SPEC), history)


def test_valid_verdict_lists_only_faults_that_took_effect() -> None:
    def fault(at_s: float, name: str, proof: dict[str, object]) -> list[Op]:
        value = {"id": name, "targets": ["n1"], "parameters": {}}
        event = Op(time_ns=int(at_s * SECOND), process=NEMESIS, type="info", f=f"start-{name}")
        return [replace(event, value=value), replace(event, value={**value, "proof": [proof]})]

    history = History(
        [
            *fault(1, "kill", {"target": "n1", "effective": True, "observed": "absent"}),
            *fault(2, "pause", {"target": "n1", "masked": "kill", "observed": "held by kill"}),
            *fault(3, "transfer", {"target": "cluster", "observed": "no region has a leader"}),
        ]
    )
    text = verdict_text(Result(verdict="valid", summary="fine"), history)
    assert text.evidence == (
        ("tested", "0 operations, with 1 kill"),
        ("tested", "not counting 1 pause, because another fault masked it"),
    )


@pytest.mark.parametrize(
    ("result", "sentence"),
    [
        (Result(verdict="valid", summary="all sums are right."), "VALID: all sums are right"),
        (Result(verdict="valid", summary=""), "VALID: all checks passed"),
        (Result(verdict="invalid", summary="the sums differ"), "INVALID: the sums differ"),
        (Result(verdict="unknown", summary="no write ever succeeded: timeout", reason="vacuous"),
         "UNKNOWN: no write ever succeeded"),
        (Result(verdict="unknown", summary="", reason="budget"),
         "UNKNOWN: the checker ran out of time"),
        (Result(verdict="unknown", summary="too few samples", reason="sparse"),
         "UNKNOWN: too few samples"),
        (Result(verdict="unknown", summary=""), "UNKNOWN: the check was inconclusive"),
        (Result(verdict="unknown", summary="", checkers={
            "a": Result(verdict="valid", summary="fine"),
            "b": Result(verdict="unknown", summary="it ran out of memory", reason="budget")}),
         "UNKNOWN: the checker ran out of memory"),
    ],
)  # fmt: skip
def test_headline_of_each_old_verdict(result: Result, sentence: str) -> None:
    assert verdict_sentence(as_old(result)) == sentence


@pytest.mark.parametrize("spec", [None, SPEC])
@pytest.mark.parametrize("reason", UNKNOWN_REASONS)
def test_every_unknown_reason_has_advice(reason: str, spec: TestSpec | None) -> None:
    result = Result(verdict="unknown", summary="", reason=reason)
    text = verdict_text(result, (), spec)
    assert_well_formed(text)
    tested = (("tested", "minitikv (seed 1)"),) if spec else ()
    assert text.evidence == (*tested, ("next", advice_for(result, spec)))


def test_budget_advice_names_the_flag_that_applies() -> None:
    time = Result.of("unknown", ran_out_of("time"), reason="budget")
    assert "--option check-seconds" in advice_for(time, SPEC)
    assert advice_for(time).startswith("raise --budget-seconds")
    assert "--budget-mb" in advice_for(replace(time, statement=ran_out_of("memory")))
    assert advice_for(Result(verdict="valid", summary="")) == ""


def test_advice_names_only_flags_and_options_that_exist() -> None:
    def output(*arguments: str) -> str:
        return CliRunner().invoke(main, arguments).output

    run_help, check_help = output("run", "--help"), output("check", "--help")
    options = output("list", "options", "--all")
    for reason in UNKNOWN_REASONS.values():
        run_advice = reason.advice.replace("splitbrain check --budget-seconds", "")
        for advice, help_text in ((run_advice, run_help), (reason.file_advice, check_help)):
            for flag in re.findall(r"--[a-z-]+", advice):
                assert re.search(rf"{flag}[ ,]", help_text), flag
        for option in re.findall(r"--option ([a-z-]+)", reason.advice):
            assert re.search(rf"^ +{option}\b", options, re.MULTILINE), option


# --- limits that hold for every verdict -----------------------------------------------------------


LONG = "word " * 5_000
HOSTILE = "first\nline\x00 and\r\nmore\x1b[31m\u202e"


@pytest.mark.parametrize(
    "text", [LONG, HOSTILE, "x" * 50_000, "a b c d e f g h i j k l m n"], ids=range(4)
)
def test_text_from_users_is_bounded_and_inert(text: str) -> None:
    results = [
        invalid(Anomaly(kind=text, explanation=text, key=text)),
        invalid(
            Anomaly(kind="lost-write", explanation="e", key=text, steps=(Step(0, 0, text),))
        ),
        Result(verdict="invalid", summary=text),
        Result(verdict="valid", summary=text, assumed=(text,)),
        Result(verdict="unknown", summary=text, reason=text),
        Result(verdict="unknown", summary=text, reason="vacuous"),
    ]
    for result in results:
        verdict = verdict_text(result)
        assert_well_formed(verdict)
        is_wrapped = not any(anomaly.steps for anomaly in result.anomalies)
        assert len(str(verdict)) < (4_000 if is_wrapped else 1_000)
        assert not re.search("[\x00\r\x1b\u202e]", str(verdict))


@pytest.mark.parametrize("model", GENERATORS)
@pytest.mark.parametrize("has_times", [False, True])
def test_verdicts_of_history_files_are_well_formed(model: str, has_times: bool) -> None:
    for seed in range(40):
        recorder = Recorder(seed)
        GENERATORS[model](recorder)
        history = History(
            replace(op, time_ns=n * 1_000 if has_times else -1)
            for n, op in enumerate(recorder.ops)
        )
        result = catalog.builtin().models[model]().check(history, {}, Budget())
        assert_well_formed(verdict_text(result, history), history)
        assert all(anomaly.steps for anomaly in result.anomalies), result.summary


@pytest.mark.parametrize(
    ("model", "script"),
    [
        ("cas-register", "0 write 3, 1 write 9, 4 read 9, 7 read 3"),
        ("cas-register", "write 1, write 2, read 1, write 3, read 3"),
        ("cas-register", "1 write 5 .., 3 read 5, 3 write 7, 1 ok, 2 read 5"),
        ("cas-register", "write 1, 1 cas 1>2 .., 2 cas 1>3 .., 1 ok, 2 ok"),
        ("cas-register", "write! 1, read 1"),
        ("cas-register", "read 1, write 1"),
        ("cas-register", "write 1, cas! 5>6 saw=8"),
        ("fifo-queue", "enqueue 3, enqueue 7, dequeue 7, dequeue 3"),
        ("lock", "7 acquire, 8 acquire, 7 release"),
        ("counter", "add 1, add? 2, read 5"),
    ],
)
def test_linearizability_violations_have_timed_steps(model: str, script: str) -> None:
    text = check(script, model)
    assert_well_formed(text, scripted(script))
    assert text.evidence[0][0].endswith(" s")
    assert not any(re.search(r"\d s\b", line) for _, line in text.evidence)


@pytest.mark.parametrize(
    ("checker", "calls", "headline"),
    [
        (HoldersChecker(), [("acquire", 1), ("acquire", 2)], "mutual exclusion violation on lock 7"),
        (MonotonicChecker(), [("inc", 1), ("inc", 1)], "duplicate increment result on counter 7"),
        (MonotonicChecker(), [("inc", 2), ("inc", 1)], "decreasing value on counter 7"),
        (SnapshotChecker(), [("read", [[1, 2]])], "fractured read in group 7"),
        (SnapshotChecker(), [("read", [[1, 1], [2, 2]])], "non-repeatable read in group 7"),
        (VersionedChecker(), [("read-at", [9, 1]), ("read-at", [9, 2])],
         "inconsistent historical reads on key 7"),
        (WriteSkewChecker(lawful=False), [("leave", 0), ("leave", 1), ("read", [False, False])],
         "write skew in pair 7"),
    ],
)  # fmt: skip
def test_workload_anomalies_have_timed_steps(checker: Any, calls: Any, headline: str) -> None:
    types: Any = ("invoke", "ok")
    ops = [
        Op(process=process, type=kind, f=f, value=value)
        for process, (f, value) in enumerate(calls)
        for kind in types
    ]
    history = timed(ops, key=7)
    text = verdict_text(checker.check(history, {}, Budget()), history)
    assert_well_formed(text, history)
    assert text.headline == headline
    assert [label[-2:] for label, _ in before_kinds(text)] == [" s"] * len(calls)


@pytest.mark.parametrize(
    ("workload", "bug"),
    [
        ("bank", "no-conflict-check"),
        ("append", "tells-later-ts"),
        ("append", "long-value-cut"),
        ("bank", "start-ts-cached"),
    ],
)
@pytest.mark.causes
def test_verdicts_of_seeded_bugs_are_well_formed(
    workload: str, bug: str, tmp_path: Path
) -> None:
    arguments = f"run {workload} --on sim --bug {bug} --nodes 1 --time-limit 2 --seed 1"
    arguments += " -o commit-path=2pc"
    assert (
        CliRunner().invoke(main, [*arguments.split(), "--results-dir", str(tmp_path)]).exit_code
        == 1
    )
    run = read_run(next(tmp_path.glob("**/result.json")).parent)
    assert run.result is not None
    text = verdict_text(run.result, run.history, run.spec, run.faults)
    assert_well_formed(text, run.history)
    assert lines_labeled(text, "tested") == [
        f"{run.operations:,} operations on minitikv, without faults ({run.seconds:.1f} s, seed 1)"
    ]


@pytest.mark.parametrize("verdict", ["valid", "invalid", "unknown"])
def test_verdicts_of_a_recorded_run_are_well_formed(
    recorded: Callable[[str], ReportData], verdict: Any
) -> None:
    data = recorded("valid")
    text = verdict_text(
        replace(data.result, verdict=verdict), data.history, data.spec, data.faults
    )
    assert text.sentence.startswith(f"{verdict.upper()}: ")
    assert len(text.sentence.split()) <= 15
    if verdict == "valid":
        assert_well_formed(text, data.history)
        assert re.search(r", with \d+ ", lines_labeled(text, "tested")[0])


# --- descriptions ---------------------------------------------------------------------------------


def test_described_kinds_and_ranked_kinds_are_the_same() -> None:
    ranked = {kind for group in ranking._ORDER for kind in group if " " not in kind}
    assert ranked == {*DESCRIPTIONS, ranking.VANISHED_WRITE}
    merged = {*ranking._IDS, *ranking._SYMPTOMS, *ranking._CAUSES, *ranking._CHANGE_THE_TOTAL}
    assert merged <= ranked


def test_every_kind_in_the_source_is_described() -> None:
    kinds = {*FORBIDS, *INVARIANTS.values()}
    pattern = re.compile(
        r"""(?:anomaly|_from_steps|problem|[vV]iolation|Diagnosis)\(\s*"([\w-]+)",|\bkind="([\w-]+)",\s+exp"""
    )
    for file in SOURCE.glob("**/checkers/**/*.py"):
        source = file.read_text()
        if "kind_description=" not in source:  # otherwise the checker describes its own kinds
            kinds |= {name or keyword for name, keyword in pattern.findall(source)}
    assert len(kinds) > 60
    assert {kind for kind in kinds if description_of(kind) is None} == set()


def test_every_unknown_reason_in_the_source_is_described() -> None:
    pattern = re.compile(
        r"""(?:(?<!catalog\.)\b(?:unknown|_unearned)\(\s*|UNKNOWN,\s+(?:reason=)?)"([a-z-]+)\""""
    )
    files = [*SOURCE.glob("**/checkers/**/*.py"), *SOURCE.glob("runner/*.py")]
    reasons = {reason for file in files for reason in pattern.findall(file.read_text())}
    assert len(reasons) > 8
    assert reasons <= UNKNOWN_REASONS.keys()


@pytest.mark.parametrize("kind", [*DESCRIPTIONS, "G-single-realtime", "fractured-read-process"])
def test_headline_is_the_title_and_the_key(kind: str) -> None:
    for key, suffix in ((3, " on key 3"), (None, "")):
        anomaly = Anomaly(kind=kind, key=key, explanation="something happened")
        assert verdict_sentence(invalid(anomaly)) == f"INVALID: {title_of(kind)}{suffix}"
