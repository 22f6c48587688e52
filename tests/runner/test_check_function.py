"""``splitbrain.check`` returns the same results as the command, for paths and in-memory events."""

from __future__ import annotations

import json
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from splitbrain import History, Op, SequentialObject, check
from splitbrain.cli import main
from splitbrain.errors import HarnessError, RequestError


def calls(*rows: tuple[str, Any, Any]) -> list[Op]:
    """Build sequential successful operations from rows of function, argument and result."""
    return [
        Op(process=process, type=type_, f=f, value=value)
        for process, (f, argument, result) in enumerate(rows)
        for type_, value in (("invoke", argument), ("ok", result))
    ]


STALE = calls(("write", 1, 1), ("write", 2, 2), ("read", None, 1))
KEYED = calls(
    ("write", ("x", 1), ("x", 1)),
    ("write", ("y", 2), ("y", 2)),
    ("read", ("x", None), ("x", 1)),
)
APPENDS = calls(
    ("txn", [("append", 1, 1)], [("append", 1, 1)]), ("txn", [("r", 1, None)], [("r", 1, ())])
)
CLIENT_AFTER_CLIENT = [
    Op(time_ns=30, process=0, type="invoke", f="read"),
    Op(time_ns=40, process=0, type="ok", f="read", value=1),
    Op(time_ns=10, process=1, type="invoke", f="write", value=1),
    Op(time_ns=20, process=1, type="ok", f="write", value=1),
]


class Tickets(SequentialObject):
    name, functions, initial = "tickets", ("take",), 0

    def apply(self, state: int, f: str, value: Any) -> tuple[int, int]:
        return state + 1, state + 1


@pytest.fixture(autouse=True)
def working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)


def write(events: list[Op]) -> Path:
    path = Path("history.jsonl")
    path.write_bytes(msgspec.json.Encoder().encode_lines(events))
    return path


@pytest.mark.parametrize(
    ("events", "arguments", "verdict"),
    [
        (STALE, {"model": "register"}, "invalid"),
        (KEYED, {"model": "register"}, "valid"),
        (CLIENT_AFTER_CLIENT, {"model": "register", "engine": "wgl"}, "valid"),
        (APPENDS, {"txn": "list-append"}, "invalid"),
        (APPENDS, {"txn": "list-append", "level": "serializable"}, "valid"),
        (calls(("read", None, 5)), {"model": "register", "initial": 5}, "valid"),
        ([], {"model": "register"}, "unknown"),
    ],
)
def test_events_file_and_command_agree(
    events: list[Op], arguments: dict[str, Any], verdict: str, capfd: pytest.CaptureFixture[str]
) -> None:
    path = write(events)
    result = check(events, **arguments)
    assert result.verdict == verdict
    assert check(path, **arguments) == check(iter(events), **arguments) == result
    assert all(op.index == -1 for op in events)
    assert capfd.readouterr() == ("", "")
    flags = [f"--{name}={value}" for name, value in arguments.items()]
    row = json.loads(CliRunner().invoke(main, ["check", str(path), "--json", *flags]).stdout)
    assert row["verdict"] == verdict
    assert [found["kind"] for found in row["anomalies"]] == [a.kind for a in result.evidence]


def test_anomalies_refer_to_positions_in_a_view() -> None:
    view = History([*calls(("delete", None, None)), *STALE]).filter(lambda op: op.f != "delete")
    assert check(view, model="register") == check(STALE, model="register")


def test_a_run_is_checked_with_its_own_settings_in_any_thread() -> None:
    command = "run register --on sim --time-limit 2 --seed 1"
    assert CliRunner().invoke(main, command.split()).exit_code == 0
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(check, "store/latest", report="again.html").result()
    assert result.verdict == "valid"
    assert {"linearizable", "earned"} <= result.checkers.keys()
    assert Path("again.html").exists()


def test_a_model_may_be_a_class_an_object_or_a_name_from_a_plugin() -> None:
    Path("plugin.py").write_text(
        "import splitbrain\n"
        "class Tickets(splitbrain.SequentialObject):\n"
        "    initial = 0\n"
        "    def apply(self, state, f, value): return state + 1, state + 1\n"
        "MODELS = {'tickets': Tickets}\n"
    )
    events = calls(("take", None, 8), ("take", None, 9))
    assert check(events, model=Tickets).verdict == "invalid"
    assert check(events, model=Tickets, initial=7).verdict == "valid"
    assert check(write(events), model=Tickets(initial=7)).verdict == "valid"
    for load in ("plugin.py", [Path("plugin.py")]):
        assert check(events, model="tickets", load=load, initial=7).verdict == "valid"


def test_a_model_cannot_exit_the_process() -> None:
    class Quitter(Tickets):
        def apply(self, state: int, f: str, value: Any) -> tuple[int, int]:
            sys.exit(0)  # noqa: TID251

    with pytest.raises(HarnessError, match=r"called sys\.exit\(0\)"):
        check(calls(("take", None, 1)), model=Quitter)


def test_memory_budget_excludes_the_callers_memory() -> None:
    ballast = b"x" * (64 << 20)
    assert check(STALE, model="register", budget_mb=48).verdict == "invalid"
    del ballast


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("txn", "append"),
        ("nil_reads", "maybe"),
        ("guarantee", "never"),
        ("budget_seconds", 0),
        ("budget_seconds", float("nan")),
        ("budget_mb", -1),
        ("group_size", 1),
        ("converge_seconds", 2e9),
        ("total", "many"),
        ("report", "."),
    ],
)
def test_function_and_command_reject_the_same_values(name: str, value: Any) -> None:
    with pytest.raises(
        RequestError, match=re.escape(f"invalid value {value!r} for '{name}': expected")
    ):
        check(STALE, **{name: value})
    flag = f"--{name.replace('_', '-')}"
    result = CliRunner().invoke(main, ["check", str(write(STALE)), f"{flag}={value}"])
    assert (result.exit_code, f"Invalid value for '{flag}'" in result.stderr) == (2, True)


@pytest.mark.parametrize(
    ("source", "arguments", "message"),
    [
        (
            STALE,
            {"budget_second": 1},
            "unknown argument 'budget_second'; did you mean budget_seconds",
        ),
        (STALE, {"txn": "list-append"}, "cannot be used together"),
        (STALE, {"model": None}, "specify --model"),
        (STALE, {"model": 3}, "int cannot be used as a model"),
        (STALE, {"total": 3}, "--total does not apply to --model register"),
        (STALE, {"initial": object()}, "invalid value for 'initial': expected a JSON value"),
        (STALE, {"format": "edn"}, "applies only to history files"),
        (STALE[1:], {}, "completes write .* without an open invocation"),
        (calls(("jump", 1, 1)), {}, "event 0: .*jump"),
        (calls(("write", object(), 1)), {}, "event 0 cannot be stored"),
        ([{"f": "read"}], {}, "event 0: expected an Op, not dict"),
        (None, {}, "expected a path, a History or a list of Op"),
        ("missing.jsonl", {}, "no such file"),
    ],
)
def test_malformed_requests_are_rejected(
    source: Any, arguments: dict[str, Any], message: str
) -> None:
    with pytest.raises(RequestError, match=message):
        check(source, **{"model": "register", **arguments})
