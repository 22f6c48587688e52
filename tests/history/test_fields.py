"""Every field of a history file is used, rejected or named in the verdict."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path
from typing import Any

import pytest

import splitbrain
from splitbrain import Op
from splitbrain.errors import RequestError
from splitbrain.history import formats
from splitbrain.history.edn_ops import value_text
from splitbrain.history.jsonl import write_history
from splitbrain.results.verdict_text import verdict_text
from splitbrain.runner.checking import check as check_module

Event = dict[str, Any]


def events(*calls: tuple[int, str, Any, Any]) -> list[Event]:
    """Return sequential operations, each given as process, function, key and value."""
    history: list[Event] = []
    for process, f, key, value in calls:
        for type_ in ("invoke", "ok"):
            event = {"process": process, "type": type_, "f": f, "time": 10 * len(history)}
            if key is not None:
                event["key"] = key
            if f != "read" or type_ == "ok":
                event["value"] = value
            history.append(event)
    return history


def renamed(history: list[Event], old: str, new: str, only: Any = None) -> list[Event]:
    return [
        {new if name == old else name: value for name, value in event.items()}
        if only is None or only(event)
        else event
        for event in history
    ]


def save(directory: Path, history: list[Event], form: str = "jsonl") -> Path:
    path = directory / f"history.{form}"
    if form == "jsonl":
        path.write_text("".join(f"{json.dumps(event)}\n" for event in history))
    elif form == "edn":
        text = "".join(f"{value_text(event)}\n" for event in history)
        path.write_text(re.sub(r'(:type|:f) "(\w+)"', r"\1 :\2", text))
    else:
        path.write_text(
            json.dumps(history if form == "array" else {"events": history}, indent=1)
        )
    return path


STALE = events((0, "write", "x", 1), (0, "write", "x", 2), (1, "read", "x", 1))
TWO_KEYS = events((0, "write", "x", 1), (0, "write", "y", 2), (1, "read", "x", 1))
JOINED = events((0, "write", "x", 1), (1, "write", "x", 2), (0, "read", "x", 1))
JOINED.sort(key=lambda event: event["process"])
DECLINED = events((0, "write", "x", 1), (0, "cas", "x", [5, 2]), (1, "read", "x", 1))
NESTED = [
    event | {"body": {"v": event["body"]}} if "body" in event else event
    for event in renamed(STALE, "value", "body")
]


def with_fields(history: list[Event], position: int, **fields: Any) -> list[Event]:
    return [event | fields if n == position else event for n, event in enumerate(history)]


STAND_INS = {
    "value": (renamed(STALE, "value", "v"), "invalid"),
    "upper case": (renamed(STALE, "value", "Value"), "invalid"),
    "late value": (renamed(STALE, "value", "v", lambda event: event["time"] >= 20), "invalid"),
    "nested value": (NESTED, "invalid"),
    "result": (renamed(TWO_KEYS, "value", "got", lambda event: event["f"] == "read"), "valid"),
    "key": (renamed(TWO_KEYS, "key", "register"), "valid"),
    "key and value": (renamed(renamed(TWO_KEYS, "key", "k"), "value", "v"), "valid"),
    "time": (renamed(JOINED, "time", "at"), "invalid"),
    "flag": (with_fields(DECLINED, 3, changed=False), "valid"),
    "status": (with_fields(DECLINED, 3, status="aborted"), "valid"),
    "error": (with_fields(DECLINED, 3, error="timeout"), "valid"),
    "inverted flag": (with_fields(DECLINED, 3, timedOut=True), "valid"),
}


@pytest.mark.parametrize("form", ["jsonl", "array", "object", "edn"])
@pytest.mark.parametrize("case", STAND_INS)
def test_a_stand_in_is_rejected_with_options_that_give_the_right_verdict(
    tmp_path: Path, case: str, form: str
) -> None:
    history, verdict = STAND_INS[case]
    path = save(tmp_path, history, form)
    with pytest.raises(RequestError) as error:
        splitbrain.check(path, model="kv")
    advice = str(error.value).partition("harmless")[0]
    options = [
        shlex.split(text.rstrip("."))[0] for text in re.findall(r"--field (\S+)", advice)
    ]
    result = splitbrain.check(path, model="kv", fields=options)
    assert result.verdict == verdict
    assert "unused_fields" not in result.stats


@pytest.mark.parametrize("name", ["process", "type", "f"])
def test_a_missing_required_field_suggests_its_stand_in(tmp_path: Path, name: str) -> None:
    path = save(tmp_path, renamed(STALE, name, "other"))
    with pytest.raises(RequestError, match=f"--field {name}=other"):
        splitbrain.check(path, model="kv")
    assert splitbrain.check(path, model="kv", fields={name: "other"}).verdict == "invalid"


def test_events_in_memory_are_audited_and_mapped() -> None:
    ops = [
        Op(process=e["process"], type=e["type"], f=e["f"], ext={"v": e.get("value")})
        for e in STALE
    ]
    with pytest.raises(RequestError, match="--field value=v"):
        splitbrain.check(ops, model="kv")
    assert splitbrain.check(ops, model="kv", fields={"value": "v"}).verdict == "invalid"


@pytest.mark.parametrize("form", ["jsonl", "array", "object", "edn"])
def test_a_missing_value_is_an_error_but_null_is_not(tmp_path: Path, form: str) -> None:
    history = events((0, "write", "x", 1), (0, "write", "x", None), (1, "read", "x", None))
    assert splitbrain.check(save(tmp_path, history, form), model="kv").verdict != "invalid"
    del history[2]["value"]
    with pytest.raises(RequestError, match="this write has no value"):
        splitbrain.check(save(tmp_path, history, form), model="kv")


def test_a_write_of_nil_that_splitbrain_saved_is_accepted(tmp_path: Path) -> None:
    history = events((0, "write", "x", 1), (0, "write", "x", None), (1, "read", "x", None))
    write_history(tmp_path / "own.jsonl", formats.read(save(tmp_path, history)).history)
    result = splitbrain.check(tmp_path / "own.jsonl", model="kv")
    assert result.verdict == "valid"
    assert "wrote nil" in result.assumed[-1]


def with_harmless_fields(history: list[Event]) -> list[Event]:
    extended = []
    for position, event in enumerate(history):
        extra = {"id": position // 2, "host": f"h{event['process']}", "attempt": 1}
        if event["type"] == "ok":
            extra |= {
                "latency": position,
                "retried": False,
                "status": "OK",
                "debug": {"a": False},
            }
        extended.append(event | extra)
    return extended


TRANSFER = {"from": 0, "to": 1, "amount": 1}
READ_X = [["r", "x", [1]]]
MODELS = {
    "kv": STALE,
    "register": events((0, "write", None, 1), (0, "write", None, 2), (1, "read", None, None)),
    "cas-register": events(
        (0, "write", None, 1), (1, "cas", None, [1, 2]), (0, "read", None, 2)
    ),
    "set-full": events((0, "add", None, 1), (0, "add", None, 2), (1, "read", None, [1])),
    "counter": events((0, "add", None, 1), (0, "add", None, 2), (1, "read", None, 3)),
    "mutex": events((0, "acquire", None, None), (0, "release", None, None)),
    "bank": events((0, "transfer", None, TRANSFER), *[(1, "read", None, {"0": 4, "1": 6})] * 2),
    "list-append": events((0, "txn", None, [["append", "x", 1]]), (0, "txn", None, READ_X)),
}


@pytest.mark.parametrize("timed", [True, False])
@pytest.mark.parametrize("model", MODELS)
def test_harmless_fields_are_named_and_keep_the_verdict(
    tmp_path: Path, model: str, timed: bool
) -> None:
    history = [{k: v for k, v in e.items() if timed or k != "time"} for e in MODELS[model]]
    plain = splitbrain.check(save(tmp_path, history), model=model)
    path = save(tmp_path, with_harmless_fields(history))
    result = splitbrain.check(path, model=model, fields={"ignore": "host"})
    assert result.verdict == plain.verdict == splitbrain.check(path, model=model).verdict
    assert result.stats["unused_fields"]["id"] == len(history)
    assert "host" not in result.stats["unused_fields"]
    assert f"id ({len(history)})" in str(verdict_text(result))


def test_members_of_a_transfer_and_of_the_wrapping_object_are_named(tmp_path: Path) -> None:
    history = with_fields(MODELS["bank"], 0, value=TRANSFER | {"id": 7})
    path = tmp_path / "history.json"
    path.write_text(json.dumps({"history": history, "seed": 3}))
    assert splitbrain.check(path, model="bank").stats["unused_fields"] == {
        "value.id": 1,
        "seed": 1,
    }
    path.write_text(json.dumps({"history": history[:2], "more": history[2:]}))
    with pytest.raises(RequestError, match='both "history" and "more" contain operations'):
        splitbrain.check(path, model="bank")


def test_transactions_may_keep_their_colons_but_not_hide_their_results(tmp_path: Path) -> None:
    history = events(
        *[(0, "txn", None, [[f, "x", n]]) for f, n in ((":w", 1), (":w", 2), (":r", 1))]
    )
    assert splitbrain.check(save(tmp_path, history), txn="rw-register").verdict == "invalid"
    history = with_fields(MODELS["list-append"], 3, value=[["r", "x", None]], result=READ_X)
    history[2]["value"] = [["r", "x", None]]
    with pytest.raises(RequestError, match="--field output=result"):
        splitbrain.check(save(tmp_path, history), txn="list-append")


@pytest.mark.parametrize("form", ["jsonl", "edn"])
def test_a_file_that_is_checked_in_parts_is_audited_and_mapped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    monkeypatch.setattr(check_module, "choose_ways", lambda *_: ("parts", "whole"))
    monkeypatch.delattr(formats, "read")
    path = save(tmp_path, with_fields(renamed(TWO_KEYS, "value", "v"), 5, trace="a"), form)
    with pytest.raises(RequestError, match="--field value=v"):
        splitbrain.check(path, model="kv")
    result = splitbrain.check(path, model="kv", fields="value=v")
    assert (result.verdict, result.stats["unused_fields"]) == ("valid", {"trace": 1})


def test_stray_lines_of_a_jepsen_text_are_counted(tmp_path: Path) -> None:
    path = tmp_path / "history.txt"
    path.write_text("0\t:invoke\t:read\tnil\n0\t:ok\t:read\t1\n1\tinvoke\twrite\t1\n")
    assert splitbrain.check(path, model="register").stats["unused_fields"] == {
        "text from line 3": 1
    }


def test_times_that_some_events_lack_are_not_dropped(tmp_path: Path) -> None:
    untimed = {"process": 2, "type": "invoke", "f": "read", "key": "x"}
    history = [*renamed(JOINED, "time", "ts"), untimed]
    with pytest.raises(RequestError, match='the field "ts" would reorder them'):
        splitbrain.check(save(tmp_path, history), model="kv")
    with pytest.raises(RequestError, match="event 6 has no such field"):
        splitbrain.check(save(tmp_path, history), model="kv", fields="time=ts")


def test_a_key_that_changes_only_late_is_found(tmp_path: Path) -> None:
    calls = [(0, "write", "x", 1), *[(0, "read", "x", 1)] * 2100, (0, "read", "y", None)]
    with pytest.raises(RequestError, match="--field key=name"):
        splitbrain.check(save(tmp_path, renamed(events(*calls), "key", "name")), model="kv")
