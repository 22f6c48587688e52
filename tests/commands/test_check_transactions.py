"""``splitbrain check --txn``: file formats, isolation levels and malformed input."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

Invoke = Callable[..., Result]
OneLine = Callable[[Result], str]

SKEW = """\
{"process":0,"type":"invoke","f":"txn","value":[["r","x",null],["append","y",1]]}
{"process":1,"type":"invoke","f":"txn","value":[["r","y",null],["append","x",1]]}
{"process":0,"type":"ok","f":"txn","value":[["r","x",[]],["append","y",1]]}
{"process":1,"type":"ok","f":"txn","value":[["r","y",[]],["append","x",1]]}
"""
SKEW_EDN = """\
[{:process 0, :type :invoke, :f :txn, :value [[:r :x nil] [:append :y 1]]}
 {:process 1, :type :invoke, :f :txn, :value [[:r :y nil] [:append :x 1]]}
 {:process 0, :type :ok, :f :txn, :value [[:r :x nil] [:append :y 1]]}
 {:process :nemesis, :type :info, :f :start-partition, :value nil}
 {:process 1, :type :ok, :f :txn, :value [[:r :y []] [:append :x 1]]}]
"""


REGISTERS = SKEW.replace("append", "w").replace("[]", "null")
REGISTERS_EDN = SKEW_EDN.replace("append", "w").replace("[]", "nil")


@pytest.mark.parametrize(
    ("model", "name", "text"),
    [
        ("list-append", "skew.jsonl", SKEW),
        ("list-append", "skew.edn", SKEW_EDN),
        ("rw-register", "skew.jsonl", REGISTERS),
        ("rw-register", "skew.edn", REGISTERS_EDN),
    ],
)
def test_verdict_depends_on_the_level(
    model: str, name: str, text: str, invoke: Invoke, tmp_path: Path
) -> None:
    path = tmp_path / name
    path.write_text(text)
    args = ("check", path, "--txn", model)
    result = invoke(*args, "--level", "serializable")
    assert result.exit_code == 1
    assert "INVALID: write skew (G2-item)\n" in result.stdout
    assert "T1 must precede T2: T1 read key " in result.stdout
    result = invoke(*args, "--level", "snapshot-isolation", "--json")
    row = json.loads(result.stdout)
    assert (result.exit_code, row["verdict"]) == (0, "valid")
    if model == "list-append":  # for registers, allowed anomalies are not searched for
        assert "1 G2-item" in row["summary"]
    result = invoke(*args)
    assert result.exit_code == 1


@pytest.mark.parametrize(
    ("old", "new", "line", "problem"),
    [
        ('"x",1', '"x",1],["w","x",1', 4, '1 is written to key "x" twice'),
        ('["r","x",', '["append","x",', 3, 'unknown micro-operation "append"'),
        (
            '"ok","f":"txn","value":[["r","x",null',
            '"ok","f":"txn","value":[["r","x",[7]',
            3,
            "must be a number, a string or null",
        ),
        ('["w","y",1]', '["w","y",null]', 3, "null is the initial state"),
        (
            '"ok","f":"txn","value":[["r","x",null],["w","y",1]]',
            '"ok","f":"txn","value":[["r","x",null],["w","y",2]]',
            3,
            'the completion has ["w","y",2]',
        ),
        ('"value":[["r","x",null],["w","y",1]]', '"value":3', 3, "invalid value 3 for txn"),
        ('["r","y",', '["r",5,', 4, "key 5 is a number, but an earlier key is a string"),
        ('"process":1,"type":"invoke"', '"process":2,"type":"invoke"', 4, "without an open"),
    ],
)
def test_malformed_register_transactions_are_rejected(
    old: str,
    new: str,
    line: int,
    problem: str,
    invoke: Invoke,
    one_line: OneLine,
    tmp_path: Path,
) -> None:
    assert_rejected(
        ("rw-register", REGISTERS), (old, new), (line, problem), invoke, one_line, tmp_path
    )


@pytest.mark.parametrize(
    ("old", "new", "line", "problem"),
    [
        ('"x",1', '"x",1],["append","x",1', 4, '1 is appended to key "x" twice'),
        ('["r","x",', '["w","x",', 3, 'unknown micro-operation "w"'),
        ('["r","x",[]]', '["r","x",7]', 3, "a read must be a list or null"),
        (
            '[]],["append","y",1]',
            '[]],["append","y",2]',
            3,
            'the completion has ["append","y",2]',
        ),
        (
            '[]],["append","y",1]',
            "[]]",
            3,
            '["append","y",1], which is missing from the completion',
        ),
        (
            '["r","y",[]]',
            '["r","y",["1"]]',
            4,
            'element "1" is a string here, but a number in an earlier event',
        ),
        ('["r","x",[]]', '["r","x"]', 3, "expected [function, key, value]"),
        ('"value":[["r","x",[]],["append","y",1]]', '"value":3', 3, "invalid value 3 for txn"),
        ('["r","x",[]]', '["r","x",[[1]]]', 3, "an element that is neither a number nor"),
        ('["r","y",', '["r",5,', 4, "key 5 is a number, but an earlier key is a string"),
        ('["r","y",', '["r",null,', 4, "key null: expected an integer or a string"),
        ('"process":1,"type":"invoke"', '"process":2,"type":"invoke"', 4, "without an open"),
    ],
)
def test_malformed_list_transactions_are_rejected(
    old: str,
    new: str,
    line: int,
    problem: str,
    invoke: Invoke,
    one_line: OneLine,
    tmp_path: Path,
) -> None:
    assert_rejected(
        ("list-append", SKEW), (old, new), (line, problem), invoke, one_line, tmp_path
    )


def assert_rejected(
    history: tuple[str, str],
    change: tuple[str, str],
    expected: tuple[int, str],
    invoke: Invoke,
    one_line: OneLine,
    tmp_path: Path,
) -> None:
    (model, text), (old, new), (line, problem) = history, change, expected
    path = tmp_path / "bad.jsonl"
    assert old in text
    path.write_text(text.replace(old, new))
    result = invoke("check", path, "--txn", model)
    assert result.exit_code == 2
    message = one_line(result)
    assert problem in message
    assert f"bad.jsonl:{line}:" in message


@pytest.mark.parametrize(
    ("model", "name", "text"),
    [
        ("list-append", "skew.jsonl", SKEW),
        ("list-append", "skew.edn", SKEW_EDN),
        ("rw-register", "skew.jsonl", REGISTERS),
    ],
)
def test_independent_databases_are_checked_separately(
    model: str, name: str, text: str, invoke: Invoke, tmp_path: Path
) -> None:
    """As in jepsen.independent, each operation's value is a [database transaction] pair."""
    path = tmp_path / name
    lines = [
        re.sub(r"(value\W+)(\[\[.*\]\])", rf"\1[{database}\2]", line)
        for database in ("7, ", "8, ")
        for line in text.strip("[]\n").splitlines()
    ]
    path.write_text("\n".join(lines))
    args = ("check", path, "--txn", model, "--json")
    row = json.loads(invoke(*args, "--level", "serializable").stdout)
    explanations = [
        anomaly["explanation"].partition(": T1 ")[0] for anomaly in row["anomalies"]
    ]
    assert explanations == ["key 7: write skew", "key 8: write skew"]
    assert invoke(*args, "--level", "snapshot-isolation").exit_code == 0


