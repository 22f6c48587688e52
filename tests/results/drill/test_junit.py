"""junit.xml matches its schema, is readable by another parser, and agrees with the record."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import junitparser
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lxml import etree

from splitbrain.campaigns.drill.verdicts import exit_code
from splitbrain.results.drill.junit import junit
from splitbrain.results.drill.record import DrillRecord

SCHEMA = etree.XMLSchema(etree.parse(str(Path(__file__).parent / "junit.xsd")))
OUTCOMES = {"failure": "failures", "error": "errors", "skipped": "skipped"}


def parse_junit(record: DrillRecord) -> Any:
    root = etree.fromstring(junit(record))
    SCHEMA.assertValid(root)
    return root


def case_counts(element: Any) -> dict[str, int]:
    """Count the test cases in an element."""
    cases = element.findall(".//testcase")
    counts = Counter(
        name for case in cases for child in case if (name := OUTCOMES.get(child.tag, ""))
    )
    return {"tests": len(cases), **{name: counts[name] for name in OUTCOMES.values()}}


def declared_counts(element: Any) -> dict[str, int]:
    return {name: int(element.get(name)) for name in ("tests", *OUTCOMES.values())}


@settings(max_examples=35, deadline=None)
@given(data=st.data())
def test_any_record_gives_a_valid_file_with_correct_counts(
    arbitrary_records: st.SearchStrategy[DrillRecord], data: st.DataObject
) -> None:
    root = parse_junit(data.draw(arbitrary_records))
    for element in (root, *root.findall("testsuite")):
        assert declared_counts(element) == case_counts(element)
    total = sum(float(suite.get("time")) for suite in root.findall("testsuite"))
    assert float(root.get("time")) == pytest.approx(total, abs=0.01)


def test_interrupted_run_fails_even_if_unknown_was_expected(
    make_scenario: Callable[..., Any], make_run: Callable[..., Any]
) -> None:
    run = make_run(1, "unknown", reason="unfinished")
    scenario = make_scenario("stuck", run, expect="unknown", status="passed")
    record = DrillRecord(name="d", file="d.toml", directory="store", scenarios=(scenario,))
    assert exit_code(record) == 3
    assert declared_counts(parse_junit(record))["failures"] == 1


@settings(max_examples=35, deadline=None)
@given(data=st.data())
def test_counts_agree_with_the_exit_code(
    consistent: st.SearchStrategy[DrillRecord], data: st.DataObject
) -> None:
    record = data.draw(consistent)
    counts = declared_counts(parse_junit(record))
    code = exit_code(record)
    if code == 1:
        assert counts["failures"]
    elif code in (2, 4):
        assert counts["errors"]
        assert not any(scenario.status == "failed" for scenario in record.scenarios)
    elif code == 3:
        assert counts["failures"] or counts["skipped"]
        assert not counts["errors"]
    else:
        assert (counts["failures"], counts["errors"]) == (0, 0)


def test_third_party_parser_reads_the_same_counts(drill: DrillRecord, tmp_path: Path) -> None:
    path = tmp_path / "junit.xml"
    path.write_bytes(junit(drill))
    suites = junitparser.JUnitXml.fromfile(str(path))
    declared = declared_counts(etree.parse(str(path)).getroot())
    assert (suites.tests, suites.failures, suites.errors, suites.skipped) == tuple(
        declared.values()
    )
    suite_counts = {
        name: (s.tests, s.failures, s.errors, s.skipped) for s in suites if (name := s.name)
    }
    suites.update_statistics()  # now the parser counts the cases itself
    assert (suites.tests, suites.failures, suites.errors, suites.skipped) == tuple(
        declared.values()
    )
    assert suite_counts == {s.name: (s.tests, s.failures, s.errors, s.skipped) for s in suites}
    assert declared == {"tests": 17, "failures": 3, "errors": 1, "skipped": 1}


def cases_by_name(record: DrillRecord) -> dict[tuple[str, str], Any]:
    return {
        (suite.get("name"), case.get("name")): case
        for suite in parse_junit(record)
        for case in suite.findall("testcase")
    }


def test_failure_has_the_verdict_the_command_and_the_report(drill: DrillRecord) -> None:
    case = cases_by_name(drill)["stale", "seed 2"]
    assert case.get("classname") == "nightly.stale"
    failure = case.find("failure")
    assert failure.get("type") == "stale-read"
    assert failure.get("message").startswith("expected valid, got INVALID: stale read on key 3")
    assert "\n" not in failure.get("message")
    assert failure.text.splitlines() == [
        failure.get("message"),
        "  1.250 s  process 7 read <b>3</b> | 4.",
        "  fault    n2 was killed",
        "1 anomaly in 1,234 operations",
    ]
    out = case.find("system-out").text
    assert "  fault    n2 was killed\n" in out
    assert "again:  splitbrain run register --on sim --seed 2" in out
    assert (
        "report: store/drills/nightly/20260101T000000.000/runs/register/2026-2/report.html"
        in out
    )
    suite = case.getparent()
    facts = {p.get("name"): p.get("value") for p in suite.find("properties")}
    assert facts["substrate"] == "sim"
    assert facts["nemesis"] == "partition"
    assert {p.get("name"): p.get("value") for p in case.find("properties")} == {"seed": "2"}


def test_missed_limits_unknown_errors_and_skips_have_their_own_types(
    drill: DrillRecord,
) -> None:
    cases = cases_by_name(drill)
    assert cases["slow", "seed 3"].find("failure").get("type") == "figure"
    assert cases["stuck", "seed 1"].find("failure").get("type") == "no-progress"
    assert cases["broken", "seed 1"].find("error").get("type") == "HostError"
    late = cases["late", "skipped seeds"].find("skipped")
    assert late.get("message") == "deadline: 5 of 5 seeds were not run"
    assert not [name for name, _ in cases if name == "elsewhere"]
    assert len(cases["found by some", "seed 1"].findall("failure")) == 0


def test_unknown_is_skipped_if_the_drill_only_warns(drill: DrillRecord) -> None:
    stuck = cases_by_name(msgspec.structs.replace(drill, unknown_fails=False))[
        "stuck", "seed 1"
    ]
    assert stuck.find("skipped").get("message") == "no-progress: UNKNOWN: no progress."


def test_scenario_that_is_worse_than_its_runs_gets_an_extra_case(
    drill: DrillRecord, make_scenario: Callable[..., Any], make_run: Callable[..., Any]
) -> None:
    run = make_run(1, "invalid", kinds=("lost-write",))
    scenario = make_scenario("found", run, expect="invalid", status="failed")
    case = cases_by_name(msgspec.structs.replace(drill, scenarios=(scenario,)))[
        "found", "whole scenario"
    ]
    assert "lost-write" in case.find("failure").get("message")


def test_seed_that_is_allowed_to_miss_a_bug_is_not_a_failure(
    drill: DrillRecord, make_scenario: Callable[..., Any], make_run: Callable[..., Any]
) -> None:
    runs = [make_run(1), make_run(2, "unknown", reason="budget"), make_run(3, "invalid")]
    scenario = make_scenario("by two of three", *runs, expect="invalid", status="unknown")
    root = parse_junit(
        msgspec.structs.replace(drill, scenarios=(scenario,), unknown_fails=False)
    )
    assert declared_counts(root) == {"tests": 3, "failures": 0, "errors": 0, "skipped": 1}


def test_repeated_seed_gets_a_distinct_name(
    drill: DrillRecord, make_scenario: Callable[..., Any], make_run: Callable[..., Any]
) -> None:
    scenario = make_scenario("twice", make_run(1), make_run(1))
    cases = cases_by_name(msgspec.structs.replace(drill, scenarios=(scenario,)))
    assert [name for _, name in cases] == ["seed 1", "seed 1 (2)"]


def test_control_characters_are_replaced_with_symbols(
    drill: DrillRecord, make_scenario: Callable[..., Any], make_run: Callable[..., Any]
) -> None:
    run = make_run(1, "invalid", sentence="INVALID: \x00\x1b \ud800 </failure> ]]> .")
    scenario = make_scenario("harm", run, status="failed")
    case = cases_by_name(msgspec.structs.replace(drill, scenarios=(scenario,)))[
        "harm", "seed 1"
    ]
    assert "INVALID: ␀␛ ⟨U+D800⟩ </failure> ]]> ." in case.find("failure").text
