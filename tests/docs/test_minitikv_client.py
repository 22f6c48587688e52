"""The programs in docs/minitikv/client.md print the documented output against a real cluster."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from splitbrain.substrates.heal import heal

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "minitikv" / "client.md").read_text()
PROGRAMS = re.findall(
    r"```python\n((?:(?!```).)*?splitbrain\.cluster.*?)```\n\n```text\n(.*?)```",
    PAGE,
    flags=re.DOTALL,
)
ADDRESS = "127.0.0.1:23793"


@pytest.fixture
def up(tmp_path: Path) -> Iterator[Callable[[str], str]]:
    """A function that starts a small cluster in the given mode, and returns the address of its PD."""
    state, started = tmp_path / "state", []

    def start(mode: str) -> str:
        arguments = (
            "up",
            "--json",
            "--mode",
            mode,
            "--stores",
            "1",
            "--pds",
            "1",
            "--pd",
            "beside",
        )
        child = subprocess.Popen(
            [sys.executable, "-m", "splitbrain", *arguments],
            env={**os.environ, "XDG_STATE_HOME": str(state)},
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        started.append(child)
        assert child.stdout is not None
        [address] = json.loads(child.stdout.readline())["pd"]
        return str(address)

    yield start
    for child in started:
        child.send_signal(signal.SIGINT)
        try:
            child.communicate(timeout=20)
        except subprocess.TimeoutExpired:
            child.kill()
            child.communicate()
    heal(str(state / "splitbrain" / "runs"))


@pytest.mark.deep
@pytest.mark.processes
@pytest.mark.parametrize(("mode", "index"), [("txn", 0), ("raw", 1)])
def test_programs_print_the_documented_output(
    mode: str, index: int, up: Callable[[str], str], tmp_path: Path
) -> None:
    assert len(PROGRAMS) == 2
    text, printed = PROGRAMS[index]
    assert ADDRESS in text
    (tmp_path / "client.py").write_text(text.replace(ADDRESS, up(mode)))
    done = subprocess.run(
        [sys.executable, "-X", "dev", "-W", "error", str(tmp_path / "client.py")],
        capture_output=True,
        text=True,
        check=False,
    )
    slow = "Executing <"  # asyncio's warning about a slow callback
    errors = [line for line in done.stderr.splitlines() if not line.startswith(slow)]
    assert (done.returncode, done.stdout, errors) == (0, printed, [])
