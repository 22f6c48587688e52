"""A container that is created again, from the same configuration, whenever its state is reset."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from splitbrain.contracts.testbed import NodeState, Observation
from splitbrain.errors import HostError, NodeFailed
from splitbrain.substrates.docker import pausing
from splitbrain.substrates.docker.compose.contents import read_contents
from splitbrain.substrates.docker.engine import Engine
from splitbrain.substrates.docker.node import pid_mismatch
from splitbrain.substrates.tools import procfs

_POLL_S: Final = 0.04
_HEALTH_DEFAULT_S: Final = 30.0
"""Docker's default for the interval and the timeout of a health check."""
_HEALTH_RETRIES: Final = 3
_SHUTDOWN_S: Final = 30
_GRACE_S: Final = 10.0
"""Compose's default for ``stop_grace_period``."""


def health_command(health: Mapping[str, Any], config: Mapping[str, Any]) -> list[str]:
    """Return the command of a health check in a container with this configuration."""
    kind, *argv = health["Test"]
    if kind == "CMD-SHELL":
        return [*(config.get("Shell") or ["/bin/sh", "-c"]), *argv]
    return list(argv)


class Container:
    """A node of a copied project, or one of splitbrain's own containers.

    Args:
        docker_name: the container's name in Docker.
        config: the body of Docker's request to create it.
        log: the file to which its output is appended when it is removed.

    Attributes:
        pid: its first process on this machine, or 0 if that has already exited.
        started_s: the monotonic time at which it was last started.
        before_start: raises an exception if the container must not start.
    """

    def __init__(
        self, engine: Engine, name: str, docker_name: str, config: Mapping[str, Any], log: Path
    ) -> None:
        self.name = name
        self._engine = engine
        self._docker_name = docker_name
        self._log = log
        # Periodic health checks would add calls to the test, and their interval would delay it.
        self._health: Mapping[str, Any] = config.get("Healthcheck") or {}
        self.config = {**config, "Healthcheck": {"Test": ["NONE"]}}
        self._status = "new"
        self._is_stopping = False
        self.exists = False
        self.pid = 0
        self._started = 0
        self._incarnation = 0
        self.started_s = 0.0
        self.before_start: Callable[[], Awaitable[None]] | None = None

    def state(self) -> NodeState:
        if self._status == "running" and not procfs.is_running(self.pid, self._started):
            self._status = "killed" if self._is_stopping else "exited"
        return NodeState(status=self._status, incarnation=self._incarnation)

    async def create(self) -> None:
        self._status = "new"
        self._is_stopping = False
        self.exists = True
        await self._engine.call("create_container_from_config", self.config, self._docker_name)

    async def restart(self) -> None:
        """Start the container, unless it is running."""
        if self.state().status in ("running", "paused"):
            return
        if self._status == "exited":
            await self.exit_code()  # Docker may not have noticed yet
        self._status = "starting"
        self._is_stopping = False
        try:
            if self.before_start:
                await self.before_start()
            await self._call("start")
        except (HostError, FileNotFoundError) as error:
            self._status = "exited"
            raise NodeFailed(self.name, str(error)) from error
        details = await self._call("inspect_container")
        self.pid = details["State"]["Pid"]
        process = procfs.read_process(self.pid)
        if process and process.alive:
            problem = pid_mismatch(details["Id"], self.pid)
            if problem:
                raise HostError(problem)
        self._status = "running"
        self._started = process.start if process else -1
        self._incarnation += 1
        self.started_s = time.monotonic()

    async def kill(self) -> None:
        previous, self._status = self._status, "killed"
        if previous == "new" or (previous == "killed" and not self._is_stopping):
            return
        self._is_stopping = False
        try:
            await self._call("kill")
        except HostError:
            if procfs.is_running(self.pid, self._started):
                raise
        await self.exit_code()

    async def shut_down(self) -> None:
        """Send the container's stop signal, and kill it if it does not exit in its grace period."""
        self._status = "killed"
        await self._call("stop", timeout=self.config.get("StopTimeout") or _SHUTDOWN_S)

    async def begin_stop(self) -> tuple[str, float]:
        """Send the stop signal. Return its name and the grace period, which ``kill`` must end."""
        config = (await self._call("inspect_container"))["Config"]  # it includes the image's
        stop_signal = config.get("StopSignal") or "SIGTERM"
        self._is_stopping = True
        try:
            await self._call("kill", signal=stop_signal)
        except HostError:
            if procfs.is_running(self.pid, self._started):
                raise
        grace_s = config.get("StopTimeout")
        return stop_signal, _GRACE_S if grace_s is None else grace_s

    async def pause(self) -> None:
        if self.state().status == "running":
            self._status = "paused"
            await self._engine.run(pausing.pause, self._docker_name)

    async def resume(self) -> None:
        if self._status == "paused":
            self._status = "running"
            await self._engine.run(pausing.unpause, self._docker_name)

    async def observe(self) -> Observation:
        state = (await self._call("inspect_container"))["State"]
        if state["Paused"]:
            return Observation(process="stopped")
        return Observation(process="running" if state["Running"] else "absent")

    async def exit_code(self) -> int:
        """Wait until the container has exited, and return its exit code."""
        return int((await self._call("wait"))["StatusCode"])

    async def log_tail(self, lines: int = 20) -> Sequence[str]:
        output: bytes = await self._call("logs", tail=lines)
        return output.decode(errors="replace").splitlines()

    async def execute(self, argv: Sequence[str], timeout_s: float) -> bool:
        """Run a command in the container, and return whether it succeeded in time."""
        call = self._engine.call
        deadline_s = time.monotonic() + timeout_s
        with contextlib.suppress(HostError, FileNotFoundError):  # the container has exited
            execution = await self._call("exec_create", list(argv))
            await call("exec_start", execution, detach=True)
            while time.monotonic() < deadline_s:
                await asyncio.sleep(_POLL_S)
                details = await call("exec_inspect", execution)
                if details["ExitCode"] is not None:
                    return bool(details["ExitCode"] == 0)
        return False

    async def output_of(self, argv: Sequence[str]) -> bytes:
        """Run a brief command in the container, and return its standard output."""
        execution = await self._call("exec_create", list(argv), stderr=False)
        return bytes(await self._engine.call("exec_start", execution))

    async def read_files(self, mounts: Sequence[str], bytes_max: int) -> dict[str, bytes]:
        """Return the files in these mounts and in the writable layer, as ``read_contents`` does."""
        if not self.exists:
            return {}
        return await self._engine.run(read_contents, self._docker_name, mounts, bytes_max)

    @property
    def has_health_check(self) -> bool:
        test = self._health.get("Test")
        return bool(test and test[0] != "NONE")

    @property
    def health_limit_s(self) -> float:
        """The longest time after which Docker would declare the container unhealthy, or 0."""
        if not self.has_health_check:
            return 0.0
        try_s = self._health_s("Interval") + self._health_s("Timeout")
        retries: int = self._health.get("Retries") or _HEALTH_RETRIES
        return self._health_s("StartPeriod", 0) + retries * try_s

    def _health_s(self, key: str, default_s: float = _HEALTH_DEFAULT_S) -> float:
        duration_ns = self._health.get(key, 0)
        return float(duration_ns / 1e9 if duration_ns else default_s)

    async def is_healthy(self) -> bool:
        """Run the health check, which must exist."""
        argv = health_command(self._health, self.config)
        return await self.execute(argv, self._health_s("Timeout"))

    async def keep_files(self) -> None:
        """Make the present files the starting point of later containers.

        This outlasts any number of cancellations, because a later image would escape the cleanup.
        """
        committing = asyncio.create_task(self._call("commit"))
        try:
            self.config["Image"] = (await asyncio.shield(committing))["Id"]
        finally:
            while not committing.done():
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.wait([committing])

    async def remove(self) -> None:
        """Kill the container, save its output, and discard its writable layer."""
        if self.exists:
            with contextlib.suppress(FileNotFoundError):
                await self.kill()
                output = await self._call("logs")
                with self._log.open("ab") as file:
                    file.write(output)
                await self._call("remove_container", force=True, v=True)
            self.exists = False

    async def _call(self, method: str, /, *args: Any, **kwargs: Any) -> Any:
        return await self._engine.call(method, self._docker_name, *args, **kwargs)
