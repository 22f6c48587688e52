"""Runs of ``driver.py`` that are killed before they finish, for testing ``heal``."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.substrates.heal import heal
from tests.commands.conftest import wait_for

DRIVER = Path(__file__).with_name("driver.py")


def watcher_report(run: Path) -> str:
    """Wait until the watcher has healed a killed run."""
    log = run / "heal.log"
    wait_for(lambda: log.exists() and log.read_text(), "the watcher", 200)
    assert "not cleaned up" not in log.read_text()
    return log.read_text()


class Driven:
    """One run of the driver, with its own state directory."""

    def __init__(self, directory: Path, *arguments: str, **hooks: str) -> None:
        directory.mkdir()
        self.label = f"heal-{os.getpid()}-{directory.parent.name}-{directory.name}"
        self.run = directory / "run"
        self.run.mkdir()
        self.home = directory / "state"
        self.state = str(self.home / "splitbrain" / "runs")
        self.process = subprocess.Popen(
            [sys.executable, str(DRIVER), str(self.run), self.label, *arguments],
            env={**os.environ, "XDG_STATE_HOME": str(self.home), **hooks},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def wait_ready(self) -> None:
        """Wait until the run has paused its node and cut a link."""
        assert self.process.stdout is not None
        assert self.process.stdout.readline() == "ready\n"

    def kill(self) -> None:
        self.process.kill()
        self.wait()

    def wait(self) -> int:
        _, errors = self.process.communicate(timeout=120)
        assert "Traceback" not in errors, errors
        return self.process.returncode

    def records(self) -> list[dict[str, Any]]:
        """Wait for the run to finish normally, and return its journal records."""
        assert self.wait() == 0
        self.assert_clean()
        lines = (self.run / "journal.jsonl").read_bytes().splitlines()
        return [msgspec.json.decode(line) for line in lines]

    def assert_clean(self) -> None:
        assert list(Path(self.state).glob("*")) == []

    def next_run(self, *arguments: str) -> None:
        """Run the driver again with the same state directory."""
        (self.home / "next").mkdir()
        subprocess.run(
            [
                sys.executable,
                str(DRIVER),
                str(self.home / "next"),
                f"{self.label}-next",
                *arguments,
            ],
            env={**os.environ, "XDG_STATE_HOME": str(self.home)},
            check=True,
            capture_output=True,
        )

    def clean_up(self) -> None:
        """Remove anything that a failed test has left behind."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.communicate()
        heal(self.state)
