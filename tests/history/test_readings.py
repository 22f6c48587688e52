"""A verdict never rests on a guess about an error text or an unused field."""

from __future__ import annotations

import json
import random
import re
import shlex
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

import splitbrain
from splitbrain.commands import check
from splitbrain.errors import RequestError
from splitbrain.runner.checking import check as check_module

Record = dict[str, Any]


def record(op: str, value: Any, **fields: Any) -> Record:
    return {"op": op, "key": "x", "value": value, **fields}


def go_record(op: str, argument: Any, result: Any, **output: Any) -> Record:
    return {"Input": {"Op": op, "Value": argument}, "Output": {"Value": result, **output}}


def save(directory: Path, records: list[Record], *, as_events: bool = False) -> Path:
    """Save sequential operations, as one record each or as two events."""
    lines = []
    for n, fields in enumerate(records):
        if as_events:
            event = {"process": n, "f": fields["op"], "key": fields["key"]}
            event |= {"table": fields["table"]} if "table" in fields else {}
            argument = None if fields["op"] == "get" else fields["value"]
            lines.append(event | {"type": "invoke", "value": argument})
            lines.append(
                event | {"type": "ok"} | {k: v for k, v in fields.items() if k != "op"}
            )
        else:
            lines.append({"start": 2 * n + 1, "end": 2 * n + 2} | fields)
    path = directory / "history.jsonl"
    path.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return path


def verdicts(path: Path, *fields: str, model: str = "kv") -> list[str]:
    """Return the verdict, or else the verdicts with the options of each sentence of the refusal."""
    try:
        return [splitbrain.check(path, model=model, fields=fields).verdict]
    except RequestError as error:
        message = str(error)
    sentences = [re.findall(r"--field ('.*?'|\S+)", s) for s in message.split(". ")]
    choices = [[shlex.split(text)[0] for text in texts] for texts in sentences if texts]
    if not choices:
        return [message]
    return [v for options in choices for v in verdicts(path, *fields, *options, model=model)]


@pytest.mark.parametrize("as_events", [False, True])
@pytest.mark.parametrize(
    ("error", "expected"),
    [("redis: nil", ["invalid", "valid"]), ("session 7, not found", ["invalid", "valid"]),
     ({}, ["invalid", "valid"]), ("ErrNoKey", ["invalid"]), ("i/o timeout", ["valid"])],
)  # fmt: skip
def test_the_error_of_a_read_is_refused_only_if_it_decides_the_verdict(
    tmp_path: Path, error: Any, expected: list[str], as_events: bool
) -> None:
    read, written = record("get", None, err=error), [record("put", "a"), record("get", "a")]
    assert (
        verdicts(save(tmp_path, [*written, read], as_events=as_events), "error=err") == expected
    )
    assert verdicts(save(tmp_path, [read, *written], as_events=as_events), "error=err") == [
        "valid"
    ]


def test_an_ok_read_whose_error_only_resembles_an_absent_key(tmp_path: Path) -> None:
    records = [
        record("put", "a"),
        record("get", "a"),
        record("get", None, error="key not found"),
    ]
    assert verdicts(save(tmp_path, records, as_events=True)) == ["invalid"]
    records[-1]["error"] = "session not found"
    assert set(verdicts(save(tmp_path, records, as_events=True))) == {"valid", "invalid"}


def test_a_long_file_with_an_uncertain_error_is_checked_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(check_module, "choose_ways", lambda *_: ("parts", "whole"))
    records = [record("put", "a"), record("get", "a"), record("get", None, err="miss")]
    assert verdicts(save(tmp_path, records, as_events=True), "error=err") == [
        "invalid",
        "valid",
    ]


@pytest.mark.parametrize("as_events", [False, True])
@pytest.mark.parametrize(
    ("error", "expected"),
    [("timeout", ["valid"]), ("rejected", ["invalid"]), ("disk full", ["invalid", "valid"])],
)
def test_a_failed_update_may_have_taken_effect(
    tmp_path: Path, error: str, expected: list[str], as_events: bool
) -> None:
    records = [record("put", "a"), record("put", "b", ok=False, err=error), record("get", "b")]
    path = save(tmp_path, records, as_events=as_events)
    assert verdicts(path, "outcome=ok", "error=err") == expected


