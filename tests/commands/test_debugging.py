"""Tests of the traceback of a simulated Python program, and of ``splitbrain replay --pdb``."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from splitbrain.cli import main

pytestmark = pytest.mark.processes

NODE = """\
import json, sys, threading, time
def tick():
    while True:
        time.sleep(0.02)
        now = time.monotonic()
def reply(message, **fields):
    body = {"type": message["body"]["type"] + "_ok", "in_reply_to": message["body"]["msg_id"]}
    print(json.dumps({"src": "n1", "dest": message["src"], "body": body | fields}), flush=True)
    print("replied", count, file=sys.stderr)
count = 0
threading.Thread(target=tick, daemon=True).start()
for line in sys.stdin:
    message = json.loads(line)
    count += 1
    reply(message, echo=message["body"].get("echo"), share=1 / (6 - count))
"""


def splitbrain(*arguments: object, commands: str = "") -> Result:
    return CliRunner().invoke(main, list(map(str, arguments)), input=commands)


@pytest.fixture(scope="module")
def crashed(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, str]:
    """The directory and the output of a run whose node crashes at its sixth message."""
    directory = tmp_path_factory.mktemp("debugging")
    (directory / "node.py").write_text(NODE)
    settings = "--system maelstrom --on sim --nodes 1 --concurrency 1 --rate 10 --time-limit 1"
    result = splitbrain(
        "run", "echo", *settings.split(), "--seed", 1, "--results-dir", directory,
        "--option", f"program=python3 {directory}/node.py", "--option", "recovery-seconds=0.1",
        "--option", "sim-stalls=none", "--verbose",
    )  # fmt: skip
    assert result.exit_code == 1, result.output
    return (directory / "latest").resolve(), result.stdout


def time_of(line: str, run: Path) -> str:
    lines = (run / "merged.log").read_text().splitlines()
    return next(it.split()[0] for it in lines if line in it)


def test_crash_shows_its_traceback_and_names_the_merged_log(crashed: tuple[Path, str]) -> None:
    run, output = crashed
    assert f"traceback: logged at {time_of('ZeroDivisionError', run)} s" in output
    assert re.search(r" node.py:15 in <module>: reply\(.*\n +ZeroDivisionError", output)
    assert f"the logs of all nodes: {run}/merged.log" in output
    assert "node.py:15 in &lt;module&gt;" in (run / "report.html").read_text()


def test_debugger_stops_at_a_logged_time_and_does_not_change_the_run(
    crashed: tuple[Path, str],
) -> None:
    run, time = crashed[0], time_of("replied 3", crashed[0])
    commands = (
        "p count, time.monotonic() == time.monotonic()\ntime.sleep(1)\nnext\nnext\np count * 100\n"
        "tbreak 5\ncontinue\nwhere\ncontinue\n"
    )
    result = splitbrain("replay", run, "--pdb", f"n1@{time}", commands=commands)
    assert result.exit_code == 0, result.output
    before, after = result.stdout.split("(Pdb) 300\n")
    assert before.startswith(f"node n1 stopped at {time} s\n")
    assert "node.py(13)<module>()" in before
    assert "(2, True)" in before
    assert "cannot block" in before
    assert "node.py(5)tick()" in after
    assert "scheduler.py" not in after
    assert "identical to the stored one" in after


def test_changes_made_in_the_debugger_are_named_as_the_cause(crashed: tuple[Path, str]) -> None:
    point = f"n1@{time_of('replied 3', crashed[0])}"
    result = splitbrain("replay", crashed[0], "--pdb", point, commands="count = 5\ncontinue\n")
    assert result.exit_code == 1
    assert "cause   debugging changed the state" in result.stdout


@pytest.mark.deep_except("n1-*", "n7*", "n1@0-*")
@pytest.mark.parametrize(
    ("value", "exit_code", "message"),
    [
        ("n1", 2, "invalid value 'n1' for --pdb"),
        ("n1@-1", 2, "invalid value 'n1@-1' for --pdb"),
        ("n7@1", 2, "unknown node 'n7'"),
        ("n1@500", 2, "the run ended at"),
        ("n1@5m", 2, "the run ended at"),
        ("n1@0", 4, "stopped in the debugger"),  # the input ends
    ],
)
def test_replay_that_cannot_finish_in_the_debugger_is_an_error(
    crashed: tuple[Path, str], value: str, exit_code: int, message: str
) -> None:
    result = splitbrain("replay", crashed[0], "--pdb", value)
    assert result.exit_code == exit_code
    assert message in result.stderr


def test_time_after_a_crash_is_rejected_with_the_time_of_the_last_log_line(
    crashed: tuple[Path, str],
) -> None:
    crash_s = float(time_of("ZeroDivisionError", crashed[0]))
    result = splitbrain("replay", crashed[0], "--pdb", f"n1@{crash_s + 0.01:.6f}")
    assert result.exit_code == 2
    assert f"such as {crash_s:.6f}" in result.stderr


def test_debugger_requires_a_python_program(finished: tuple[Path, Path]) -> None:
    result = splitbrain("replay", finished[0], "--pdb", "n1@1")
    assert result.exit_code == 2
    assert "tested minitikv" in result.stderr
