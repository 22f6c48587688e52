"""The first SIGINT or SIGTERM heals, checks and reports. The second only heals, and exits with 4."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result

from splitbrain.env.signals import Signals

Invoke = Callable[..., Result]
WaitFor = Callable[..., None]
LOCAL = "run register --on local --nodes 3 --time-limit 120 --seed 1 -o scale=0.2".split()  # noqa: SIM905
SIM = "run register --on sim --time-limit 100000 --seed 1".split()  # noqa: SIM905


def history(run: Path) -> list[dict[str, Any]]:
    path = run / "history.jsonl"
    lines = path.read_text().splitlines(keepends=True) if path.exists() else []
    return [json.loads(line) for line in lines if line.endswith("\n")]


def open_faults(run: Path) -> set[str]:
    """Return the IDs of the faults that have started but have not finished stopping."""
    event_counts: dict[str, int] = {}
    for op in history(run):
        if op["process"] == -1 and op["f"].startswith(("start-", "stop-")):
            event_counts[op["value"]["id"]] = event_counts.get(op["value"]["id"], 0) + 1
    # The start and the stop each have an invocation and a completion.
    return {id_ for id_, events in event_counts.items() if 2 <= events < 4}


def end_of(child: subprocess.Popen[str], wait_s: float = 60.0) -> tuple[int, str, str]:
    out, err = child.communicate(timeout=wait_s)
    assert "Traceback" not in err, err
    return child.returncode, out, err


def nothing_is_left(tool: Any) -> None:
    assert tool.labelled() == []
    assert tool.links() == []


@pytest.mark.processes
@pytest.mark.parametrize(
    ("which", "nemesis"), [(signal.SIGINT, "partition"), (signal.SIGTERM, "kill,pause")]
)
def test_one_signal_heals_checks_and_reports(
    which: signal.Signals, nemesis: str, tool: Any, invoke: Invoke, wait_for: WaitFor
) -> None:
    child = tool.start(*LOCAL, "--nemesis", nemesis, "--nemesis-interval", "1")
    run = tool.run_directory()
    wait_for(lambda: open_faults(run), "an active fault", 60)
    assert len(tool.labelled()) >= 3
    assert len(tool.links()) == 1
    child.send_signal(which)
    code, out, _ = end_of(child)
    assert code == 3
    assert "UNKNOWN: the run was interrupted" in out
    assert not open_faults(run), "each fault was stopped, and its stop recorded"
    assert json.loads((run / "result.json").read_text())["reason"] == "unfinished"
    assert (run / "report.html").stat().st_size > 10_000
    nothing_is_left(tool)
    check_result = invoke("check", run, "--json")
    assert (check_result.exit_code, json.loads(check_result.stdout)["reason"]) == (
        3,
        "unfinished",
    )


@pytest.mark.processes
def test_second_signal_heals_and_aborts(tool: Any, invoke: Invoke, wait_for: WaitFor) -> None:
    child = tool.start(*LOCAL, "--nemesis", "pause", "--nemesis-interval", "1")
    run = tool.run_directory()
    wait_for(lambda: open_faults(run), "an active fault", 60)
    for _ in range(3):  # the third signal must not interrupt the healing
        child.send_signal(signal.SIGINT)
        time.sleep(0.05)
    code, _, err = end_of(child)
    assert code == 4
    assert "splitbrain: " in err
    nothing_is_left(tool)
    assert not (run / "result.json").exists()
    assert invoke("check", run).exit_code == 3


@pytest.mark.deep_except("0.5")
@pytest.mark.processes
@pytest.mark.parametrize("delay_s", [0.0, 0.5])
def test_signal_before_the_first_operation_leaves_nothing_behind(
    delay_s: float, tool: Any, wait_for: WaitFor
) -> None:
    child = tool.start(*LOCAL)
    wait_for(tool.links, "the run's link", 60)
    time.sleep(delay_s)
    child.send_signal(signal.SIGTERM)
    code, _, _ = end_of(child)
    assert code in (3, 4)
    nothing_is_left(tool)


def test_signal_ends_a_simulation(tool: Any, wait_for: WaitFor) -> None:
    child = tool.start(*SIM, "--test-count", "3", "--json")
    run = tool.run_directory()
    wait_for(lambda: len(history(run)) > 1000, "a thousand events")
    child.send_signal(signal.SIGINT)
    code, out, _ = end_of(child)
    row = json.loads(out)
    assert (code, row["verdict"]) == (3, "unknown")
    (only,) = row["results"]
    assert only["reason"] == "unfinished"
    assert len(list(run.parent.iterdir())) == 1, "the remaining runs must not start"
    assert (run / "report.html").exists()


def test_second_signal_aborts_a_simulation(
    tool: Any, invoke: Invoke, wait_for: WaitFor
) -> None:
    child = tool.start(*SIM)
    run = tool.run_directory()
    wait_for(lambda: len(history(run)) > 1000, "a thousand events")
    child.send_signal(signal.SIGTERM)
    child.send_signal(signal.SIGINT)
    code, _, err = end_of(child)
    assert code == 4
    assert "second interrupt" in err or "interrupted; to check the partial history" in err
    assert invoke("check", run).exit_code == 3


@pytest.mark.parametrize("which", [signal.SIGINT, signal.SIGTERM])
def test_signal_during_the_check_names_the_run_directory(
    which: signal.Signals,
    invoke: Callable[..., Any],
    one_line: Callable[..., str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    from splitbrain.runner import run as module

    def slow(*_: object) -> None:
        os.kill(os.getpid(), which)
        time.sleep(5)

    kinds = (signal.SIGINT, signal.SIGTERM)
    old_handlers = {kind: signal.getsignal(kind) for kind in kinds}
    monkeypatch.setattr(module, "evaluate_run", slow)
    try:
        result = invoke("run", "register", "--on", "sim", "--time-limit", "2", "--json")
        # The process is about to exit, so another signal must not change its exit code.
        assert [signal.getsignal(kind) for kind in kinds] == [signal.SIG_IGN] * 2
    finally:
        for kind, handler in old_handlers.items():
            signal.signal(kind, handler)
    assert result.exit_code == 4
    assert "to check the partial history, run splitbrain check store/register/" in result.stderr
    monkeypatch.undo()


# --- signals are deferred while an event loop is created or closed ----------------------------------


def send_signal() -> None:
    os.kill(os.getpid(), signal.SIGTERM)


def test_signal_before_the_loop_starts_stops_its_task() -> None:
    async def wait(stop: asyncio.Event) -> str:
        async with asyncio.timeout(5):
            await stop.wait()
        return "stopped"

    with Signals() as signals, signals.hold():
        send_signal()
        assert asyncio.run(signals.run(wait)) == "stopped"


def test_signal_after_the_loop_ends_is_raised_once_the_loop_is_closed() -> None:
    reached_end = []

    def struck(signals: Signals) -> None:
        with signals.hold():
            send_signal()
            reached_end.append("the loop was closed")

    with Signals() as signals, pytest.raises(KeyboardInterrupt):
        struck(signals)
    assert reached_end


def test_signal_outside_the_loop_is_raised_immediately() -> None:
    with Signals(), pytest.raises(KeyboardInterrupt):
        send_signal()
