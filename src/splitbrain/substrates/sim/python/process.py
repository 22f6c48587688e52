"""Starts simulated processes, and exchanges steps with them. See ``splitbrain.guest.channel``."""

from __future__ import annotations

import atexit
import contextlib
import marshal
import os
import re
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Sequence
from functools import lru_cache
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final, NamedTuple

from splitbrain.errors import CannotError, HostError
from splitbrain.guest.channel import INSTALLED, MARSHAL_VERSION
from splitbrain.substrates.sim.python.affinity import Affinity, confine
from splitbrain.substrates.tools.syscalls import memfd_create, pidfd_open, pidfd_send_signal

_ZYGOTES_MAX: Final = 6
_STARTUP_TIMEOUT_S: Final = 120.0
_EXIT_TIMEOUT_MS: Final = 10_000
_POLL_S: Final = 0.1
_FRAME: Final = re.compile(r'^ +File "(.+)", line (\d+),? in (.+)$', re.MULTILINE)

Frame = tuple[str, int, str]
"""A file, a line and a function."""


class Image(NamedTuple):
    """What a zygote contains. Processes with equal images share a zygote.

    Attributes:
        paths: directories to put at the start of ``sys.path``.
        preloads: tuples of a module to import, optionally with a function to call and its arguments.
        simulates_sqlite: the option ``sim-sqlite``.
    """

    hash_seed: int = 0
    paths: tuple[str, ...] = ()
    preloads: tuple[tuple[Any, ...], ...] = ()
    simulates_sqlite: bool = True


class Preloaded(NamedTuple):
    """The result of one import in a zygote. See ``guest.imports``.

    Attributes:
        fingerprints: those of all modules that the import loaded, by name.
        variables: the environment variables that it read.
        is_shareable: whether it had no output, and used no clock, randomness, thread, socket or
            process ID.
    """

    fingerprints: dict[str, int]
    variables: list[str]
    is_shareable: bool


class Died(Exception):
    """The process ended or was stopped in the middle of a step.

    Attributes:
        output: what the process wrote as it died, which is usually a traceback.
        is_stuck: whether the watchdog stopped it.
        preloaded: for a zygote, the imports that it had completed.
    """

    def __init__(
        self, output: str, *, is_stuck: bool = False, preloaded: Sequence[Preloaded] = ()
    ) -> None:
        super().__init__(output)
        self.output = output
        self.is_stuck = is_stuck
        self.preloaded = preloaded

    @property
    def is_escape(self) -> bool:
        """Whether the seccomp filter stopped the process."""
        return self.output.startswith("Stack") and not self.is_stuck

    @property
    def stack(self) -> list[Frame]:
        """The traceback that ``faulthandler`` wrote, innermost frame first."""
        return [(path, int(line), name) for path, line, name in _FRAME.findall(self.output)]


