"""Runs third-party clients against minitikv, each in its own environment and process.

Each client is installed once from PyPI into a virtual environment in pytest's cache. If that fails,
its tests are skipped with pip's error. An adapter script from this directory runs in that
environment. It reads commands from stdin, one JSON object per line, and writes each response to
stdout:

    {"id": 1, "verb": "put", "arguments": ["6b", "76"]}       bytes are hex-encoded
    {"id": 1, "result": null}
    {"id": 2, "error": "...", "unknown": true}                 may still have taken effect
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import itertools
import json
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

HERE = Path(__file__).parent
INSTALL_S = 240
missing: dict[str, str] = {}  # installation errors, so that each process tries only once

# Name -> (pip requirement, (adapter script, its initial arguments)).
CLIENTS = {
    "rust": ("tikv-client==0.0.4", ("rust_client.py", "raw")),
    "rust-txn": ("tikv-client==0.0.4", ("rust_client.py", "txn")),
    "python": ("tikv-python==0.1.1", ("python_client.py",)),
}


class ForeignError(Exception):
    """The third-party client reported an error. If ``unknown``, it may have taken effect."""

    def __init__(self, text: str, *, unknown: bool) -> None:
        super().__init__(text)
        self.unknown = unknown


def plain(value: Any) -> Any:
    """Hex-encode the bytes in a command's arguments."""
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, (list, tuple)):
        return [plain(one) for one in value]
    return value


class Foreign:
    """A running adapter script."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process
        self._numbers = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[Any]] = {}
        self._reader = asyncio.create_task(self._read())

    async def __call__(self, verb: str, *arguments: Any, within_s: float = 30.0) -> Any:
        """Run one command. Raise ForeignError if it fails."""
        number = next(self._numbers)
        future = asyncio.get_running_loop().create_future()
        self._waiting[number] = future
        line = json.dumps({"id": number, "verb": verb, "arguments": plain(arguments)})
        assert self._process.stdin is not None
        self._process.stdin.write(line.encode() + b"\n")
        return await asyncio.wait_for(future, within_s)

    async def _read(self) -> None:
        assert self._process.stdout is not None
        while line := await self._process.stdout.readline():
            response = json.loads(line)
            future = self._waiting.pop(response["id"])
            if future.done():  # the caller has timed out
                continue
            if "error" in response:
                future.set_exception(
                    ForeignError(response["error"], unknown=response["unknown"])
                )
            else:
                future.set_result(response["result"])
        for future in self._waiting.values():
            if not future.done():
                future.set_exception(AssertionError("the third-party client's process exited"))

    async def kill(self) -> None:
        """Send SIGKILL to the client's process."""
        self._process.kill()
        await self._process.wait()

    async def close(self) -> None:
        if self._process.returncode is None:
            self._process.kill()
        await self._process.wait()
        await self._reader


def installed(cache: Path, requirement: str) -> Path:
    """Return the interpreter of an environment with this package, or skip the test."""
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    directory = cache / f"{requirement.replace('==', '-')}-py{version}"
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # only one pytest worker creates the environment
        if not (directory / ".installed").exists() and requirement not in missing:
            missing[requirement] = install(requirement, directory)
    if reason := missing.get(requirement):
        pytest.skip(f"cannot install {requirement}: {reason}")
    return directory / "bin" / "python"


def install(requirement: str, directory: Path) -> str:
    """Create an environment. Return an error message, or an empty string on success."""
    shutil.rmtree(directory, ignore_errors=True)
    python = str(directory / "bin" / "python")
    options = ["-q", "--only-binary=:all:", "--retries", "1", "--timeout", "10", "--no-compile"]
    pip = [sys.executable, "-m", "pip", "--python", python, "install", *options, requirement]
    for command in ([sys.executable, "-m", "venv", "--without-pip", str(directory)], pip):
        try:
            ran = subprocess.run(
                command, capture_output=True, text=True, timeout=INSTALL_S, check=False
            )
        except subprocess.TimeoutExpired:
            return f"timed out after {INSTALL_S} s"
        if ran.returncode:
            return " ".join((ran.stderr or ran.stdout).strip().splitlines()[-1:])
    (directory / ".installed").touch()
    return ""


Opened = Callable[..., contextlib.AbstractAsyncContextManager[Foreign]]


@pytest.fixture
def foreign(request: pytest.FixtureRequest) -> Opened:
    """Open a connected client with ``async with foreign("rust", addresses) as call``."""
    cache = request.config.cache
    assert cache is not None
    directory = cache.mkdir("interop")

    @contextlib.asynccontextmanager
    async def opened(name: str, addresses: list[str]) -> AsyncIterator[Foreign]:
        requirement, (script, *first) = CLIENTS[name]
        python = await asyncio.to_thread(installed, directory, requirement)
        process = await asyncio.create_subprocess_exec(
            str(python),
            str(HERE / script),
            *first,
            *addresses,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            limit=1 << 24,
        )
        client = Foreign(process)
        try:
            yield client
        finally:
            await client.close()

    return opened
