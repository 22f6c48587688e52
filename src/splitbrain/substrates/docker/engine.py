"""The Docker client, its event stream, and the names and labels of a run's Docker objects.

The Docker SDK is blocking, so each call runs in a thread. The event stream reports immediately when
a node exits by itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import io
import os
import re
import threading
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any, TypeVar

import docker.errors
import requests.exceptions

import docker
from splitbrain.errors import HostError
from splitbrain.substrates.docker.image.engine import reason
from splitbrain.substrates.real.log_times import LogTimes

T = TypeVar("T")

TIMEOUT_S = 60
"""The timeout for each API call. It must be long enough for a busy machine."""
_TIMESTAMP = re.compile(rb"(\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)) ")
SHORT_TIMEOUT_S = 3
"""The timeout after a call has timed out, so that cleanup does not wait 60 s per call."""

_RETRY_S = 0.2
_CLOSE_S = 2.0


RUN = "splitbrain.run"
"""The Docker label on every object that a run creates. Its value is the run's label."""
NODE = "splitbrain.node"


def object_name(label: str, *parts: str) -> str:
    """Return a valid Docker object name that is unique to the run.

    >>> object_name("run:7", "n1")
    'splitbrain-run-7-d778a3-n1'
    """
    safe_label = re.sub(r"[^A-Za-z0-9_.-]+", "-", label)[-40:]
    digest = hashlib.sha256(label.encode()).hexdigest()[:6]
    return "-".join(("splitbrain", safe_label, digest, *parts))


def labels(label: str, node: str = "") -> Mapping[str, str]:
    """Return the Docker labels for an object that belongs to the run.

    >>> labels("r7", "n1")
    {'splitbrain.run': 'r7', 'splitbrain.node': 'n1'}
    """
    return {RUN: label, **({NODE: node} if node else {})}


def returncode(exit_code: int) -> int:
    """Convert a Docker exit code to a Python return code, which is negative for a signal.

    >>> returncode(137), returncode(3)
    (-9, 3)
    """
    return 128 - exit_code if 128 < exit_code < 128 + 65 else exit_code


