"""A failed cas is evidence if it is a mismatch. Otherwise, the verdict counts it."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import splitbrain
from splitbrain.commands import check
from splitbrain.runner.checking import check as check_module

FORMS = ["jsonl", "edn", "text", "records"]
Row = tuple[str, Any, str, str | None]
"""The function, the value, the type of the completion, and the error."""


def save(directory: Path, rows: list[Row], form: str) -> Path:
    lines = []
    for n, (f, value, type_, error) in enumerate(rows):
        if form == "records":
            record = {"start": 2 * n + 1, "end": 2 * n + 2, "op": f, "key": "x", "value": value}
            lines.append(json.dumps(record | ({"err": error} if error else {"status": type_})))
            continue
        for kind, item, text in (
            ("invoke", None if f == "read" else value, None),
            (type_, value, error),
        ):
            pair = json.dumps(["x", item]).replace("null", "nil")
            if form == "jsonl":
                event = {"process": n, "type": kind, "f": f, "key": "x", "value": item}
                lines.append(json.dumps(event | {"error": text}))
            elif form == "edn":
                extra = f", :error {json.dumps(text)}" if text else ""
                lines.append(f"{{:process {n}, :type :{kind}, :f :{f}, :value {pair}{extra}}}")
            else:
                lines.append(f"{n}\t:{kind}\t:{f}\t{pair}\t{text or ''}".strip())
    path = directory / "history"
    path.write_text("\n".join(lines) + "\n")
    return path


def failing(expected: int, *errors: str | None) -> list[Row]:
    """The key holds 1 while each cas fails."""
    failures: list[Row] = [("cas", [expected, 2], "fail", error) for error in errors]
    return [("write", 1, "ok", None), *failures, ("read", 1, "ok", None)]


def unchecked(result: splitbrain.Result) -> int:
    return sum(o.expected for o in result.observations if o.subject.startswith("failed"))


def suggested(result: splitbrain.Result) -> list[str]:
    lines = [line for note in result.statement.notes for line in note.lines]
    return [shlex.split(text)[0] for text in re.findall(r"--field (.*)", "\n".join(lines))]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("error", ["CasMismatch", "wanted 1, but it has changed", "412", None])
@pytest.mark.parametrize(("expected", "verdict"), [(1, "invalid"), (5, "valid")])
def test_the_suggested_option_checks_the_failures_that_were_counted(
    tmp_path: Path, form: str, error: str | None, expected: int, verdict: str
) -> None:
    path = save(tmp_path, failing(expected, error, error), form)
    result = splitbrain.check(path, model="cas-register")
    assert (result.verdict, unchecked(result)) == ("valid", 2)
    result = splitbrain.check(path, model="cas-register", fields=suggested(result))
    assert (result.verdict, unchecked(result)) == (verdict, 0)


@pytest.mark.parametrize("form", FORMS)
def test_a_failure_for_another_reason_is_never_evidence(tmp_path: Path, form: str) -> None:
    rows = failing(1, "cas failed: timeout", "not leader", "quota exceeded")
    fields = ["error:mismatch=cas failed,none"]
    result = splitbrain.check(save(tmp_path, rows, form), model="kv", fields=fields)
    assert result.verdict == "valid"
    # In a record, a timeout or a missing leader leaves the outcome unknown.
    assert unchecked(result) == (1 if form == "records" else 3)
    assert suggested(result) == ["error:mismatch=quota exceeded"]


@pytest.mark.parametrize("form", ["jsonl", "edn"])
def test_a_check_in_parts_has_the_same_results(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    monkeypatch.setattr(check_module, "choose_ways", lambda *_: ("parts",))
    path = save(tmp_path, failing(1, "Stale", "timeout"), form)
    result = splitbrain.check(path, model="kv")
    assert (result.verdict, unchecked(result)) == ("valid", 2)
    assert splitbrain.check(path, model="kv", fields=suggested(result)).verdict == "invalid"


class Cell(splitbrain.SequentialObject):
    def apply(self, state: Any, f: str, value: Any) -> Any:
        if f == "cas":
            return (value[1], value) if state == value[0] else None
        return (state, state) if f == "read" else (value, value)


@pytest.mark.parametrize(("expected", "verdict"), [(1, "invalid"), (5, "valid")])
def test_a_custom_model_checks_mismatches(tmp_path: Path, expected: int, verdict: str) -> None:
    path = save(tmp_path, failing(expected, "Stale"), "jsonl")
    result = splitbrain.check(path, model=Cell)
    assert (result.verdict, unchecked(result)) == ("valid", 1)
    assert splitbrain.check(path, model=Cell, fields=suggested(result)).verdict == verdict


@pytest.mark.parametrize(
    ("write", "failure", "fields"),
    [
        ({}, {"op": "cas", "value": [1, 2], "status": 409}, ["type:fail=409"]),
        ({}, {"op": "cas", "value": [1, 2], "status": "fail", "observed": 1}, []),
        ({}, {"op": "put", "value": 2, "old": 1, "err": "Stale"}, ["expected=old"]),
        ({"rev": 0}, {"op": "put", "value": 2, "rev": 1, "err": "Stale"}, ["version=rev"]),
    ],
)
def test_other_forms_of_a_conditional_write(
    tmp_path: Path, write: dict[str, Any], failure: dict[str, Any], fields: list[str]
) -> None:
    records = [{"op": "put", "value": 1} | write, failure, {"op": "get", "value": 1}]
    path = tmp_path / "history"
    times = [{"key": "x", "start": 2 * n + 1, "end": 2 * n + 2} for n in range(3)]
    path.write_text(json.dumps([a | b for a, b in zip(times, records, strict=True)]))
    result = splitbrain.check(path, fields=fields)
    assert (result.verdict, unchecked(result)) == ("valid", 1)
    assert splitbrain.check(path, fields=fields + suggested(result)).verdict == "invalid"


def test_an_unknown_verdict_also_counts_the_failures(tmp_path: Path) -> None:
    path = save(tmp_path, failing(1, "Stale")[:-1], "jsonl")
    output = CliRunner().invoke(check.command, [str(path), "--model", "kv"]).output
    assert "UNKNOWN" in output
    assert '1 failed cas operation was not checked: "Stale"' in output
    assert "--field error:mismatch=Stale" in output


@pytest.mark.parametrize(
    ("failure", "options", "verdict", "count"),
    [
        ({"observed": None}, [], "invalid", 0),
        ({"observed": None, "error": "cas-mismatch"}, [], "invalid", 0),
        ({"observed": None, "error": "Stale"}, ["error:mismatch=Stale"], "invalid", 0),
        ({"observed": None, "error": "out of memory"}, [], "valid", 1),
        ({"err": "not leader"}, ["error:mismatch=none"], "valid", 1),
        ({"trace": "a1"}, ["error:mismatch=none", "ignore=trace"], "invalid", 0),
        ({"mismatch": False}, ["error:mismatch=none"], "valid", 0),
        ({"error": "none of the nodes has space"}, ["error:mismatch=none"], "valid", 1),
    ],
)
def test_a_failure_with_another_reason_is_no_evidence(
    tmp_path, failure, options, verdict, count
):
    path = save(tmp_path, failing(1, None), "jsonl")
    events = [json.loads(line) for line in path.read_text().splitlines()]
    events[3] |= failure
    path.write_text("".join(f"{json.dumps(event)}\n" for event in events))
    result = splitbrain.check(path, model="cas-register", fields=options)
    assert (result.verdict, unchecked(result)) == (verdict, count)


def test_a_write_by_the_process_of_the_faults_is_counted(tmp_path):
    path = save(tmp_path, [("write", 1, "ok", None)] * 2 + [("read", 1, "ok", None)], "jsonl")
    path.write_text(path.read_text().replace('"process": 1', '"process": "nemesis"'))
    problems = [o.problem for o in splitbrain.check(path, model="register").observations]
    assert "2 write events of process -1 or nemesis were taken for faults" in problems
