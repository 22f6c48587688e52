"""Explanations call each client by its name in the file."""

from __future__ import annotations

import json
import pickle
import re
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

import splitbrain
from splitbrain.commands import check, export
from splitbrain.errors import RequestError
from splitbrain.history.named_process import client_of, named_process

Row = tuple[Any, str, Any, str]
"""The client, the function, the value, and the type of the completion."""

ANOMALIES = {
    "register": [("write", 1), ("write", 2), ("read", 1)],
    "lock": [("acquire", None), ("acquire", None)],
    "fifo-queue": [("enqueue", 1), ("enqueue", 2), ("dequeue", 2)],
    "set": [("add", 1), ("read", [1]), ("read", [])],
    "counter": [("add", 1), ("add", 1), ("read", 5)],
    "unique-ids": [("generate", 1), ("generate", 1)],
    "list-append": [
        ("txn", [["append", "x", 1]]), ("txn", [["r", "x", []]]), ("txn", [["r", "x", [1]]]),
    ],
}  # fmt: skip


def save(directory: Path, rows: list[Row], form: str) -> Path:
    lines = []
    for n, (client, f, value, type_) in enumerate(rows):
        argument = None if f in ("read", "dequeue", "generate") else value
        if f == "txn":
            argument = [[g, key, None if g == "r" else item] for g, key, item in value]
        if form == "records":
            record = {"client": client, "start": 2 * n + 1, "end": 2 * n + 2, "op": f}
            lines.append(
                json.dumps(record | {"input": argument, "output": value, "status": type_})
            )
            continue
        for kind, item in ("invoke", argument), (type_, value):
            if form == "jsonl":
                lines.append(
                    json.dumps({"process": client, "type": kind, "f": f, "value": item})
                )
            else:
                text = json.dumps(item).replace("null", "nil")
                lines.append(f'{{:process "{client}", :type :{kind}, :f :{f}, :value {text}}}')
    path = directory / "history"
    path.write_text("\n".join(lines) + "\n")
    return path


@pytest.mark.parametrize("form", ["records", "jsonl", "edn"])
@pytest.mark.parametrize("model", ANOMALIES)
def test_the_verdict_has_only_the_names_of_the_file(
    tmp_path: Path, model: str, form: str
) -> None:
    rows = [(f"c{n % 2}", f, value, "ok") for n, (f, value) in enumerate(ANOMALIES[model])]
    path = save(tmp_path, rows, form)
    row = json.loads(
        CliRunner().invoke(check.command, [str(path), "--model", model, "--json"]).stdout
    )
    assert row["verdict"] == "invalid"
    assert re.search(r"process c[01]", json.dumps(row))
    assert not re.search(r"[Pp]rocess \d", json.dumps(row))


def test_a_client_keeps_its_number_after_a_timeout(tmp_path: Path) -> None:
    rows: list[Row] = [(0, "write", 1, "ok"), (1, "read", None, "info")]
    rows += [(0, "write", 2, "ok"), (1, "read", 1, "ok")]
    (anomaly,) = splitbrain.check(save(tmp_path, rows, "records")).anomalies
    assert {step.process_phrase for step in anomaly.steps} == {"process 0", "process 1"}


def test_a_client_still_owns_its_lock_after_a_timeout(tmp_path: Path) -> None:
    rows: list[Row] = [("a", "acquire", None, "info"), ("a", "release", None, "ok")]
    assert splitbrain.check(save(tmp_path, rows, "records"), model="lock").verdict == "valid"
    rows[1] = ("b", "release", None, "ok")
    assert splitbrain.check(save(tmp_path, rows, "records"), model="lock").verdict == "invalid"


@pytest.mark.parametrize("model", ["register", "list-append"])
def test_the_report_has_the_escaped_names(tmp_path: Path, model: str) -> None:
    rows = [(f"<i>{n % 2}", f, value, "ok") for n, (f, value) in enumerate(ANOMALIES[model])]
    report = tmp_path / "report.html"
    splitbrain.check(save(tmp_path, rows, "records"), model=model, report=report)
    page = report.read_text()
    assert "process &lt;i&gt;1" in page
    assert not re.search(r"<i>\d|>process \d", page)


def test_an_error_names_the_client(tmp_path: Path) -> None:
    path = save(tmp_path, [("alice", "read", 1, "invoke")], "jsonl")
    with pytest.raises(RequestError, match="process alice invokes read"):
        splitbrain.check(path, model="register")


@pytest.mark.parametrize(
    ("format_", "text"), [("edn", ":process 0,"), ("jsonl", '"process":0,')]
)
def test_an_export_has_numbers(tmp_path: Path, format_: str, text: str) -> None:
    path = save(tmp_path, [("alice", "write", 1, "ok")], "records")
    assert text in CliRunner().invoke(export.command, [str(path), "--format", format_]).stdout


def test_a_named_process_is_serialized_as_a_number_and_pickled_with_its_name() -> None:
    process = pickle.loads(pickle.dumps(named_process(7, "alice", 2)))
    assert (json.dumps(process), msgspec.json.encode(process)) == ("7", b"7")
    assert (f"{process}", client_of(process), f"{client_of(process)}") == ("alice", 2, "alice")
