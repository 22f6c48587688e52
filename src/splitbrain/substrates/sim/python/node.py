"""A simulated node that runs a Python program."""

from __future__ import annotations

import asyncio
import errno
import os
import signal
import sys
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, Final, NamedTuple, final

import msgspec

from splitbrain.checkers.runs.log_failures import DistinctFailures, LogFailures, without_colors
from splitbrain.contracts.substrate_capabilities import (
    ErasesData,
    ExpectsExits,
    ListsData,
    ReportsPanics,
)
from splitbrain.contracts.testbed import NodeCrash, Observation, Program
from splitbrain.env import Env
from splitbrain.errors import Unsupported
from splitbrain.guest.channel import ROOT
from splitbrain.substrates.lossy_disk.calls import Call
from splitbrain.substrates.sim.python.command import CONFIG_DIR, DATA_DIR, python_entry
from splitbrain.substrates.sim.python.debugging import Breakpoint, DebuggerQuit, breakpoint_on
from splitbrain.substrates.sim.python.disk import ProgramDisk
from splitbrain.substrates.sim.python.instrument import Coverage
from splitbrain.substrates.sim.python.machine import Context, Machine
from splitbrain.substrates.sim.python.observers import Observers
from splitbrain.substrates.sim.python.preloads import Imports
from splitbrain.substrates.sim.python.process import Image
from splitbrain.substrates.sim.python.sources import Sources, portable
from splitbrain.substrates.sim.python.tcp import Host
from splitbrain.substrates.sim.testbed import NodeWithClock

HOLD_NS: Final = 1000
"""How long a node is held at a trigger point, so that a fault can strike there."""

_STOP_S: Final = 5.0
"""How long a program may take to exit after SIGTERM, as on real nodes."""
_STOP_POLL_S: Final = 0.01


class NodeEnvironment(NamedTuple):
    """What the nodes of one run share.

    Attributes:
        covered: the installed packages whose coverage is measured.
        stalls: the option ``sim-stalls``.
        may_lose_power: whether the run may cut the power.
    """

    context: Context
    image: Image
    coverage: Coverage
    covered: tuple[str, ...]
    stalls: tuple[str, ...]
    may_lose_power: bool
    observers: Observers
    log_failures: LogFailures
    imports: Imports


@final
class PythonNode(NodeWithClock, ReportsPanics, ExpectsExits, ListsData, ErasesData):
    """A node whose incarnations are simulated processes. ``attach`` completes it.

    Attributes:
        files: the node's data directory and its disk.
        may_exit: returns whether an exit of the program is expected now, and so is not a crash.
    """

    data_dir, config_dir, python = DATA_DIR, CONFIG_DIR, sys.executable
    files: ProgramDisk
    host: Host
    directory: Path
    setting: NodeEnvironment

    def attach(
        self, setting: NodeEnvironment, host: Host, directory: Path, files: ProgramDisk
    ) -> None:
        self.setting, self.host, self.directory, self.files = setting, host, directory, files
        self.may_exit: Callable[[], bool] = lambda: False
        self.sources = Sources()
        self._stopping_epoch = 0
        self._panics: list[NodeCrash] = []
        self.breakpoint = breakpoint_on(self.name)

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
        self.files.on_process_start()
        self.sources.files = program.files
        self._logged = DistinctFailures()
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
        was_stopped = self._stopping_epoch == self.epoch
        self._die("killed" if was_stopped else "exited", self.disk.kill)
        if was_stopped or self.may_exit():
            return
        crash = self._failure(self.shorten(reason))
        self.logbook.crashes.append(crash)
        # The exception that ended the program is also in its log, but is reported only once.
        if self._panics and crash.reason.startswith(self._panics[-1].reason):
            self._panics.pop()

    def _failure(self, reason: str) -> NodeCrash:
        return NodeCrash(
            node=self.name,
            time_ns=self.logbook.time_ns(),
            incarnation=self._incarnation,
            reason=reason,
            log=self.logbook.tail(self.name, 40),
            disk_error=self.files.counts()["error"],
        )

    def shorten(self, text: str) -> str:
        """Return the program's text in the form that a history can hold."""
        return portable(text)

    def on_log_line(self, line: str, stored: str) -> None:
        """Log a line of the program's output, and collect the failure that it reports, if any."""
        self.logbook.log(self.name, line, stored)
        failures = self.setting.log_failures
        if not failures.may_be_in(line):
            return
        message = failures.message(without_colors(line))
        is_expected = self._stopping_epoch == self.epoch or self.may_exit()
        if message and not is_expected and self._logged.add(message):
            self._panics.append(self._failure(message))

    def panics(self, *, is_last: bool = False) -> list[NodeCrash]:
        """Return the failures that the program has logged since the previous call."""
        panics, self._panics = self._panics, []
        return panics

    async def stop(self) -> None:
        """Send SIGTERM, and kill the program if it does not exit in time."""
        if not isinstance(self._shell, _Incarnation):
            return
        epoch = self._stopping_epoch = self.epoch
        self._shell.post("signal", int(signal.SIGTERM))
        await self.resume()
        for _ in range(round(_STOP_S / _STOP_POLL_S)):
            await asyncio.sleep(_STOP_POLL_S)
            if self.epoch != epoch:
                return
        await self.kill()

    async def power(self) -> None:
        if self._incarnation:
            self.host.lose_power()
            await self.kill()
            self.files.lose_power()

    def set_disk_error(self, code: int | None) -> None:
        self.files.fail(code)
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
        self.files.on_put(real)

    async def get(self, path: str) -> bytes:
        return self._real_path(path).read_bytes()

    def data_files(self) -> list[str]:
        """Return the regular files in the data directory that are not empty, relative to it."""
        top = self.files.path
        paths = (Path(parent, name) for parent, _, names in os.walk(top) for name in names)
        return sorted(
            str(path.relative_to(top))
            for path in paths
            if not path.is_symlink() and path.stat().st_size
        )

    def erase_data(self) -> None:
        """Empty the data directory for good. The program must have ended."""
        self.files.erase()