@pytest.mark.parametrize("as_events", [False, True])
@pytest.mark.parametrize(
    ("name", "usual", "unusual"),
    [("errmsg", "", "i/o timeout"), ("http_status", 200, 500), ("errno", 0, 110),
     ("code", "Done", "Busy")],
)  # fmt: skip
def test_an_unused_field_that_may_report_errors(
    tmp_path: Path, name: str, usual: Any, unusual: Any, as_events: bool
) -> None:
    calls = [("put", "a", usual), ("put", "b", unusual), ("get", "a", usual)]
    records = [record(op, value, **{name: code}) for op, value, code in calls]
    assert verdicts(save(tmp_path, records, as_events=as_events)) == ["valid", "invalid"]
    records[-1]["value"] = "never written"
    assert verdicts(save(tmp_path, records, as_events=as_events)) == ["invalid"]


@pytest.mark.parametrize("as_events", [False, True])
def test_an_unused_field_may_be_the_key_or_a_table(tmp_path: Path, as_events: bool) -> None:
    rng, state, records = random.Random(1), dict[int, int](), []
    for _ in range(60):
        table, op = rng.randrange(3), rng.choice(["put", "get"])
        if op == "put":
            state[table] = rng.randrange(2)
        records.append(record(op, state.get(table), table=table))
    path = save(tmp_path, records, as_events=as_events)
    assert verdicts(path) == ["valid", "invalid"]
    path.write_text(path.read_text().replace('"table"', '"zone"'))
    assert verdicts(path) == ["invalid"]  # the zones may be diverged replicas
    assert "zone" in splitbrain.check(path, model="kv").stats["unused_fields"]
    path.write_text(path.read_text().replace('"key": "x", ', ""))
    assert verdicts(path) == ["valid", "invalid"]


@pytest.mark.parametrize("in_requests", [False, True])
def test_a_field_that_requests_do_not_fix_is_no_key(tmp_path: Path, in_requests: bool) -> None:
    lines = []
    for n in range(30):
        f, value = ("put", n) if n % 3 == 0 else ("get", None if n % 3 == 1 else n - 2)
        event = {"process": 0, "f": f, "value": value if f == "put" else None}
        retries = int(n % 3 == 1)
        lines.append(event | {"type": "invoke"} | ({"retries": retries} if in_requests else {}))
        lines.append(event | {"type": "ok", "value": value, "retries": retries if n else 1})
    path = tmp_path / "history.jsonl"
    path.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    assert verdicts(path) == ["invalid"]


@pytest.mark.parametrize("zero", [0, ""])
def test_a_zero_value_that_only_a_cas_reveals(tmp_path: Path, zero: Any) -> None:
    new = "a" if zero == "" else 1
    records = [go_record("cas", [zero, new], True), go_record("get", zero, new)]
    assert verdicts(save(tmp_path, records)) == ["valid"]
    records[:1] = [go_record("cas", [zero, new], False), go_record("put", new, zero)]
    path = save(tmp_path, records)
    with pytest.raises(RequestError, match="--initial null"):
        splitbrain.check(path)
    assert splitbrain.check(path, initial=zero).verdict == "invalid"
    assert splitbrain.check(path, initial=None).verdict == "valid"


def test_a_flag_that_a_function_never_sets_is_not_its_outcome(tmp_path: Path) -> None:
    records = [go_record("enqueue", n, 0, Ok=False) for n in (1, 2)]
    records += [go_record("dequeue", 0, n, Ok=True) for n in (1, 2)]
    assert verdicts(save(tmp_path, records), model="fifo-queue") == ["valid"]
    del records[2]
    assert verdicts(save(tmp_path, records), model="fifo-queue") == ["invalid"]
    records[:2] = [records[1], go_record("dequeue", 0, 0, Ok=False)]
    assert verdicts(save(tmp_path, records), model="fifo-queue") == ["invalid"]


