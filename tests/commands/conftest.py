"""Fixtures that run the command line, either in this process or in a subprocess."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from splitbrain.cli import main
from splitbrain.contracts.fault import Fault
from splitbrain.substrates import user_namespace
from splitbrain.substrates.netns import NetnsSubstrate
from splitbrain.substrates.tools import procfs
from tests.preloaded import run_module

Invoke = Callable[..., Result]


@pytest.fixture
def invoke(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Invoke:
    """Run ``invoke("run", "register", ...)`` in the test's own working and state directories."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)

    def call(*args: object) -> Result:
        return CliRunner().invoke(main, [str(word) for word in args], prog_name="splitbrain")

    return call


@pytest.fixture(scope="session")
def finished(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """A valid and an invalid simulated run. They are shared, so tests must only modify copies."""
    store = tmp_path_factory.mktemp("finished")
    runs = []
    for args, code in (
        ("--time-limit 4 --nemesis partition --nemesis-interval 1 --seed 3", 0),
        (
            "--time-limit 5 --nemesis partition --nemesis-interval 1 --bug ack-on-append --seed 2",
            1,
        ),
    ):
        run_store = store / str(code)
        command = f"run register --on sim --results-dir {run_store} {args}"
        result = CliRunner().invoke(main, command.split())
        assert result.exit_code == code, result.output
        runs.append((run_store / "latest").resolve())
    return runs[0], runs[1]


@pytest.fixture
def valid_run(finished: tuple[Path, Path], tmp_path: Path) -> Path:
    return Path(shutil.copytree(finished[0], tmp_path / "valid-run"))


@pytest.fixture
def invalid_run(finished: tuple[Path, Path], tmp_path: Path) -> Path:
    return Path(shutil.copytree(finished[1], tmp_path / "invalid-run"))


@pytest.fixture
def network_namespaces() -> None:
    """Skip the test if this machine does not allow network namespaces."""
    if reason := NetnsSubstrate().missing.get(Fault.PARTITION):
        pytest.skip(f"netns: {reason}")


@pytest.fixture
def ordinary_user(network_namespaces: None) -> Iterator[tuple[str, ...]]:
    """A command prefix that runs a program with neither user ID 0 nor capabilities.

    Unlike ``nobody``, that user can read this checkout and its Python, wherever they are.
    """
    if reason := user_namespace.why_forbidden():
        pytest.skip(reason)
    if os.geteuid() != 0:
        yield ()
        return
    # All commands share one user namespace, so that they can inspect each other's processes.
    # PostgreSQL needs a user that has a name, and all distributions name the user 1.
    argv = (
        "unshare",
        "--user",
        "--map-user=1",
        "--map-group=1",
        "sh",
        "-c",
        "echo; cat",
    )
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        yield ("nsenter", "--user", f"--target={holder.pid}", "--preserve-credentials")


class Tool:
    """Runs splitbrain in subprocesses, all of which are killed after the test."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = directory / "store"
        self.state = directory / "state" / "splitbrain" / "runs"
        self.started: list[subprocess.Popen[str]] = []
        self.prefix: tuple[str, ...] = ()

    def start(self, *args: object, **environment: str) -> subprocess.Popen[str]:
        child = subprocess.Popen(
            [*self.prefix, sys.executable, "-m", "splitbrain", *map(str, args)],
            cwd=self.directory,
            env={**self.environment(), **environment},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.started.append(child)
        return child

    def environment(self) -> dict[str, str]:
        return {**os.environ, "XDG_STATE_HOME": str(self.directory / "state")}

    def call(
        self, *args: object, timeout_s: float = 120.0, **environment: str
    ) -> subprocess.CompletedProcess[str]:
        if not self.prefix:
            env = {**self.environment(), **environment}
            return run_module(
                "splitbrain", *args, cwd=self.directory, env=env, timeout=timeout_s
            )
        child = self.start(*args, **environment)
        out, err = child.communicate(timeout=timeout_s)
        return subprocess.CompletedProcess(child.args, child.returncode, out, err)

    def run_directory(self, wait_s: float = 60.0) -> Path:
        """Return the directory of the newest run, waiting for one to appear if necessary."""
        latest_link = self.store / "latest"
        wait_for(latest_link.exists, f"{latest_link} to appear", wait_s)
        return latest_link.resolve()

    def labelled(self) -> list[int]:
        """Return the PIDs of this test's node processes, identified by their environment label."""
        runs = {f"splitbrain-{path.parent.name}-{path.name}" for path in self.store.glob("*/*")}
        pids = []
        for process in procfs.processes():
            label = procfs.environment_of(process.pid).get(procfs.LABEL, "")
            run, _, token = label.rpartition("-")
            if run in runs and not set(token) - set("0123456789abcdef"):
                pids.append(process.pid)
        return pids

    def links(self) -> list[Path]:
        return sorted(self.state.glob("*.json"))

    def end_all(self) -> None:
        for child in self.started:
            if child.poll() is None:
                child.kill()
            child.communicate()
        for pid in self.labelled():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


@pytest.fixture
def tool(tmp_path: Path) -> Iterator[Tool]:
    new_tool = Tool(tmp_path)
    yield new_tool
    new_tool.end_all()


def wait_for(condition: Callable[[], object], description: str, wait_s: float = 60.0) -> None:
    deadline = time.monotonic() + wait_s
    while not condition():
        assert time.monotonic() < deadline, f"waited {wait_s:g} s for {description}"
        time.sleep(0.02)


@pytest.fixture(name="wait_for")
def wait_for_fixture() -> Callable[..., None]:
    return wait_for


def verdict_of(row: Mapping[str, Any]) -> str:
    """Return the full verdict in a JSON result as one line, undoing any line wrapping."""
    return " ".join(" ".join([row["summary"], *row["details"]]).split())


def one_line(result: Result | subprocess.CompletedProcess[str]) -> str:
    """Return the only line on stderr, without the prefix ``splitbrain:``."""
    err = result.stderr
    assert "Traceback" not in err, err
    lines: Sequence[str] = err.splitlines()
    assert len(lines) == 1, err
    assert lines[0].startswith("splitbrain: "), err
    return lines[0].removeprefix("splitbrain: ")


@pytest.fixture(name="one_line")
def one_line_fixture() -> Callable[..., str]:
    return one_line
