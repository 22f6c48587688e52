"""Simulated ``splitbrain run`` from end to end: verdicts, reasons and exit codes."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
from click.testing import Result

from splitbrain.checkers.verdict import Result as Verdict

Invoke = Callable[..., Result]
KEYS = {
    "verdict",
    "summary",
    "run",
    "seed",
    "ops",
    "seconds",
    "anomalies",
    "checkers",
    "faults",
}


def run(invoke: Invoke, args: str, workload: str = "register") -> Result:
    result = invoke("run", workload, "--on", "sim", *args.split())
    assert "Traceback" not in result.stderr, result.stderr
    return result


@pytest.mark.essential
def test_valid_run_exits_with_0_and_writes_all_its_files(
    invoke: Invoke, tmp_path: Path
) -> None:
    result = run(invoke, "--time-limit 4 --nemesis partition --nemesis-interval 1 --seed 3")
    assert result.exit_code == 0
    first, sentence, tested, *others, report_line = result.stdout.splitlines()
    assert "faults: partition, seed 3" in first
    assert sentence.startswith("VALID: ")
    assert re.fullmatch(
        r"  tested +[\d,]+ operations on minitikv \d.* partition.* seed 3\)", tested
    )
    untested = (
        "other faults, such as crashes, pauses, power losses, clock faults and disk faults"
    )
    assert f"  untested   {untested}" in others
    directory = (tmp_path / report_line.split()[-1]).parent
    assert (tmp_path / report_line.split()[-1]).read_text().startswith("<!doctype html>")
    assert (tmp_path / "store" / "latest").resolve() == directory
    for name in ("spec.json", "history.jsonl", "faults.jsonl", "events.jsonl", "result.json"):
        assert (directory / name).stat().st_size > 0, name


def test_scheduled_fault_that_was_never_injected_gives_unknown(
    invoke: Invoke, tmp_path: Path
) -> None:
    schedule = tmp_path / "late.jsonl"
    line = '{"time_ns":%d000000000,"f":"start-kill","targets":["n1"],"id":"k"}\n'
    for second, code in ((2, 0), (9, 3)):
        schedule.write_text(line % second)
        result = run(invoke, f"--time-limit 3 --faults {schedule} --seed 3")
        assert result.exit_code == code, result.stdout
    assert "UNKNOWN: the scheduled kill fault was never injected" in result.stdout


@pytest.mark.essential
def test_invalid_run_exits_with_1_and_prints_a_repeat_command(invoke: Invoke) -> None:
    args = (
        "--time-limit 5 --nemesis partition --nemesis-interval 1 --bug ack-on-append --seed 2"
    )
    result = run(invoke, f"{args} --verbose")
    assert result.exit_code == 1
    lines = result.stdout.splitlines()
    assert lines[1].startswith("INVALID: lost write on key ")
    assert lines[-4].startswith("  next       to repeat it: splitbrain run register ")
    merged_log = Path(lines[-1].partition("the logs of all nodes: ")[2])
    first_line = merged_log.read_text().splitlines()[0]
    assert first_line in (merged_log.parent / "report.html").read_text()
    repeated = invoke(*lines[-4].partition(": splitbrain ")[2].split(), "--json")
    assert (repeated.exit_code, repeated.stderr) == (1, "")
    row = json.loads(repeated.stdout)
    assert set(row) >= KEYS
    assert row["summary"] == lines[1], "the same seed gives the same anomaly"
    assert row["details"] == lines[2 : 2 + len(row["details"])]
    assert f"\n  tested     {row['ops']:,} operations " in "\n".join(row["details"])
    assert (row["verdict"], row["seed"], row["ops"] > 300) == ("invalid", 2, True)
    assert {"kind", "explanation", "ops"} <= set(row["anomalies"][0])
    assert row["faults"]["partition"]["effective"] >= 1
    assert {"linearizable", "earned", "node-crash", "stats"} <= set(row["checkers"])


@pytest.mark.parametrize(
    ("args", "reason"),
    [
        ("-o read-share=1", "vacuous"),
        ("-o op-timeout=0.001 -o recovery-seconds=1", "vacuous"),
        ("-o min-response-fraction=1 -o op-timeout=0.016", "refused"),
        ("--nemesis kill --nemesis-interval 100", "no-effect"),
        ("-o recovery-seconds=0", "no-progress"),
        ("-o check-seconds=0", "budget"),
    ],
)
def test_unknown_run_exits_with_3_and_gives_its_reason(
    args: str, reason: str, invoke: Invoke, tmp_path: Path
) -> None:
    result = run(invoke, f"--time-limit 3 --seed 1 --json {args}")
    assert result.exit_code == 3
    row = json.loads(result.stdout)
    assert (row["verdict"], row["reason"]) == ("unknown", reason)
    assert row["summary"].startswith("UNKNOWN: ")
    stored_verdict = msgspec.json.decode(
        (tmp_path / row["run"] / "result.json").read_bytes(), type=Verdict
    )
    assert (stored_verdict.verdict, stored_verdict.reason) == ("unknown", reason)


PLUGIN = """
from splitbrain.checkers.verdict import Result
from splitbrain.workloads.register import register
import msgspec