@pytest.mark.parametrize(
    ("status", "expected"), [(404, "invalid"), ("not_found", "invalid"), (503, "valid")]
)
def test_usual_statuses_need_no_option(tmp_path: Path, status: Any, expected: str) -> None:
    records = [record("put", "a", status=201), record("get", "a", status=200)]
    records.append(record("get", None, status=status))
    assert verdicts(save(tmp_path, records)) == [expected]


def test_the_first_suggestion_keeps_what_a_flag_shows(tmp_path: Path) -> None:
    records = [
        go_record("put", 1, 0, Ok=True),
        go_record("put", 3, 0, Ok=False),
        go_record("cas", [1, 2], 0, Ok=False),
        go_record("get", 0, 1, Ok=True),
    ]
    assert verdicts(save(tmp_path, records))[0] == "invalid"
    records[2]["Input"]["Value"] = [5, 2]
    assert verdicts(save(tmp_path, records))[0] == "valid"
    aborted = [record("put", "a", aborted=True), record("get", "a", aborted=False)]
    assert verdicts(save(tmp_path, aborted, as_events=True)) == ["invalid", "valid"]


def test_zero_values_of_go_are_not_data(tmp_path: Path) -> None:
    empty = go_record("dequeue", 0, 0, Ok=False)
    queue = [go_record("enqueue", 4, 0, Ok=True), go_record("dequeue", 0, 4, Ok=True)]
    assert verdicts(save(tmp_path, [empty, *queue]), model="fifo-queue") == ["valid"]
    assert "invalid" in verdicts(
        save(tmp_path, [queue[0], empty, queue[1]]), model="fifo-queue"
    )
    lost = [go_record("put", 0, 0, Found=False), go_record("get", 0, 0, Found=False)]
    assert verdicts(save(tmp_path, [*lost, go_record("get", 0, 0, Found=True)])) == ["invalid"]
    times = [f"2025-01-01T10:00:0{second}Z" for second in range(5)]
    late = [
        record("put", "a", start=times[0], end="0001-01-01T00:00:00Z"),
        record("get", None, start=times[1], end=times[2]),
        record("get", "a", start=times[3], end=times[4]),
    ]
    assert verdicts(save(tmp_path, late)) == ["valid"]


def test_an_object_is_suggested_as_a_whole(tmp_path: Path) -> None:
    value = {"name": "a", "n": 1}
    records = [{"op": "put", "input": value}, {"op": "get", "output": value}]
    assert verdicts(save(tmp_path, records), "input=input")[0] == "valid"


@pytest.mark.parametrize("update", [record("delete", None), record("cas", ["a", "b"])])
@pytest.mark.parametrize("report", [{"status": 404}, {"error": "not found"}, {"found": False}])
def test_an_update_that_finds_no_key_is_a_read(
    tmp_path: Path, update: Record, report: Record
) -> None:
    fields = [f"outcome={update['op']}:found"] if "found" in report else []
    put, get = record("put", "a"), record("get", "a")
    assert verdicts(save(tmp_path, [update | report, put, get]), *fields) == ["valid"]
    assert verdicts(save(tmp_path, [put, get, update | report]), *fields) == ["invalid"]


def test_quoted_names_do_not_classify_an_error(tmp_path: Path) -> None:
    for error, expected in [
        ('key "session-timeout" not found', "invalid"),
        ('Get "http://n1/x": i/o timeout', "valid"),
        ('{"code":"timeout"}', "valid"),
        ('"timeout"', "valid"),
    ]:
        records = [record("put", "a"), record("get", "a"), record("get", None, error=error)]
        assert verdicts(save(tmp_path, records)) == [expected]


def test_a_split_brain_is_not_taken_for_separate_keys(tmp_path: Path) -> None:
    records = [
        {"op": op, "value": server, "server": server}
        for op in ("put", "get", "get")
        for server in "ab"
    ]
    assert verdicts(save(tmp_path, records)) == ["invalid"]


def test_a_flag_of_reads_with_results_is_not_an_error(tmp_path: Path) -> None:
    records = [go_record("put", n, 0, Exists=False) for n in (1, 2, 3, 4)]
    records.append(go_record("get", 0, 1, Exists=True))
    assert verdicts(save(tmp_path, records)) == ["invalid"]


