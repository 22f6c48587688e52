"""If splitbrain is killed during a run, its history is readable and ``heal`` stops only its nodes."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from itertools import cycle
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from splitbrain.history.jsonl import read_history
from splitbrain.substrates.journal import read_link
from splitbrain.substrates.tools import procfs

Invoke = Callable[..., Result]
WaitFor = Callable[..., None]
pytestmark = pytest.mark.processes
RUN = "run register --on local --nodes 3 --seed 1 -o scale=0.2 --nemesis kill,pause".split()  # noqa: SIM905
FAST = (*RUN, "--time-limit", "30", "--nemesis-interval", "0.6")


@pytest.fixture
def lookalikes() -> Iterator[Callable[[str], list[subprocess.Popen[bytes]]]]:
    """Start processes that resemble a run's nodes but do not belong to any run."""
    started: list[subprocess.Popen[bytes]] = []

    def start(label: str) -> list[subprocess.Popen[bytes]]:
        for argv, environment in (
            (["sleep", "600"], {procfs.LABEL: f"{label}x"}),
            (["sleep", "600"], {"OTHER": label}),
            (["sh", "-c", f"sleep 600; : {label} splitbrain.cluster"], {}),
        ):
            started.append(
                subprocess.Popen(
                    argv, env={**os.environ, **environment}, start_new_session=True
                )
            )
        return started

    yield start
    for child in started:
        os.killpg(child.pid, signal.SIGKILL)
        child.wait()


def heal_all(tool: Any, invoke: Invoke) -> str:
    result = invoke("heal")
    assert result.exit_code == 0, result.output
    orphans = [Path(f"/proc/{pid}/cmdline").read_bytes() for pid in tool.labelled()]
    assert orphans == [], result.stdout
    assert tool.links() == []
    return result.stdout


def check_unfinished(invoke: Invoke, run: Path) -> None:
    if (run / "history.jsonl").exists():
        read_history(run / "history.jsonl")
    result = invoke("check", run, "--json")
    assert "Traceback" not in result.stderr
    assert result.exit_code == 3, result.output
    assert json.loads(result.stdout)["reason"] == "unfinished"


def test_killed_run_leaves_a_readable_history_and_heal_stops_its_nodes(
    tool: Any,
    invoke: Invoke,
    wait_for: WaitFor,
    lookalikes: Callable[[str], list[subprocess.Popen[bytes]]],
) -> None:
    child = tool.start(*FAST)
    run = tool.run_directory()
    history = run / "history.jsonl"
    wait_for(lambda: history.exists() and b"start-pause" in history.read_bytes(), "a fault", 60)
    (link,) = tool.links()
    similar_processes = lookalikes(read_link(str(link)).label)
    wait_for(lambda: not child.poll() and tool.labelled(), "its nodes")
    child.kill()
    child.wait()
    orphans = tool.labelled()
    assert orphans, "a killed splitbrain cannot have stopped its nodes"
    length = len(read_history(history)[0])
    assert length > 0
    output = heal_all(tool, invoke)
    assert "killed n" in output
    assert ": healed" in output
    assert all(other.poll() is None for other in similar_processes), "look-alikes must survive"
    check_unfinished(invoke, run)
    assert "nothing to heal" in heal_all(tool, invoke)


def kill_at_record(tool: Any, invoke: Invoke, hook: str, number: int) -> None:
    """Kill a run when it writes a given journal record, then heal and check it."""
    completed = tool.call(*FAST, timeout_s=60, **{hook: str(number)})
    assert completed.returncode == -signal.SIGKILL, completed.stdout + completed.stderr
    run = tool.run_directory()
    heal_all(tool, invoke)
    check_unfinished(invoke, run)


def test_run_killed_at_one_journal_record_can_be_healed(tool: Any, invoke: Invoke) -> None:
    kill_at_record(tool, invoke, "SPLITBRAIN_FAIL_AT_JOURNAL", 14)


@pytest.mark.deep
@pytest.mark.parametrize(
    ("number", "hook"),
    list(
        zip(
            range(0, 40, 3),
            cycle(["SPLITBRAIN_FAIL_AT_JOURNAL", "SPLITBRAIN_FAIL_BEFORE_JOURNAL"]),
        )
    ),
)
def test_run_killed_at_any_journal_record_can_be_healed(
    number: int, hook: str, tool: Any, invoke: Invoke
) -> None:
    kill_at_record(tool, invoke, hook, number)


def test_next_run_heals_a_killed_run(tool: Any) -> None:
    completed = tool.call(*FAST, SPLITBRAIN_FAIL_AT_JOURNAL="9")
    assert completed.returncode == -signal.SIGKILL
    assert tool.labelled()
    tool.call(*RUN[:-2], "--time-limit", "1")
    assert tool.labelled() == []
    assert tool.links() == []


@pytest.mark.deep
def test_heal_does_not_disturb_concurrent_runs(
    tool: Any, invoke: Invoke, wait_for: WaitFor
) -> None:
    args = (
        "run register --on local --nodes 3 --time-limit 7 --nemesis kill --nemesis-interval 2"
    )
    children = [tool.start(*args.split(), "--seed", seed, "--rate", "30") for seed in (1, 2)]
    wait_for(lambda: len(tool.links()) == 2, "both runs", 60)
    while any(child.poll() is None for child in children):
        result = invoke("heal")
        assert result.exit_code == 0
        assert "killed" not in result.stdout, result.stdout
        time.sleep(0.5)
    for child in children:
        out, err = child.communicate()
        assert child.returncode == 0, out + err
        assert "VALID: " in out
    assert tool.labelled() == []
    assert tool.links() == []