@pytest.mark.parametrize(
    ("args", "message"),
    [
        ("--txn list-append --level serialisable", "did you mean serializable"),
        ("--txn list-append --model register", "cannot be used together"),
        ("--model register --level serializable", "--level applies only to transactions"),
        ("--txn list-append --initial 3", "--initial does not apply"),
        ("--txn list-append --versions process", "--versions does not apply"),
        ("--txn rw-register --versions proces", "did you mean process"),
    ],
)
def test_incompatible_options_are_rejected(
    args: str, message: str, invoke: Invoke, one_line: OneLine, tmp_path: Path
) -> None:
    path = tmp_path / "skew.jsonl"
    path.write_text(SKEW)
    result = invoke("check", path, *args.split())
    assert result.exit_code == 2
    assert message in one_line(result)


@pytest.mark.parametrize("budget", ["--budget-seconds 0.02", "--budget-mb 30"])
def test_exceeding_a_budget_gives_unknown(budget: str, tool: Any, tmp_path: Path) -> None:
    """This uses a subprocess, because a memory budget applies to the whole process."""
    path = tmp_path / "long.jsonl"
    lines = []
    for number in range(300_000):  # memory is sampled, so a brief check could escape its limit
        value = [["r", number % 50, None], ["append", number % 50, number]]
        event = {"process": 0, "type": "invoke", "f": "txn", "value": value}
        lines += [json.dumps(event), json.dumps({**event, "type": "info"})]
    path.write_text("\n".join(lines))
    completed = tool.call("check", path, "--txn", "list-append", "--json", *budget.split())
    row = json.loads(completed.stdout)
    assert (completed.returncode, row["verdict"], row["reason"]) == (3, "unknown", "budget")


def test_run_can_be_checked_from_client_observations_alone(
    invoke: Invoke, tmp_path: Path
) -> None:
    args = (
        "--on",
        "sim",
        "--nodes",
        3,
        "--seed",
        1,
        "--time-limit",
        4,
        "--results-dir",
        tmp_path,
        "--json",
    )
    run = json.loads(invoke("run", "append", *args).stdout)["run"]
    result = invoke(
        "check", run, "--txn", "list-append", "--level", "strong-snapshot-isolation"
    )
    assert result.exit_code == 0, result.stdout
    assert "satisfies strong-snapshot-isolation" in result.stdout
