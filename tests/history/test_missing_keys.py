"""An operation without a key is rejected if the other operations have one."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

import splitbrain
from splitbrain.errors import RequestError
from splitbrain.runner.checking import check as check_module


def save(directory: Path, records: list[dict[str, Any]], form: str) -> Path:
    """Save sequential operations. Only invocations have keys."""
    lines = []
    for n, record in enumerate(records):
        if form == "records":
            lines.append(
                json.dumps(
                    {"start": 2 * n + 1, "end": 2 * n + 2, "op": record["f"]}
                    | {k: v for k, v in record.items() if k != "f"}
                )
            )
            continue
        request = record | {"value": None} if record["f"] == "read" else record
        response = {"f": record["f"], "value": record["value"]}
        for event in request | {"type": "invoke"}, response | {"type": "ok"}:
            members = (f":{name} {json.dumps(item)}" for name, item in event.items())
            edn = f"{{:process {n} {' '.join(members)}}}".replace("null", "nil")
            lines.append(edn if form == "edn" else json.dumps({"process": n} | event))
    path = directory / "history"
    path.write_text("\n".join(lines) + "\n")
    return path


@pytest.mark.parametrize("form", ["records", "jsonl", "edn"])
@pytest.mark.parametrize("key", [{}, {"key": None}, {"key": ""}])
@pytest.mark.parametrize("position", [0, 2])
def test_the_error_names_the_line(
    tmp_path: Path, form: str, key: dict[str, Any], position: int
) -> None:
    records = [
        {"f": "write", "value": 1},
        {"f": "write", "value": 2},
        {"f": "read", "value": 2},
    ]
    records = [r | (key if n == position else {"key": 0}) for n, r in enumerate(records)]
    line = position + 1 if form == "records" else 2 * position + 1
    with pytest.raises(RequestError, match=rf"history:{line}: this \w+ has (no|an empty) key"):
        splitbrain.check(save(tmp_path, records, form), model="register")


@pytest.mark.parametrize("ways", [("whole",), ("parts", "whole")])
@pytest.mark.parametrize(("model", "f"), [("kv", "write"), ("set", "add"), ("counter", "add")])
def test_a_function_that_never_has_a_key_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ways: tuple[str, ...], model: str, f: str
) -> None:
    monkeypatch.setattr(check_module, "choose_ways", lambda *_: ways)
    records = [{"f": f, "key": "x", "value": 1}, {"f": "read", "value": None}]
    with pytest.raises(RequestError, match="history:3: this read has no key"):
        splitbrain.check(save(tmp_path, records, "jsonl"), model=model)


class Store(splitbrain.SequentialObject):
    def apply(self, state: Any, f: str, value: Any) -> Any:
        return (value, value) if f == "write" else (state, state)


def test_faults_completions_and_operations_on_the_whole_store_need_no_key(
    tmp_path: Path,
) -> None:
    records = [{"f": f, "key": "x", "value": 1} for f in ("write", "read")]
    path = save(tmp_path, [*records, {"f": "compact", "value": None}], "jsonl")
    with path.open("a") as file:
        file.write('{"process": "nemesis", "type": "invoke", "f": "write"}\n')
    assert splitbrain.check(path, model=Store).verdict == "valid"