@pytest.mark.parametrize("update", [record("delete", None), record("cas", ["a", "b"])])
@pytest.mark.parametrize("type_", ["ok", "fail"])
@pytest.mark.parametrize(
    "report", [{"status": 404}, {"error": "not found"}, {"err": 'key "x" not found'}]
)
def test_an_event_that_finds_no_key_is_a_read(
    tmp_path: Path, update: Record, type_: str, report: Record
) -> None:
    put, get, missed = record("put", "a"), record("get", "a"), update | report | {"type": type_}
    assert verdicts(save(tmp_path, [missed, put, get], as_events=True))[0] == "valid"
    assert verdicts(save(tmp_path, [put, get, missed], as_events=True))[0] == "invalid"


def test_an_event_with_a_false_flag_found_no_key(tmp_path: Path) -> None:
    records = [record("put", "a"), record("get", "a"), record("delete", None, found=False)]
    path = save(tmp_path, records, as_events=True)
    assert verdicts(path, "outcome=delete:found") == ["invalid"]


@pytest.mark.parametrize(
    ("extra", "is_outcome"),
    [
        ({"last_error": "timeout"}, False),
        ({"lastError": "connection reset"}, False),
        ({"error_count": 2}, False),
        ({"error": "timeout"}, True),
        ({"timed_out": True}, True),
    ],
)
def test_an_event_keeps_its_type_unless_a_field_changes_the_verdict(
    tmp_path: Path, extra: Record, is_outcome: bool
) -> None:
    def check(*reads: str) -> list[str]:
        records = [record("put", "a"), record("put", "b") | extra]
        records += [record("get", value) for value in reads]
        return verdicts(save(tmp_path, records, as_events=True))

    assert check("b") == ["valid"]
    assert check("b", "a") == ["invalid"]
    assert check("a") == (["valid", "invalid"] if is_outcome else ["invalid"])


@pytest.mark.parametrize("key", ["x", "y"])
@pytest.mark.parametrize("failure", [{"type": "err", "error": "reset"}, {"error": "E17"}])
def test_a_real_anomaly_does_not_excuse_one_that_an_unused_field_explains(
    tmp_path: Path, key: str, failure: Record
) -> None:
    records = [record("put", "a"), {"op": "get", "key": "x", "reply": failure}]
    records += [record("put", "b", key=key), record("put", "c", key=key)]
    records.append({"op": "get", "key": key, "reply": {"value": "b"}})
    path, fields = save(tmp_path, records), ["output=reply.value"]
    with pytest.raises(RequestError, match=r":2: .* may be its outcome"):
        splitbrain.check(path, fields=fields)
    result = splitbrain.check(path, fields=[*fields, "error=reply.error"])
    assert [anomaly.key for anomaly in result.anomalies] == [key]


@pytest.mark.parametrize("ways", [("whole",), ("parts",)])
@pytest.mark.parametrize(
    ("value", "option"), [("nil", """'"nil"'"""), ("(none)", """'"(none)"'"""), (-1, "-1")]
)
def test_an_initial_value_is_suggested_only_if_it_explains_a_read(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    ways: tuple[str, ...],
    value: Any,
    option: str,
) -> None:
    monkeypatch.setattr(check_module, "choose_ways", lambda *_: ways)

    def output(*records: Record) -> str:
        path = save(tmp_path, [*records], as_events=True)
        return str(CliRunner().invoke(check.command, [str(path), "--model", "kv"]).stdout)

    early = output(record("get", value), record("put", 7), record("get", 7))
    assert "INVALID" in early
    assert f"add --initial {option};" in early
    late = output(record("put", 7), record("get", value))
    assert "INVALID" in late
    assert "--initial" not in late


def test_a_field_that_is_no_return_time_can_be_ignored(tmp_path: Path) -> None:
    records = [record("put", "a", end=None, size=5), record("get", None, end=None, size=6)]
    path = save(tmp_path, records)
    with pytest.raises(RequestError, match="add --field ignore=size"):
        splitbrain.check(path)
    assert splitbrain.check(path, fields=["ignore=size"]).verdict == "unknown"
