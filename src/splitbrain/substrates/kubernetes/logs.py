"""Copies the output of all containers that a node has during a test into one log.

The output is copied as it appears, because Kubernetes deletes it together with the pod.
"""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict, deque
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import Final

from splitbrain.checkers.runs.log_failures import without_colors
from splitbrain.substrates.kubernetes.context import Context
from splitbrain.substrates.kubernetes.kubectl import ApiError, path
from splitbrain.substrates.kubernetes.pods import Container, Pod
from splitbrain.substrates.real.log_watch import FailureScan, LoggedFailure

_EARLIER_LINES: Final = 100
"""How much is copied of what a container wrote before the test."""
_TAIL_LINES: Final = 1000
_LINE_MAX: Final = 2000
_RETRY_S: Final = 2.0
_TIMESTAMP: Final = re.compile(r"(\d{4}-\d\d-\d\dT[\d:]{8})\.(\d+)(Z|[+-]\d\d:\d\d) ")


class NodeLog:
    """The log of one node.

    Attributes:
        failure_ns: when each container last logged a panic or a failed assertion, by its name.
        expected_ns: when each last logged a line that matches the option ``expected-exit``.
    """

    def __init__(self, node: str, context: Context) -> None:
        self._tail: deque[tuple[str, str]] = deque(maxlen=_TAIL_LINES)
        self.failure_ns: dict[str, int] = {}
        self.expected_ns: dict[str, int] = {}
        self._context = context
        self._file = open(context.files.log(node), "a", encoding="utf-8", buffering=1)  # noqa: SIM115
        self._node = node
        self._scans = defaultdict[tuple[str, bool], FailureScan](
            partial(FailureScan, context.run.log_failures)
        )
        """The keys are a container's name, and whether its pod was shutting down."""
        self._pod: Pod | None = None
        self._copies: list[_ContainerCopy] = []

    def close(self) -> None:
        self._file.close()

    def tail(self, count: int, *, until: str = "") -> tuple[str, ...]:
        """Return the containers' latest lines. All lines from the second ``until`` are included."""
        lines = [line for timestamp, line in self._tail if not until or timestamp < until]
        return tuple(lines[-count:])

    def note(self, text: str) -> None:
        """Add a line that does not come from a container."""
        self._file.write(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%f}Z -- {text}\n")

    async def begin(self, pod: Pod) -> None:
        """Copy the end of the output from before the test, and start following the pod."""
        self._use(pod)
        for copy in self._copies:
            await copy.copy_earlier()
            self._context.tasks.start(copy.follow())
        self._scans.clear()
        self.expected_ns.clear()

    def take_failures(self, *, is_last: bool) -> list[LoggedFailure]:
        """Return the new failures. Those during a shutdown may be harmless, and become events."""
        failures = []
        for (container, is_shutdown), scan in self._scans.items():
            for message, lines in scan.take(is_last=is_last):
                if is_shutdown:
                    text = f"{self._node} logged a failure while its pod was being deleted"
                    self._context.record(self._node, "unclear-exit", text, log=list(lines))
                else:
                    self.failure_ns[container] = self._context.time_ns()
                    failures.append((message, lines))
        return failures

    def update(self, pod: Pod | None) -> None:
        if pod is not None and (self._pod is None or self._pod.uid != pod.uid):
            self._use(pod)
            for copy in self._copies:
                self._context.tasks.start(copy.follow())
        self._pod = pod
        for copy in self._copies:
            copy.update(pod)

    def _use(self, pod: Pod) -> None:
        self._pod = pod
        self._copies = [
            _ContainerCopy(self._context, pod.name, container, partial(self._write, pod.uid))
            for container in (*pod.init_containers, *pod.containers)
        ]

    def _write(self, uid: str, container: str, timestamp: str, text: str) -> None:
        prefix = f"[{container}] " if len(self._copies) > 1 else ""
        self._file.write(f"{timestamp} {prefix}{text}\n")
        line = without_colors(text[:_LINE_MAX])
        self._tail.append((timestamp, prefix + line))
        expected = self._context.options.expected_exit
        if expected and re.search(expected, line):
            self.expected_ns[container] = self._context.time_ns()
        if self._context.options.container in ("", container):
            is_shutdown = self._pod is None or self._pod.uid != uid or self._pod.is_terminating
            self._scans[container, is_shutdown].add(line)


class _ContainerCopy:
    """Copies the output of all instances of one container in one pod."""

    def __init__(
        self,
        context: Context,
        pod: str,
        container: Container,
        write: Callable[[str, str, str], None],
    ) -> None:
        self._context = context
        self._pod = pod
        self._container = container
        self._write = write
        self._is_gone = False
        self._latest = self._copied_until = ""
        self._copied_id = ""
        self._restarts = 0

    def update(self, pod: Pod | None) -> None:
        if pod is None:
            self._is_gone = True
            return
        for container in (*pod.init_containers, *pod.containers):
            if container.name == self._container.name:
                self._container = container

    async def copy_earlier(self) -> None:
        self._restarts = self._container.restarts
        if self._restarts:
            await self._copy(previous="true", tailLines=_EARLIER_LINES)
        await self._copy(tailLines=_EARLIER_LINES)

    async def follow(self) -> None:
        tasks = self._context.tasks
        while True:
            await tasks.until(lambda: self._has_changed() or self._container.is_running)
            if self._is_gone:
                return
            self._copied_id = self._container.id
            if self._container.restarts > self._restarts:
                # The previous instance may have ended before it was seen.
                self._restarts = self._container.restarts
                await self._copy(previous="true")
            await self._context.kubectl.stream(self._url(follow="true"), self._on_line)
            await tasks.until(self._has_changed, _RETRY_S)

    def _has_changed(self) -> bool:
        return self._is_gone or self._container.id != self._copied_id

    async def _copy(self, **query: object) -> None:
        with contextlib.suppress(ApiError):  # the kubelet may have removed the container
            output = await self._context.kubectl.call("get", "--raw", self._url(**query))
            for line in output.split(b"\n"):
                self._on_line(line)

    def _url(self, **query: object) -> str:
        """Begin a request. It may repeat lines, because ``sinceTime`` has only whole seconds."""
        self._copied_until = self._latest
        if self._latest:
            query["sinceTime"] = self._latest
        query |= {"container": self._container.name, "timestamps": "true"}
        return path(self._context.options.namespace, "pods", self._pod, "log", **query)

    def _on_line(self, data: bytes) -> None:
        line = data.decode(errors="replace").rstrip("\r\n")
        match = _TIMESTAMP.match(line)
        if match is None:  # a message from the kubelet
            return
        second = datetime.fromisoformat(match[1] + match[3]).astimezone(UTC)
        timestamp = f"{second:%Y-%m-%dT%H:%M:%S}.{match[2]:0<9}Z"
        if timestamp > self._copied_until:
            self._latest = max(self._latest, timestamp)
            self._write(self._container.name, timestamp, line[match.end() :])