class Engine:
    """An asynchronous wrapper for the Docker SDK's low-level API.

    Example::

        engine = Engine(connect())
        state = (await engine.call("inspect_container", name))["State"]
    """

    def __init__(self, client: docker.DockerClient) -> None:
        self.client = client
        self.client.api.timeout = TIMEOUT_S
        self.url = os.environ.get("DOCKER_HOST", "")

    async def call(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call a method of the low-level API.

        Raises:
            FileNotFoundError: the Docker object does not exist.
            HostError: Docker rejected the request or did not respond.
        """
        return await _uncancelled(asyncio.to_thread(self.call_now, method, *args, **kwargs))

    def call_now(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        """The blocking version of ``call``."""
        return self._call_translating_errors(
            method, getattr(self.client.api, method), args, kwargs
        )

    async def run(self, function: Callable[..., T], /, *args: Any) -> T:
        """Run ``function(api, *args)`` in a thread, so that it can make several API calls.

        It raises the same exceptions as ``call``.
        """
        result: T = await _uncancelled(
            asyncio.to_thread(
                self._call_translating_errors,
                function.__name__,
                function,
                (self.client.api, *args),
                {},
            )
        )
        return result

    def _call_translating_errors(
        self, method: str, function: Callable[..., Any], args: Any, kwargs: Any
    ) -> Any:
        try:
            result = function(*args, **kwargs)
        except docker.errors.NotFound as error:
            raise FileNotFoundError(reason(error)) from error
        except (requests.exceptions.Timeout, requests.exceptions.ConnectionError) as error:
            self.client.api.timeout = SHORT_TIMEOUT_S
            raise HostError(
                f"Docker did not respond to {method}: {reason(error)}. Once Docker is "
                "available again, run 'splitbrain heal' to clean up"
            ) from error
        except (docker.errors.DockerException, requests.exceptions.RequestException) as error:
            raise HostError(f"the Docker request {method} failed: {reason(error)}") from error
        self.client.api.timeout = TIMEOUT_S
        return result

    def close(self) -> None:
        self.client.close()


async def _uncancelled(call: Coroutine[Any, Any, T]) -> T:
    """Let the call finish despite cancellation, so that anything it creates can be removed."""
    task = asyncio.ensure_future(call)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait((task,))
        if not task.cancelled():
            task.exception()  # otherwise asyncio reports it as never retrieved
        raise


class EngineEvents:
    """Delivers Docker's container events on the event loop.

    If the stream is interrupted, it is reopened and resumes after the last event.

    Args:
        filters: Docker event filters, which map ``label`` or ``container`` to a list of values.
        on_event: called with the container ID, the action (``die`` or ``oom``) and the attributes.
    """

    def __init__(
        self,
        engine: Engine,
        filters: Mapping[str, Sequence[str]],
        on_event: Callable[[str, str, Mapping[str, str]], None],
    ) -> None:
        self._engine = engine
        self._filters = {"type": "container", "event": ["die", "oom"], **filters}
        self._on_event = on_event
        self._loop = asyncio.get_running_loop()
        self._last_ns = time.time_ns()
        self._closing = False
        self._stream = self._subscribe()
        self._thread = threading.Thread(target=self._read, name="docker-events", daemon=True)
        self._thread.start()

    def _subscribe(self) -> Any:
        since = self._last_ns // 1_000_000_000
        return self._engine.call_now("events", decode=True, since=since, filters=self._filters)

    def _read(self) -> None:
        while not self._closing and not self._loop.is_closed():
            # ``close`` ends this loop by closing the stream.
            with contextlib.suppress(Exception):
                for event in self._stream:
                    self._report(event)
            if not self._closing:
                time.sleep(_RETRY_S)
                with contextlib.suppress(HostError, FileNotFoundError):
                    self._stream = self._subscribe()

    def _report(self, event: Mapping[str, Any]) -> None:
        """Deliver an event, unless it was already delivered before the stream was reopened."""
        time_ns = int(event["timeNano"])  # raises KeyError if the stream returned an error
        if time_ns <= self._last_ns:
            return
        self._last_ns = time_ns
        actor = event["Actor"]
        self._loop.call_soon_threadsafe(
            self._on_event, str(actor["ID"]), str(event["Action"]), dict(actor["Attributes"])
        )

    async def close(self) -> None:
        """Stop listening."""
        self._closing = True
        with contextlib.suppress(Exception):
            self._stream.close()
        await asyncio.to_thread(self._thread.join, _CLOSE_S)


class ChunkReader(io.RawIOBase):
    """Reads a streamed response of the engine as a file."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._rest = self._rest or memoryview(next(self._chunks, b""))
        count = min(len(buffer), len(self._rest))
        buffer[:count], self._rest = self._rest[:count], self._rest[count:]
        return count


class LogCopy:
    """Copies a container's output to a file, across restarts, and records the engine's timestamps.

    Args:
        path: the local file to append to.
        since: a Unix timestamp. Earlier output is skipped.
    """

    def __init__(self, engine: Engine, container: str, path: str, since: float) -> None:
        self._engine = engine
        self._container = container
        self._path = Path(path)
        self._times = LogTimes(path)
        self._since = since
        self._stream: Any = None
        self._thread: threading.Thread | None = None

    def follow(self) -> None:
        """Start copying the output, until the container stops."""
        self._thread = threading.Thread(
            target=self._copy, args=(self._thread,), name="docker-logs", daemon=True
        )
        self._thread.start()

    def _copy(self, previous: threading.Thread | None) -> None:
        if previous is not None:
            previous.join(_CLOSE_S)
        try:
            # The output of a terminal is not divided into messages, each with its timestamp.
            is_framed = not self._engine.call_now("inspect_container", self._container)[
                "Config"
            ]["Tty"]
            self._stream = self._engine.call_now(
                "logs",
                self._container,
                stdout=True,
                stderr=True,
                stream=True,
                follow=True,
                since=self._since,
                timestamps=is_framed,
            )
        except (HostError, FileNotFoundError) as error:  # for example, a driver without logs
            self._append(f"(the container's output is not available: {error})\n".encode())
            return
        with contextlib.suppress(Exception):  # ``close`` ends this loop by closing the stream
            for chunk in self._stream:
                if is_framed and (stamp := _TIMESTAMP.match(chunk)):
                    written = datetime.fromisoformat(stamp[1].decode())
                    self._append(chunk[stamp.end() :], round(written.timestamp() * 1e6) * 1000)
                else:
                    self._append(chunk)
        self._since = time.time_ns() / 1e9

    def _append(self, data: bytes, wall_ns: int = 0) -> None:
        with contextlib.suppress(OSError), self._path.open("ab") as file:
            file.write(data)
            if wall_ns or b"\n" in data:
                self._times.add(file.tell(), wall_ns or time.time_ns())

    async def close(self) -> None:
        if self._thread is None:
            return
        with contextlib.suppress(Exception):
            self._stream.close()
        await asyncio.to_thread(self._thread.join, _CLOSE_S)
