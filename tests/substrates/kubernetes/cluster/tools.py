"""Runs commands, waits for conditions, and serializes the processes that share a cluster."""

import contextlib
import fcntl
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")


class ClusterError(Exception):
    pass


def run(*command: object, stdin: str = "", check: bool = True) -> str:
    """Run a command, and return its standard output."""
    argv = [str(word) for word in command]
    result = subprocess.run(argv, input=stdin, capture_output=True, text=True)
    if check and result.returncode:
        raise ClusterError(
            f"{shlex.join(argv)} exited with {result.returncode}:\n{result.stdout}{result.stderr}"
        )
    return result.stdout


def wait_until(condition: Callable[[], T], subject: str, timeout_s: float = 300) -> T:
    """Return the first true result of ``condition``."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise ClusterError(f"timed out after {timeout_s} s while waiting for {subject}")
        time.sleep(1)
    return result


@contextlib.contextmanager
def locked(path: Path) -> Iterator[None]:
    with path.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
