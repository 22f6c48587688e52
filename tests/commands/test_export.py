"""``splitbrain export``, which converts runs and history files to EDN and JSON Lines."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path

from click.testing import Result

from splitbrain.history.edn import read_edn
from splitbrain.history.jsonl import read_history
from splitbrain.history.op import NEMESIS, Op

Invoke = Callable[..., Result]


def test_run_survives_a_round_trip_through_edn(
    invoke: Invoke, valid_run: Path, tmp_path: Path
) -> None:
    original = (valid_run / "history.jsonl").read_bytes()
    edn, converted_back = tmp_path / "history.edn", tmp_path / "again.jsonl"
    result = invoke("export", valid_run, "--format", "edn", "--all", "-o", edn)
    assert result.exit_code == 0, result.output
    assert result.stdout == f"{edn}: {len(original.splitlines())} events\n"
    assert invoke("export", edn, "--format", "jsonl", "-o", converted_back).exit_code == 0
    assert converted_back.read_bytes() == original
    assert read_edn(edn) == read_history(valid_run / "history.jsonl")[0]
    result = invoke("check", edn, "--model", "register", "--nil-reads", "value", "--json")
    assert json.loads(result.stdout)["verdict"] == "valid"


def check_knossos_input(ops: list[Op]) -> None:
    """Check that a history meets Knossos's requirements and uses only functions that it knows."""
    assert len({op.index for op in ops}) == len(ops)
    running: dict[int, Op] = {}
    for op in ops:
        if op.process == NEMESIS:
            continue
        assert op.f in ("read", "write", "cas")
        if op.type == "invoke":
            assert op.process not in running
            running[op.process] = op
        elif op.type != "info":
            invocation = running.pop(op.process)
            assert op.f == "read" or op.value == invocation.value
            assert op.type == "ok" or op.value == invocation.value


def test_single_key_export_is_valid_knossos_input(
    invoke: Invoke, invalid_run: Path, tmp_path: Path
) -> None:
    full_edn, edn = tmp_path / "whole.edn", tmp_path / "one.edn"
    result = invoke("export", invalid_run, "--format", "edn", "-o", full_edn)
    assert "values are [key value] pairs" in result.stderr
    assert "internal events of splitbrain" in result.stderr
    assert not {op.f for op in read_edn(full_edn)} & {"replicas", "phase", "probes"}
    row = json.loads(invoke("check", invalid_run, "--json").stdout)
    invalid_key = row["anomalies"][0]["key"]
    verdicts = {}
    for key in {op.key for op in read_edn(full_edn)} - {None}:
        assert (
            invoke("export", invalid_run, "--format", "edn", "--key", key, "-o", edn).exit_code
            == 0
        )
        ops = list(read_edn(edn))
        assert {op.key for op in ops} == {None}
        check_knossos_input(ops)
        result = invoke("check", edn, "--model", "register", "--nil-reads", "value")
        verdicts[key] = result.exit_code
    assert verdicts[invalid_key] == 1
    assert set(verdicts.values()) <= {0, 1}
    result = invoke("export", invalid_run, "--format", "edn", "--key", "nosuch")
    assert (result.exit_code, "the keys are" in result.stderr) == (2, True)


def test_completions_without_values_inherit_the_invocation_value(
    invoke: Invoke, tmp_path: Path
) -> None:
    path, edn = tmp_path / "h.jsonl", tmp_path / "h.edn"
    call = '{"process":0,"type":"%s","f":"%s"%s}\n'
    path.write_text(
        call % ("invoke", "write", ',"key":"x","value":1') + call % ("ok", "write", "")
        + call % ("invoke", "cas", ',"key":"x","value":[2,3]') + call % ("fail", "cas", "")
    )  # fmt: skip
    assert invoke("export", path, "--format", "edn", "--key", "x", "-o", edn).exit_code == 0
    assert [op.value for op in read_edn(edn)] == [1, 1, [2, 3], [2, 3]]


def test_stdout_contains_only_the_history(invoke: Invoke, tmp_path: Path) -> None:
    path = tmp_path / "h.edn"
    line = "{:process 0, :type :invoke, :f :write, :value [1 :a]}\n"
    path.write_text(line)
    result = invoke("export", path, "--format", "edn")
    assert sorted(result.stdout.strip("{}\n").split(", ")) == sorted(
        line.strip("{}\n").split(", ")
    )
    result = invoke("export", path, "--format", "jsonl", "--independent")
    assert json.loads(result.stdout)["key"] == 1


def test_truncated_last_line_is_reported(invoke: Invoke, tmp_path: Path) -> None:
    path = tmp_path / "h.jsonl"
    path.write_text('{"process":0,"type":"invoke","f":"read"}\n{"proc')
    result = invoke("export", path, "--format", "edn")
    assert result.exit_code == 0
    assert "h.jsonl:2: ignored an incomplete last line" in result.stderr


def test_unreadable_input_and_unwritable_output_are_reported(
    invoke: Invoke, tmp_path: Path
) -> None:
    path = tmp_path / "h.jsonl"
    path.write_text("")
    bad = tmp_path / "h.edn"
    bad.write_text("{:process 0, :type :ok\n:f :read")
    for args, code, message in (
        ([bad, "--format", "jsonl"], 2, "h.edn:1: the opening bracket { is never closed"),
        (["none", "--format", "edn"], 2, "no such file"),
        ([tmp_path, "--format", "edn"], 2, "not a run directory"),
        ([path, "--format", "xml"], 2, "xml"),
        ([path], 2, "--format"),
        ([path, "--format", "edn", "-o", tmp_path / "no" / "x"], 4, "cannot write"),
        ([path, "--format", "edn", "--from", "yaml"], 2, "unknown format 'yaml'"),
    ):
        result = invoke("export", *args)
        assert (result.exit_code, message in result.stderr) == (code, True), result.output


def test_no_output_replaces_its_input(invoke, valid_run, tmp_path):
    run = shutil.copytree(valid_run, tmp_path / "run")
    history = run / "history.jsonl"
    original = history.read_bytes()
    (tmp_path / "link").symlink_to(history)
    for command in (
        ("export", run, "--format", "edn", "-o", history),
        ("export", tmp_path / "link", "--format", "edn", "-o", history),
        ("check", history, "--model", "register", "--report", tmp_path / "link"),
        ("report", run, "-o", history),
    ):
        result = invoke(*command)
        assert result.exit_code == 2
        assert "would overwrite the input" in result.output
    assert history.read_bytes() == original


def test_a_file_named_latest_is_not_replaced(invoke, tmp_path):
    (tmp_path / "latest").write_text("mine")
    result = invoke("run", "register", "--on", "sim", "--results-dir", tmp_path)
    assert result.exit_code == 4
    assert (tmp_path / "latest").read_text() == "mine"