@lru_cache(maxsize=256)
def _call(kind: str, path: str, source: str) -> Call:
    """Describe a disk call. Bytes that are not UTF-8 become ``?``, so that a history can hold them."""
    return Call(kind, *(name.encode(errors="replace").decode() for name in (path, source[1:])))


class _Incarnation(Machine):
    """One process of a node. To the simulator, it is a ``Shell``."""

    def __init__(
        self, node: PythonNode, entry: tuple[Any, ...], environment: Mapping[str, str], env: Env
    ) -> None:
        setting = node.setting
        super().__init__(f"node {node.name}", setting.context, env.clock, node.host)
        self._node = node
        self._is_debugged = False
        self._observers = setting.observers
        self._settings = {
            "entry": entry,
            "seed": env.random.draw("process"),
            "environment": dict(environment),
            "covered": setting.covered,
            "stalls": setting.stalls,
            "forbids_syncs": setting.may_lose_power,
            "is_disk_full": node.files.error == errno.ENOSPC,
        }
        self.handlers |= {
            "compile": setting.coverage.compile,
            "disk": node.files.apply,
            "outside": node.files.outside.apply,
            "disk-call": self._on_disk_call,
            "sync": self._on_sync,
            "stall": partial(node.logbook.event, node.name, "stall"),
            "log": self._on_log,
            "import": setting.imports.on_import,
            "putenv": self._on_variable,
            "exit": self._on_exit,
            "debugger": self._on_debugger,
        }

    def start(self) -> None:
        self.launch(self._node.setting.image, self._node.directory, self._settings)

    def on_message(self, sender: str, message: Any) -> None:
        raise AssertionError("a program receives only packets")

    def status(self) -> Mapping[str, Any]:
        return {}

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        raise ValueError("the program has no control socket")

    def shorten(self, text: str) -> str:
        return self._node.shorten(text)

    def observer_generation(self) -> int:
        return self._observers.generation

    def _run(self, _: None) -> None:
        if self._node.paused and self._process is not None:
            self._node.held_events.append((self._run, None))
        else:
            if self._node.breakpoint is not None:
                self._check_breakpoint(self._node.breakpoint)
            super()._run(None)

    def _check_breakpoint(self, point: Breakpoint) -> None:
        """Add the request to a step that happens anyway, so that the run does not change."""
        if self._process is None or self._is_debugged:
            return
        if point.is_due(self._node.logbook.time_ns()):
            self._is_debugged = True
            self._events.append(("debug", self._node.sources.originals()))

    def _on_debugger(self, action: str, output: str) -> str:
        assert self._node.breakpoint is not None, "only a breakpoint starts the debugger"
        assert self._process is not None, "the process has just sent this effect"
        self._process.watchdog_s = None
        line = self._node.breakpoint.exchange(self._node.logbook.time_ns(), action, output)
        if action == "quit":
            self._stop_run(DebuggerQuit("the replay was stopped in the debugger"))
        return line

    def _offer(self, what: Call | str, side: str, can_hold: bool) -> bool:
        """Pass a disk call or log line to the observers. Return whether they exempt it."""
        is_held, is_exempt = self._observers.offer(self._node.name, what, side, can_hold)
        if is_held:
            self.hold(HOLD_NS)
            self._node.visits.struck_ns = self._loop.now_ns  # clock faults now take no time
        return is_exempt

    def _on_disk_call(
        self, side: str, kind: str, target: int | str, source: str, can_hold: bool
    ) -> bool:
        path = self._node.files.path_of(target)
        if not path:  # no crash can expose a removed file
            return True
        return self._offer(_call(kind, path, source), side, can_hold)

    def _on_log(self, data: bytes, can_hold: bool = False) -> bool:
        text = data.decode(errors="replace")
        line = self.shorten(text)
        self._node.on_log_line(line, self._node.sources.with_originals(text))
        return self._offer(line, "", can_hold)

    def _on_sync(
        self, number: int, handle: int, is_data_only: bool, span: tuple[int, int] | None
    ) -> int | None:
        """Start a sync. For number 0, the whole process waits instead of one thread."""
        files = self._node.files
        if number:
            files.start_sync(handle, is_data_only, span, partial(self.post, "synced", number))
            return None
        code, duration_ns = files.sync_now(handle, is_data_only, span)
        self.hold(duration_ns)
        return code

    def _on_variable(self, name: str, reader: str) -> None:
        if error := self._node.setting.imports.on_variable(self._node.name, name, reader):
            self._context.abort(error)

    def _on_exit(self, status: int, reason: str) -> None:
        self._node.on_exit(reason or f"exit code {status}")

    def on_fatal_error(self, output: str) -> None:
        for line in output.splitlines():
            self._on_log(line.encode())
        self._node.on_exit(output.partition("\n")[0])