class Broken:
    def check(self, history, options, budget):
        raise KeyError("the checker's own mistake")

def mine(spec):
    return msgspec.structs.replace(register(spec), name="mine", checkers={CHECKERS})

WORKLOADS = {"mine": mine}
"""


def test_plugin_workload_can_be_run_and_rechecked(invoke: Invoke, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(PLUGIN.replace("{CHECKERS}", "register(spec).checkers"))
    result = run(invoke, "--time-limit 2 --seed 1 --load mine.py", "mine")
    assert result.exit_code == 0, result.output
    assert (tmp_path / "store" / "mine").is_dir()
    result_without_plugin = invoke("check", "store/latest")
    assert result_without_plugin.exit_code == 2
    assert (
        "'mine', which is defined by a plugin; load it with --load mine.py"
        in result_without_plugin.stderr
    )
    assert invoke("check", "store/latest", "--load", "mine.py").exit_code == 0


def test_crashing_checker_gives_unknown_with_its_traceback(
    invoke: Invoke, tmp_path: Path
) -> None:
    (tmp_path / "mine.py").write_text(PLUGIN.replace("{CHECKERS}", "{'broken': Broken()}"))
    result = run(invoke, "--time-limit 2 --seed 1 --load mine.py --json", "mine")
    assert result.exit_code == 3
    row = json.loads(result.stdout)
    assert row["reason"] == "checker-crashed"
    assert "the checker's own mistake" in row["checkers"]["broken"]["stats"]["traceback"]


NONSENSE = """
class Nonsense:
    def check(self, history, options, budget):
        return Result(verdict="invalid", summary="because", stats={"a": object()})
"""


def test_invalid_checker_result_is_reported_and_the_history_is_kept(
    invoke: Invoke, tmp_path: Path
) -> None:
    """The checker's verdict is ignored. The error names the checker and lists every problem."""
    text = PLUGIN.replace("{CHECKERS}", "{'theirs': Nonsense()}")
    (tmp_path / "mine.py").write_text(text + NONSENSE)
    result = run(invoke, "--time-limit 2 --seed 1 --load mine.py", "mine")
    assert result.exit_code == 4
    assert "Traceback" not in result.stderr
    for message in ("checker theirs, Nonsense (", "mine.py:", "needs at least one anomaly",
                 "stats cannot be written", "the partial history was saved in"):  # fmt: skip
        assert message in result.stderr, result.stderr
    (directory,) = (tmp_path / "store" / "mine").iterdir()
    history = ["check", str(directory / "history.jsonl"), "--model", "register"]
    assert invoke(*history).exit_code == 0


def test_error_in_one_run_does_not_stop_the_others(
    invoke: Invoke, monkeypatch: pytest.MonkeyPatch
) -> None:
    from splitbrain.runner import run as module

    run_test = module.run

    def second_fails(test, *given, **named):  # type: ignore[no-untyped-def]
        if test.spec.seed == 2:
            raise RecursionError("no end")
        return run_test(test, *given, **named)

    monkeypatch.setattr(module, "run", second_fails)
    completed = run(invoke, "--nodes 3 --rate 30 --time-limit 2 --test-count 3 --seed 1")
    assert completed.exit_code == 4
    assert completed.stdout.splitlines()[-1] == "3 of 3 runs: 2 valid, 1 error"
    assert "splitbrain: seed 2: unexpected RecursionError at" in completed.stderr
    row = json.loads(run(invoke, "--time-limit 2 --test-count 3 --seed 1 --json").stdout)
    assert row["verdict"] == "error"
    assert [result["verdict"] for result in row["results"]] == ["valid", "error", "valid"]


def test_a_fault_outside_the_model_is_announced(invoke: Invoke, tmp_path: Path) -> None:
    (tmp_path / "frail.py").write_text(
        "from splitbrain import FaultModel\n"
        "from splitbrain.systems.minitikv.system import MinitikvSystem\n"
        "class Frail(MinitikvSystem):\n"
        "    name = 'frail'\n"
        "    faults = FaultModel(())\n"
        "SYSTEMS = {'frail': Frail}\n"
    )
    args = "--system frail --load frail.py --time-limit 4 --nemesis-interval 1 --seed 3"
    result = run(invoke, f"{args} --nemesis partition,transfer")
    assert (
        "note    frail does not declare that it survives the fault partition, so an invalid "
        "verdict does not necessarily indicate a bug. "
        "The system's faults attribute lists" in result.stdout
    )
    report = (tmp_path / "store" / "latest" / "report.html").read_text()
    note = report.partition("Outside the fault model")[2].partition("</p>")[0]
    assert "partition" in note
    assert "transfer" not in note, "system-specific faults are part of every fault model"
    nothing = json.loads(run(invoke, f"{args} --nemesis all --dry-run").stdout)
    assert nothing["nemesis"] == ["transfer"], "all must omit faults outside the model"
