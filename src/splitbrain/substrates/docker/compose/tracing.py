"""A container whose changes to files are reported to the proxy.

At each start, a ``launcher`` holds the program until a second container (``sandbox.sidecar``) has
joined its PID namespace and attached to it. Only that sidecar has ``SYS_PTRACE``, which also keeps
the program from accessing it. If it fails, the program starts without being traced.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import json
import os
import posixpath
import shutil
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from splitbrain.errors import HostError, NodeFailed
from splitbrain.substrates.docker.compose import launcher
from splitbrain.substrates.docker.compose.container import Container
from splitbrain.substrates.docker.engine import Engine
from splitbrain.substrates.real.testbed import gather_all
from splitbrain.substrates.sandbox import (
    attach,
    busy_lock,
    file_changes,
    resumption,
    seccomp,
    sidecar,
)
from splitbrain.substrates.sandbox import tracer as tracing

_DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_ATTACH_S: Final = 30.0
_POLL_S: Final = 0.005


class TracedContainer(Container):
    """Behaves like any container until ``trace`` is called.

    Attributes:
        gap: the first reason for which a change may not have been reported.
        is_tracing: if false, the next start has no tracer.
    """

    _directory: Path

    def __init__(
        self, engine: Engine, name: str, docker_name: str, config: Mapping[str, Any], log: Path
    ) -> None:
        super().__init__(engine, name, docker_name, config, log)
        self.gap = ""
        self.late_call = ""
        """A system call whose timeout the tracer has extended."""
        self.is_tracing = True
        self._sidecar: Container | None = None
        self._is_traceable: bool | None = None
        """Whether the first start was traced. If not, later ones do not try again."""

    def trace(self, directory: Path, image: str) -> str:
        """Trace all later containers. Return the socket at which the proxy must listen, or "".

        Args:
            directory: a new directory, inside one that only this user can enter.
            image: splitbrain's own image.
        """
        self._directory = directory
        config, host = self.config, self.config["HostConfig"]
        entrypoint = config.get("Entrypoint") or []
        command = [*([] if entrypoint == [""] else entrypoint), *(config.get("Cmd") or ())]
        variables = dict(entry.partition("=")[::2] for entry in config.get("Env") or ())
        self.gap = _reason_to_abstain(command[0], variables, host, directory.parent)
        if self.gap:
            return ""
        search_path = variables.get("PATH", _DEFAULT_PATH)
        self._write_files(command[0], search_path)
        self._sidecar = Container(
            self._engine,
            f"_tracer.{self.name}",
            f"{self._docker_name}._tracer",
            self._sidecar_config(image, search_path),
            self._log.with_name("_tracers.log"),
        )
        config["Entrypoint"], config["Cmd"] = [launcher.PATH], command
        host["Binds"] = [f"{self._shared}:{launcher.DIRECTORY}:ro,z"]
        return str(directory / sidecar.PROXY_SOCKET)

    @property
    def _shared(self) -> Path:
        """The only directory that the program can see."""
        return self._directory / "shared"

    def _write_files(self, program: str, search_path: str) -> None:
        self._shared.mkdir(parents=True)
        executable = self._shared / launcher.EXECUTABLE
        seccomp_filter = seccomp.tracing_filter(file_changes.FileChanges.calls)
        executable.write_bytes(launcher.generate(program, search_path, seccomp_filter))
        for path in (self._shared, executable):
            path.chmod(0o755)
        for module in (busy_lock, file_changes, resumption, seccomp, sidecar, tracing):
            shutil.copy(str(module.__file__), self._directory)
        (self._directory / sidecar.RECORDS).touch()

    def _sidecar_config(self, image: str, search_path: str) -> dict[str, Any]:
        host = self.config["HostConfig"]
        mounts = dict.fromkeys(host.get("Tmpfs") or (), False)
        mounts |= {mount["Target"]: mount["Type"] != "tmpfs" for mount in host["Mounts"]}
        arguments = {"launcher": launcher.PATH, "search_path": search_path, "mounts": mounts}
        return {
            "Image": image,
            "Cmd": ["python3", "-BES", "sidecar.py", json.dumps(arguments)],
            "WorkingDir": "/tracer",
            "Labels": self.config["Labels"],
            "HostConfig": {
                "PidMode": f"container:{self._docker_name}",
                "NetworkMode": host["NetworkMode"],  # a new namespace would take longer
                "CapDrop": ["ALL"],
                "CapAdd": ["DAC_OVERRIDE", "SYS_CHROOT", "SYS_PTRACE"],
                "Binds": [f"{self._directory}:/tracer:z"],
                "LogConfig": {"Type": "json-file"},
            },
        }

    @property
    def pids(self) -> list[int]:
        """The first process and its tracer, for which the program may be waiting."""
        containers = filter(None, (self, self._sidecar))
        return [each.pid for each in containers if each.state().status == "running"]

    @property
    def has_tracer(self) -> bool:
        """Whether the program can start under a tracer."""
        return self._sidecar is not None and self._is_traceable is not False

    async def restart(self) -> None:
        tracer = self._sidecar
        if tracer is None or self.state().status in ("running", "paused"):
            await super().restart()
            return
        marker = self._shared / launcher.MARKER
        marker.unlink(missing_ok=True)
        if not (self.is_tracing and self.has_tracer):
            await super().restart()
            return
        with (self._shared / launcher.EXECUTABLE).open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            try:
                await gather_all([super().restart(), self._prepare(tracer)])
                if await self._attach(tracer):
                    marker.touch()
            finally:
                fcntl.flock(lock, fcntl.LOCK_UN)
        self._is_traceable = self._is_traceable or marker.exists()

    async def _prepare(self, tracer: Container) -> None:
        try:
            if not tracer.exists:
                await tracer.create()
        except (HostError, FileNotFoundError) as error:
            self._note_failure(str(error))

    async def _attach(self, tracer: Container) -> bool:
        earlier = len(self._read_records())
        deadline_s = time.monotonic() + _ATTACH_S
        try:
            await tracer.restart()
            while time.monotonic() < deadline_s:
                has_exited = tracer.state().status != "running"
                if kinds := self._read_records()[earlier:]:
                    return kinds[0] == "attached"
                if has_exited:
                    self._note_failure("".join(await tracer.log_tail(1)) or "it exited")
                    return False
                await asyncio.sleep(_POLL_S)
            self._note_failure(f"it was not ready within {_ATTACH_S:g} s")
            await tracer.kill()
        except (NodeFailed, HostError, FileNotFoundError) as error:
            self._note_failure(str(error))
        return False

    def _note_failure(self, problem: str) -> None:
        self.gap = self.gap or f"its tracer failed: {problem}"

    def _read_records(self) -> list[str]:
        """Return the kinds of the sidecar's records, and note any gap among them."""
        *lines, _ = (self._directory / sidecar.RECORDS).read_bytes().split(b"\n")
        records = [json.loads(line) for line in lines]
        for record in records:
            if record["kind"] == "late":
                self.late_call = record["reason"]
            else:
                self.gap = self.gap or record["reason"]
        return [record["kind"] for record in records]

    async def remove(self) -> None:
        if self._sidecar is None or not self._sidecar.exists:
            await super().remove()
            return
        if self.pids == [self.pid] and (self._shared / launcher.MARKER).exists():
            self._note_failure("it was killed, after which the program's writes failed")
        with contextlib.suppress(FileNotFoundError):
            await self.kill()  # without its tracer, the program's writes would fail
        self._read_records()
        (self._directory / sidecar.RECORDS).write_bytes(b"")
        await gather_all([super().remove(), self._sidecar.remove()])


def _reason_to_abstain(
    program: str, variables: Mapping[str, str], host: Mapping[str, Any], directory: Path
) -> str:
    if "0" in (os.environ.get(attach.SWITCH), variables.get(attach.SWITCH)):
        return f"{attach.SWITCH} is 0"
    if os.uname().machine != "x86_64":
        return "containers can be traced only on x86-64"
    if posixpath.basename(program) in attach.TRACERS:
        return f"{program} traces its own processes"
    if any(name.upper().endswith("SYS_PTRACE") for name in host.get("CapAdd") or ()):
        return "it could control its tracer; remove SYS_PTRACE from its cap_add"
    if os.statvfs(directory).f_flag & os.ST_NOEXEC:
        return f"{directory.parent} is mounted noexec; set SPLITBRAIN_PRIVATE_DIRECTORY"
    return ""
