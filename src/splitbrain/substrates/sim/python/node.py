"""A simulated node that runs a Python program."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from splitbrain.contracts.testbed import NodeCrash, Observation, Program
from splitbrain.env import Env
from splitbrain.errors import Unsupported
from splitbrain.guest.channel import ROOT
from splitbrain.substrates.lossy_disk.calls import Call
from splitbrain.substrates.sim.python.command import CONFIG_DIR, DATA_DIR, python_entry
from splitbrain.substrates.sim.python.disk import ProgramDisk
from splitbrain.substrates.sim.python.instrument import Coverage
from splitbrain.substrates.sim.python.machine import Context, Machine, short_path
from splitbrain.substrates.sim.python.process import Image
from splitbrain.substrates.sim.python.tcp import Host
from splitbrain.substrates.sim.testbed import NodeWithClock

HOLD_NS: Final = 1000
"""How long a node is held at a trigger point, so that a fault can strike there."""

Observer = Callable[[str, Call | str, str], bool]
"""Takes a node, a disk call or log line, and the side of the call. Returns whether to hold there."""


class Setting(NamedTuple):
    """What the nodes of one run share.

    Attributes:
        covered: the installed packages whose coverage is measured.
        may_lose_power: whether the run may cut the power.
    """

    context: Context
    image: Image
    coverage: Coverage
    covered: tuple[str, ...]
    may_lose_power: bool
    observers: list[Observer]


class PythonNode(NodeWithClock):
    """A node whose incarnations are simulated processes. ``attach`` completes it.

    Attributes:
        files: the node's data directory and its disk.
    """

    data_dir, config_dir, python = DATA_DIR, CONFIG_DIR, sys.executable
    files: ProgramDisk
    host: Host
    directory: Path
    setting: Setting

    def attach(self, setting: Setting, host: Host, directory: Path, files: ProgramDisk) -> None:
        self.setting, self.host, self.directory, self.files = setting, host, directory, files

    async def start(self, program: Program) -> None:
        """Start a Python program.

        Raises:
            Unsupported: the command does not run a Python program.
        """
        for name, content in program.files.items():
            await self.put(f"{self.config_dir}/{name}", content)
        entry = "splitbrain.guest.program", "run", *python_entry(program)
        build = partial(_Incarnation, self, entry, program.environment)
        await super().start(msgspec.structs.replace(program, build=build))

    def _start_incarnation(self, program: Program) -> BaseException | None:
        error = super()._start_incarnation(program)
        if error is not None:
            raise error  # only launching can fail here, which is not the program's fault
        return None

    def _die(self, status: str, end_disk: Callable[[], None]) -> None:
        if isinstance(self._shell, _Incarnation):
            self._shell.kill()
        self.host.on_process_exit()
        self.files.on_process_exit()
        super()._die(status, end_disk)

    def on_exit(self, reason: str) -> None:
        """Record that the program has ended by itself."""
        self._die("exited", self.disk.kill)
        self.logbook.crashes.append(
            NodeCrash(
                node=self.name,
                time_ns=self.logbook.time_ns(),
                incarnation=self._incarnation,
                reason=short_path(reason),
                log=self.logbook.tail(self.name, 40),
                disk_error=self.files.counts()["error"],
            )
        )

    async def power(self) -> None:
        if self._incarnation:
            self.host.lose_power()
            await self.kill()
            self.files.lose_power()

    def set_disk_error(self, code: int | None) -> None:
        self.files.error = code
        if isinstance(self._shell, _Incarnation):
            self._shell.post("disk_full", code == errno.ENOSPC)

    async def control(
        self, verb: str, arguments: Mapping[str, Any], *, timeout_s: float = 1.0
    ) -> Mapping[str, Any]:
        if verb != "disk-seen":
            raise Unsupported(f"node {self.name}: the program has no control socket")
        return self.files.counts()

    async def observe(self) -> Observation:
        return msgspec.structs.replace(await super().observe(), lost=self.files.lost)

    def _real_path(self, path: str) -> Path:
        real = Path(os.path.normpath(self.directory / path.removeprefix(f"{ROOT}/")))
        if not real.is_relative_to(self.directory):
            raise Unsupported(f"node {self.name}: {path} is outside the node's directories")
        return real

    async def put(self, path: str, content: bytes) -> None:
        real = self._real_path(path)
        real.parent.mkdir(parents=True, exist_ok=True)
        real.write_bytes(content)

    async def get(self, path: str) -> bytes:
        return self._real_path(path).read_bytes()


class _Incarnation(Machine):
    """One process of a node. To the simulator, it is a ``Shell``."""

    def __init__(
        self, node: PythonNode, entry: tuple[Any, ...], environment: Mapping[str, str], env: Env
    ) -> None:
        setting = node.setting
        super().__init__(f"node {node.name}", setting.context, env.clock, node.host)
        self._node = node
        self._observers = setting.observers
        self._settings = {
            "entry": entry,
            "seed": env.random.draw("process"),
            "environment": dict(environment),
            "covered": setting.covered,
            "forbids_syncs": setting.may_lose_power,
            "is_disk_full": node.files.error == errno.ENOSPC,
        }
        self.handlers |= {
            "compile": setting.coverage.compile,
            "disk": node.files.apply,
            "disk-call": self._on_disk_call,
            "sync": self._on_sync,
            "log": self._on_log,
            "exit": self._on_exit,
        }

    def start(self) -> None:
        self.launch(self._node.setting.image, self._node.directory, self._settings)

    def on_message(self, sender: str, message: Any) -> None:
        raise AssertionError("a program receives only packets")

    def status(self) -> Mapping[str, Any]:
        return {}

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        raise ValueError("the program has no control socket")

    def is_observed(self) -> bool:
        return bool(self._observers)

    def _run(self, _: None) -> None:
        if self._node.paused and self._process is not None:
            self._node.held_events.append((self._run, None))
        else:
            super()._run(None)

    def _offer(self, what: Call | str, side: str) -> None:
        holds = [observe(self._node.name, what, side) for observe in tuple(self._observers)]
        if any(holds):
            self.hold(HOLD_NS)

    def _on_disk_call(self, side: str, kind: str, target: int | str, source: str) -> None:
        self._offer(Call(kind, self._node.files.path_of(target), source[1:]), side)

    def _on_log(self, data: bytes) -> None:
        line = short_path(data.decode(errors="replace"))
        self._node.logbook.log(self._node.name, line)
        if self._observers:
            self._offer(line, "")

    def _on_sync(
        self, number: int, handle: int, is_data_only: bool, span: tuple[int, int] | None
    ) -> int | None:
        """Start a sync. For number 0, the whole process waits instead of one thread."""
        files = self._node.files
        duration_ns = files.sync_duration_ns()
        if not number:
            self.hold(duration_ns)
            return files.finish_sync(handle, is_data_only, span, duration_ns)

        def finish(_: None) -> None:
            if self._process is not None:
                code = files.finish_sync(handle, is_data_only, span, duration_ns)
                self.post("synced", number, code)

        self._loop.post_ns(self._loop.now_ns + duration_ns, finish, None)
        return None

    def _on_exit(self, status: int, reason: str) -> None:
        self._node.on_exit(reason or f"exit code {status}")

    def on_fatal_error(self, output: str) -> None:
        for line in output.splitlines():
            self._on_log(line.encode())
        self._node.on_exit(output.partition("\n")[0])