class _Zygote:
    def __init__(self, image: Image) -> None:
        self.preloaded: list[Preloaded] = []
        self._requests, requests = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._descriptors, descriptors = socket.socketpair(type=socket.SOCK_SEQPACKET)
        paths = [_import_root("splitbrain"), _import_root("greenlet")]
        code = (
            f"import sys; sys.path += {paths!r}; from splitbrain.guest.zygote import main; "
            f"main({len(paths)})"
        )
        with requests, descriptors, tempfile.TemporaryFile() as errors:
            self._process = subprocess.Popen(
                (sys.executable, "-S", "-P", "-B", "-c", code),
                stdin=requests.fileno(),
                stdout=descriptors.fileno(),
                stderr=errors,
                cwd="/",
                env={
                    "PYTHONHASHSEED": str(image.hash_seed),
                    "TZ": "UTC",
                    "LANG": "C.UTF-8",
                    "PATH": os.defpath,
                    "OPENBLAS_NUM_THREADS": "1",  # otherwise importing numpy starts threads
                    **{name: os.environ[name] for name in _INHERITED if name in os.environ},
                },
                start_new_session=True,  # Ctrl-C is for splitbrain
            )
            requests.close()
            self._requests.settimeout(_STARTUP_TIMEOUT_S)
            is_installed = False
            with contextlib.suppress(OSError):
                self._requests.send(marshal.dumps(image[1:], MARSHAL_VERSION))
                is_installed = self._requests.recv(1) == INSTALLED
                while message := self._requests.recv(1 << 20):
                    if message == b".":
                        return
                    self.preloaded.append(Preloaded(*marshal.loads(message)))  # noqa: S302
            self.close()
            errors.seek(0)
            output = errors.read().decode(errors="replace")
            if not is_installed:  # this Python is the cause, so pytest must not skip the test
                raise CannotError(
                    f"the simulator cannot start with {sys.executable}. Use another Python, or "
                    f"--on local.\n{output.strip()}"
                )
            raise Died(output, preloaded=self.preloaded)

    @property
    def is_alive(self) -> bool:
        return self._process.poll() is None

    def fork(self, fds: Sequence[int]) -> None:
        confine(self._process.pid, os.sched_getaffinity(0))
        socket.send_fds(self._descriptors, [b"."], fds)
        self._requests.send(b".")

    def close(self) -> None:
        """Stop the zygote. The kernel then kills its children."""
        self._requests.close()
        self._descriptors.close()
        self._process.kill()
        self._process.wait()


_INHERITED: Final = ("HOME", "LD_LIBRARY_PATH", "PYTHONHOME", "PYTHONUSERBASE")


def _import_root(package: str) -> str:
    spec = find_spec(package)
    assert spec is not None, f"{package} is a dependency"
    return str(Path(str(spec.origin)).parent.parent)


class _Zygotes:
    """The zygotes of this process, least recently used first, and their children's CPU time."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.by_image: dict[Image, _Zygote] = {}
        self.children: dict[Process, Image] = {}
        self.cpu_ns = 0

    def get(self, image: Image) -> _Zygote:
        """Return the image's zygote, which is started if necessary. The caller holds the lock."""
        zygote = self.by_image.pop(image, None)
        if zygote is not None and not zygote.is_alive:
            zygote.close()
            zygote = None
        self.by_image[image] = zygote = zygote or _Zygote(image)
        return zygote

    def fork(self, image: Image, child: Process, fds: Sequence[int]) -> None:
        with self.lock:
            zygote = self.get(image)
            self.children[child] = image
            idle = [
                candidate
                for candidate in self.by_image
                if candidate not in self.children.values()
            ]
            for unused in idle[:-_ZYGOTES_MAX]:
                self.by_image.pop(unused).close()
            zygote.fork(fds)

    def close(self) -> None:
        while self.by_image:
            self.by_image.popitem()[1].close()


_zygotes: Final = _Zygotes()
_inherited: Final[list[object]] = []
atexit.register(_zygotes.close)


def _forget_parents_zygotes() -> None:
    _inherited.append(_zygotes.by_image)  # their finalizers would warn
    _Zygotes.__init__(_zygotes)


os.register_at_fork(after_in_child=_forget_parents_zygotes)


@lru_cache(maxsize=16)
def try_preloads(image: Image) -> Sequence[Preloaded]:
    """Start an image's zygote, and return the results of its imports up to the first failure."""
    with _zygotes.lock:
        try:
            return _zygotes.get(image).preloaded
        except Died as death:
            return death.preloaded


def guest_cpu_s() -> float:
    """Return the CPU time of this process's finished simulated processes. ``getrusage`` omits it."""
    return _zygotes.cpu_ns / 1e9


