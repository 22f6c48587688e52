"""A verdict is rendered from what results declare, and never from the words of their text."""

import codecs
import re
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

import splitbrain as sb
from splitbrain.checkers.compose import merge, result_problems
from splitbrain.checkers.observations import all_nodes, all_of, require_observed, unchecked
from splitbrain.checkers.result_text import show
from splitbrain.checkers.runs.earned import UNIX_LINKS, Earned, Expectation
from splitbrain.checkers.split.totals import PartTotals
from splitbrain.checkers.statement import ran_out_of, summarize
from splitbrain.history.op import NEMESIS
from splitbrain.results.legacy import read_result
from splitbrain.results.runs import write_result
from splitbrain.results.text import split_details
from splitbrain.results.verdict_text import advice_for, verdict_text
from splitbrain.results.verdict_text.lines import one_line
from splitbrain.runner import catalog
from tests.checkers.test_file_models import GENERATORS, Recorder

SPEC = sb.TestSpec(workload="register", options={"read-share": 0})
TEXT_FIELDS = {"summary", "headline", "details", "lines", "problem", "assumed", "undecided"}


def scrambled(value: Any, is_text: bool = False) -> Any:
    """Change every letter and separator in the text of an encoded result."""
    if isinstance(value, dict):
        return {name: scrambled(item, name in TEXT_FIELDS) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [scrambled(item, is_text) for item in value]
    if is_text and isinstance(value, str):
        return codecs.encode(value, "rot13").translate(str.maketrans(".;:,", ",,,;"))
    return value


def assert_independent_of_wording(result: sb.Result) -> None:
    def outline(each: sb.Result) -> object:
        text = verdict_text(each, spec=SPEC)
        return [label for label, _ in text.evidence], advice_for(each, SPEC)

    reworded = msgspec.convert(scrambled(msgspec.to_builtins(result)), sb.Result)
    assert reworded.summary != result.summary
    assert outline(reworded) == outline(result)


def earned(end: dict[str, Any], **expected: Any) -> sb.Result:
    marker = sb.Op(process=NEMESIS, type="info", f="phase", value={"phase": "end", **end})
    checker = Earned(Expectation(workers=frozenset(), **expected))
    return merge({"any name": checker.check(sb.History([marker]), {}, sb.Budget())})


def stored(result: sb.Result, directory: Path) -> sb.Result:
    write_result(directory, result)
    return read_result((directory / "result.json").read_bytes())


@pytest.mark.parametrize("model", GENERATORS)
def test_wording_does_not_affect_the_verdict_of_a_file(model: str) -> None:
    for seed in range(8):
        recorder = Recorder(seed)
        GENERATORS[model](recorder)
        checker = catalog.builtin().models[model]()
        assert_independent_of_wording(checker.check(sb.History(recorder.ops), {}, sb.Budget()))


@pytest.mark.parametrize(
    ("end", "expected", "advice"),
    [
        ({}, {"functions": ("read",)}, "set --option read-share"),
        ({}, {"sequences": ("a", "b")}, "run longer"),
        ({"outside": {"n1": {"written": ["/a"], "recovered": ["/a"]}}}, {}, "make the program"),
        (
            {UNIX_LINKS: [["n1", "n2", "/a.sock"]]},
            {},
            "configure the nodes to reach each other",
        ),
    ],
)
def test_wording_does_not_affect_advice(end: Any, expected: Any, advice: str) -> None:
    result = earned(end, **expected)
    assert advice_for(result, SPEC).startswith(advice)
    assert_independent_of_wording(result)


def test_only_the_adapter_takes_a_summary_apart() -> None:
    parsing = re.compile(
        r"\.summary(\[|\.(startswith|endswith|r?partition|r?split|remove|lower))"
        r"|(\"|[A-Z]|not) in [\w.]+\.summary\b|\.(match|search|sub)\(.*\.summary\b"
    )
    source = Path(sb.__file__).parent
    lines = [
        f"{path}: {line}"
        for path in source.rglob("*.py")
        if path.parent.name != "legacy" and ".summary" in (text := path.read_text())
        for line in text.splitlines()
        if parsing.search(line)
    ]
    assert lines == []


@pytest.mark.parametrize(
    "summary",
    ["the p99 latency was approx. 5 ms", "A is fine; The rest: too.", "It held. " * 60 + "End"],
    ids=range(3),
)
@pytest.mark.parametrize("reason", [None, "vacuous", "budget", "unread", "custom"])
def test_plugin_summary_is_printed_unchanged(summary: str, reason: Any, tmp_path: Path) -> None:
    plain = sb.Result(verdict="unknown" if reason else "valid", summary=summary, reason=reason)
    bundled = sb.Result.of(plain.verdict, summarize("stale", "also stale"), reason=reason)
    text = verdict_text(plain)
    assert summary in " ".join(str(text).split())
    for result in (plain, replace(bundled, summary=summary)):
        assert verdict_text(stored(merge({"own": result}), tmp_path)) == text


def test_exhausted_resource_is_never_guessed() -> None:
    summary = "the search needs more than 2 GB of RAM"
    result = sb.Result(verdict="unknown", reason="budget", summary=summary)
    assert verdict_text(result).headline == summary
    assert "time" not in str(verdict_text(result))
    declared = verdict_text(replace(result, statement=sb.Statement(exhausted="memory")))
    assert declared.headline == "the checker ran out of memory"
    assert declared.evidence[0] == ("detail", summary)


def test_plugin_declares_its_headline_notes_and_advice() -> None:
    note = sb.Note(label="samples", lines=("3 on n1", "0 on n2"))
    statement = sb.Statement(
        headline="too few", details=("3 of 9",), advice="wait", notes=(note,)
    )
    result = merge({"own": sb.Result.of("unknown", statement, reason="sparse")})
    assert result.summary == "too few; 3 of 9"
    assert str(verdict_text(result)).splitlines() == [
        "UNKNOWN: too few",
        "  detail     reason: sparse",
        "             3 of 9",
        "  samples    3 on n1",
        "             0 on n2",
        "  next       wait",
    ]


@pytest.mark.parametrize(
    "statement",
    [
        "text",
        sb.Statement(details="text"),
        sb.Statement(exhausted="RAM"),
        sb.Statement(notes=(1,)),
    ],
)
def test_malformed_statement_is_reported(statement: Any) -> None:
    result = sb.Result(verdict="valid", summary="fine", statement=statement)
    (problem,) = result_problems(result, sb.History())
    assert problem.startswith("the statement is malformed")


def test_subclass_that_redefines_a_field_is_rejected() -> None:
    class SqlResult(sb.Result, frozen=True, kw_only=True):
        statement: str

    class Rows(sb.Observation, frozen=True, kw_only=True):
        extent: int

    result = SqlResult(verdict="valid", summary="fine", statement="SELECT 1")
    assert "the statement is malformed" in result_problems(result, sb.History())[0]
    rows = Rows(subject="rows", expected=1, observed=1, extent=3)
    result = sb.Result(verdict="valid", summary="fine", observations=(rows,))
    assert "an observation is malformed" in result_problems(result, sb.History())[0]


def test_shortfalls_of_parts_are_added_by_their_fields() -> None:
    observations = (all_of("nodes' rows", 5, 1, "hid"), all_nodes("servers", 3, 1, "lagged"))
    totals = PartTotals()
    for _ in range(2):
        totals.add(sb.Result(verdict="valid", summary="p99 held", observations=observations))
    assert totals.result().summary == "p99 held; 2 parts, each checked separately"
    assert unchecked(totals.result()) == ["2 of 10 nodes' rows hid", "1 of 3 servers lagged"]


def test_only_a_file_without_the_mark_is_parsed(tmp_path: Path) -> None:
    summary = "the search ran out of memory; 2 keys are left"
    plain = sb.Result(verdict="unknown", reason="budget", summary=summary)
    typed = sb.Result.of("unknown", ran_out_of("memory", *summary.split("; ")), reason="budget")
    assert verdict_text(read_result(msgspec.json.encode(plain))) == verdict_text(typed)
    assert verdict_text(stored(plain, tmp_path)).headline == summary


def invalid(anomaly: sb.Anomaly) -> sb.Result:
    return merge({"own": sb.Result(verdict="invalid", summary="bad", anomalies=(anomaly,))})


def test_repeated_spaces_in_a_value_are_kept() -> None:
    lines = ('wrote "a  b"', 'read "a   b"')
    text = verdict_text(invalid(sb.Anomaly(kind="odd", explanation="-", detail_lines=lines)))
    assert split_details(text.details)[0][:2] == [("detail", lines[0]), ("", lines[1])]


def test_different_values_never_look_alike() -> None:
    padding = "x" * 30
    values = ["a b", "a\nb", "a\tb", 'a" "b', *(padding + word + padding for word in "12")]
    assert len({one_line(show(value)) for value in values}) == len(values)
    assert show(('a" "b',)) != show(("a", "b"))


def test_a_file_name_that_is_not_utf8_does_not_lose_the_verdict(tmp_path: Path) -> None:
    name = b"caf\xe9".decode(errors="surrogateescape")
    anomaly = sb.Anomaly(kind="lost-file", explanation=f"{name} was lost")
    result = stored(sb.Result(verdict="invalid", summary="", anomalies=(anomaly,)), tmp_path)
    assert result.anomalies[0].explanation == "caf\u27e8U+DCE9\u27e9 was lost"


def test_redefined_fields_of_an_anomaly_are_rejected_but_a_stored_result_opens() -> None:
    class OwnStep(sb.Step, frozen=True):
        process_phrase: int = 0

    class Own(sb.Anomaly, frozen=True, kw_only=True):
        forbidden_by: int
        hint_lines: str

    steps = (OwnStep(-1, -1, "it broke", 3),)
    own = Own(kind="odd", explanation="boom", steps=steps, forbidden_by=7, hint_lines="mine")
    result = invalid(own)
    stored = msgspec.json.encode(result)
    problems = " ".join(result_problems(result, sb.History()))
    assert "forbidden_by" in problems
    assert "hint_lines" in problems
    assert verdict_text(read_result(stored)).evidence == (
        ("detail", "it broke"),
        ("found", "1 anomaly"),
        ("", "odd: 1"),
    )


@pytest.mark.parametrize("own", [None, sb.Statement(details=("the list ended",))])
def test_a_plugins_shortfall_is_not_blamed_on_final_reads(own) -> None:
    orders = sb.Observation(subject="orders", expected=100, observed=9, statement=own)
    result = require_observed(sb.Result.of("valid", sb.Statement(advice="list them")), orders)
    assert verdict_text(result).headline == "only 9 of 100 orders were observed"
    assert advice_for(result) == "list them"
    orders = replace(orders, problem="word " * 20)
    wordy = require_observed(sb.Result(verdict="valid", summary=""), orders)
    assert verdict_text(wordy).headline == "a checker observed too little"


@pytest.mark.parametrize("substrate", ["local", "netns"])
def test_a_crash_in_a_network_namespace_mentions_unreachable_servers(substrate: str) -> None:
    crash = invalid(sb.Anomaly(kind="node-crash", explanation="n1 exited"))
    text = verdict_text(crash, spec=replace(SPEC, substrate=substrate))
    assert ("127.0.0.1" in str(text)) == (substrate == "netns")


def test_a_crash_after_a_fault_is_not_blamed_on_the_network_namespace() -> None:
    kill = {"id": "f1", "fault": "kill", "targets": ["n1"]}
    history = sb.History(
        [
            sb.Op(index=0, process=NEMESIS, type="info", f="start-kill", value=kill),
            sb.Op(index=1, process=NEMESIS, type="info", f="node-crash", value={}, node="n1"),
        ]
    )
    crash = invalid(sb.Anomaly(kind="node-crash", explanation="n1 exited", ops=(1,)))
    text = verdict_text(crash, history, replace(SPEC, substrate="netns"))
    assert "127.0.0.1" not in str(text)
