"""Each write takes effect exactly once when a real proxy is killed at any step."""

from __future__ import annotations

import contextlib
import json
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from http.client import HTTPConnection, HTTPException
from itertools import count
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from pathlib import Path

import pytest

from splitbrain.cluster.edge.proxy import STEPS
from splitbrain.substrates.heal import heal

TRANSACTION_STEPS = (
    "after-begin",
    "before-prewrite",
    "after-prewrite",
    "before-commit-primary",
    "after-commit-primary",
)
PROGRAM = """
import os, signal
from pathlib import Path
from splitbrain.cluster.edge.proxy import EdgeOptions
from splitbrain.cluster.edge.server import serve_edge

def reached(step):
    if step == fatal:
        os.kill(os.getpid(), signal.SIGKILL)

serve_edge([pd], Path(directory), port=0, options=EdgeOptions(),
           announce=channel.send, log=print, reached=reached)
"""
FORKS = multiprocessing.get_context("forkserver")
FORKS.set_forkserver_preload(["splitbrain.cluster.edge.server"])


@pytest.fixture
def pd(tmp_path: Path) -> Iterator[str]:
    """Start a small cluster and yield its placement driver's address."""
    arguments = ("up", "--json", "--stores", "1", "--pds", "1", "--pd", "beside")
    cluster = subprocess.Popen(
        [sys.executable, "-m", "splitbrain", *arguments],
        env={**os.environ, "XDG_STATE_HOME": str(tmp_path)},
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    assert cluster.stdout is not None
    yield json.loads(cluster.stdout.readline())["pd"][0]
    cluster.send_signal(signal.SIGINT)
    cluster.communicate(timeout=30)
    heal(str(tmp_path / "splitbrain" / "runs"))


class Proxy:
    """A proxy in a process that kills itself at the step ``fatal``."""

    def __init__(self, pd: str, directory: Path, fatal: str = "") -> None:
        child_end: Connection
        parent_end, child_end = FORKS.Pipe()
        names = {"pd": pd, "directory": str(directory), "fatal": fatal, "channel": child_end}
        self.process: BaseProcess = FORKS.Process(target=exec, args=(PROGRAM, names))
        self.process.start()
        assert parent_end.poll(60), "the proxy did not start"
        self._address = parent_end.recv().removeprefix("http://")

    def ask(self, method: str, path: str, body: str = "") -> str | None:
        """Return the response body, or None if the proxy died before responding."""
        connection = HTTPConnection(self._address, timeout=30)
        try:
            connection.request(method, path, body)
            answer = connection.getresponse()
            text = answer.read().decode()
        except (OSError, HTTPException):
            return None
        finally:
            connection.close()
        assert answer.status < 300, text
        return text

    def status_of(self, method: str, path: str, body: str = "") -> int:
        with contextlib.closing(HTTPConnection(self._address, timeout=30)) as connection:
            connection.request(method, path, body)
            return connection.getresponse().status

    def wait_delivered(self) -> None:
        while json.loads(self.ask("GET", "/status") or "")["waiting"]:
            time.sleep(0.05)

    def kill(self) -> None:
        self.process.kill()
        self.process.join()

    def append(self, number: int) -> bool:
        return self.ask("POST", f"/keys/log?number={number}", f"{number} ") is not None


@pytest.mark.deep
@pytest.mark.processes
def test_killing_the_proxy_at_any_step_loses_and_duplicates_no_writes(
    pd: str, tmp_path: Path
) -> None:
    directory, numbers = tmp_path / "edge", count(1)
    number = next(numbers)
    for step in (*STEPS, *TRANSACTION_STEPS):
        proxy = Proxy(pd, directory, fatal=step)
        deadline = time.monotonic() + 60
        while proxy.process.is_alive():
            assert time.monotonic() < deadline, f"no write has reached {step}"
            if proxy.append(number):
                number = next(numbers)
            time.sleep(0.02)
        assert proxy.process.exitcode == -signal.SIGKILL, step
    proxy = Proxy(pd, directory)
    assert proxy.append(number)
    proxy.wait_delivered()
    assert proxy.process.pid is not None
    os.kill(proxy.process.pid, signal.SIGTERM)
    proxy.process.join(30)
    assert proxy.process.exitcode == 0
    proxy = Proxy(pd, directory)
    assert proxy.ask("GET", "/keys/log") == "".join(f"{n} " for n in range(1, number + 1))
    proxy.kill()


@pytest.mark.processes
def test_unusual_keys_and_values_are_stored_without_collisions(pd: str, tmp_path: Path) -> None:
    keys = [
        "%ff",
        "%fe",
        "%ef%bf%bd",
        "%ed%b3%bf",
        "%c3%a9",
        "%e9",
        "a",
        "a%0a",
        "a%0ab",
        "a%00",
    ]
    keys += ["a/", "a//b", "a/b", "%25ff", "a%3Fb", "%ff" * 4096]
    values = {key: str(number) for number, key in enumerate(keys)}
    values |= {"empty": "", "large": "x" * 2**20, "nested": "[" * 100_000 + "]" * 100_000}
    with contextlib.ExitStack() as stack:
        offline = Proxy(pd, tmp_path / "edge", fatal="before-send")
        stack.callback(offline.kill)
        offline.ask("PUT", "/keys/%fd", "queued")
        offline.process.join(30)
        proxy = Proxy(pd, tmp_path / "edge")
        stack.callback(proxy.kill)
        for key, value in values.items():
            assert proxy.status_of("PUT", f"/keys/{key}", value) == 202, key
        assert proxy.status_of("PUT", "/keys/a?number=1", "dropped") == 409
        for query in ("number=0", "numbr=99", "number=98&number=99", "b"):
            assert proxy.status_of("PUT", f"/keys/a?{query}", "dropped") == 400, query
        proxy.wait_delivered()
        reader = Proxy(pd, tmp_path / "reader")
        stack.callback(reader.kill)
        values["%fd"] = "queued"
        assert {key: reader.ask("GET", f"/keys/{key}") for key in values} == values
        assert reader.status_of("GET", "/keys/%fc") == 404