class Process:
    """A simulated process. It runs only during ``step``.

    Args:
        directory: the directory that the process sees as ``guest.channel.ROOT``.
        coverage_fd: the file of coverage counters.
        watchdog_s: the longest time that a step may take, or None for no limit.

    Raises:
        CannotError: the simulator does not work with this Python.
        Died: the zygote failed to start for another reason.
    """

    def __init__(
        self,
        image: Image,
        directory: Path,
        coverage_fd: int,
        watchdog_s: float | None,
        affinity: Affinity,
    ) -> None:
        self.watchdog_s = watchdog_s
        self._affinity = affinity
        self._cpu = -1
        self._pidfd = -1
        self._channel, other_end = socket.socketpair()
        self._traceback_fd = memfd_create("traceback")
        root_fd = os.open(directory, os.O_PATH)
        try:
            with other_end:
                fds = other_end.fileno(), root_fd, self._traceback_fd, coverage_fd
                _zygotes.fork(image, self, fds)
            self._channel.settimeout(_STARTUP_TIMEOUT_S)
            self._pid = int.from_bytes(self._channel.recv(4), "little")
            self._pidfd = pidfd_open(self._pid)
        except BaseException as error:
            self.kill()
            if isinstance(error, OSError):
                raise HostError(f"cannot start a simulated process: {error}") from error
            raise
        finally:
            os.close(root_fd)
        # A timeout in the kernel saves the poll call that Python's timeouts make before each read.
        self._channel.settimeout(None)
        timeout = (0).to_bytes(8, "little") + int(_POLL_S * 1e6).to_bytes(8, "little")
        self._channel.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, timeout)

    def step(self, message: tuple[Any, ...]) -> tuple[list[tuple[Any, ...]], int | None, bool]:
        """Run the process until it blocks, and return its reply.

        Raises:
            Died: the process ended, or did not block in time.
        """
        cpu = self._affinity.cpu_for_step()
        if cpu != self._cpu:
            self._cpu = cpu
            confine(self._pid, {cpu})
        data = marshal.dumps(message, MARSHAL_VERSION)
        try:
            self._channel.sendall(len(data).to_bytes(4, "little") + data)
            data = self._receive()
            end = 4 + int.from_bytes(data[:4], "little")
            if len(data) < end:
                parts = bytearray(data)
                while len(parts) < end:
                    parts += self._receive()
                data = bytes(parts)
        except ConnectionError:
            raise Died(self._last_words()) from None
        return marshal.loads(data[4:])  # type: ignore[no-any-return] # noqa: S302

    def _receive(self) -> bytes:
        start_ns: int | None = None
        idle_s = 0.0
        while True:
            try:
                data = self._channel.recv(1 << 16)
            except BlockingIOError:
                if self.watchdog_s is None:
                    continue
                # On a busy machine, a step may take long without the program being at fault.
                cpu_ns = self.cpu_ns()
                start_ns = cpu_ns if start_ns is None else start_ns
                idle_s += _POLL_S if self._is_sleeping() else 0.0
                if (cpu_ns - start_ns) / 1e9 + idle_s > self.watchdog_s:
                    pidfd_send_signal(self._pidfd, signal.SIGXCPU)
                    raise Died(self._last_words(), is_stuck=True) from None
            else:
                if not data:
                    raise ConnectionResetError
                return data

    def _status(self, name: str) -> str:
        try:
            with open(f"/proc/{self._pid}/{name}", "rb", buffering=0) as file:
                return file.read(4096).decode(errors="replace")
        except OSError:
            return ""

    def cpu_ns(self) -> int:
        """Return the CPU time that the process has used."""
        return int(self._status("schedstat").partition(" ")[0] or 0)

    def _is_sleeping(self) -> bool:
        return self._status("stat").rpartition(") ")[2].startswith("S")

    def _wait_for_exit(self) -> None:
        poll = select.poll()
        poll.register(self._pidfd)
        poll.poll(_EXIT_TIMEOUT_MS)

    def _last_words(self) -> str:
        self._wait_for_exit()
        return os.pread(self._traceback_fd, 1 << 16, 0).decode(errors="replace")

    def kill(self) -> None:
        """Send SIGKILL, and wait until the kernel has released the process's file locks."""
        if self._pidfd >= 0:
            _zygotes.cpu_ns += self.cpu_ns()
            with contextlib.suppress(ProcessLookupError):
                pidfd_send_signal(self._pidfd, signal.SIGKILL)
            self._wait_for_exit()
            os.close(self._pidfd)
        self._channel.close()
        os.close(self._traceback_fd)
        with _zygotes.lock:
            _zygotes.children.pop(self, None)
