"""The process that serves a lossy disk.

::

    python -m splitbrain.substrates.lossy_disk BACKING MOUNTPOINT CONTROL_SOCKET

It reads one command per line from the socket, and writes one line in response::

    {"op": "keep"}               {}
    {"op": "forget", "seed": 7}  {"files": ["/log"], "bytes": 12, "torn": []}
    {"op": "slow", "extra_ms": 50}
    {"op": "fail", "error": "EIO"}       or ENOSPC, or null; optionally with "kinds": ["write"]
    {"op": "disable-writeback"}
    {"op": "seen"}               {"syncs": 3, "sync_ns": 4711, "errors": 0, "error": ""}
    {"op": "set-traps", "name": "k1", "traps": [{"kind": "rename", "hold_s": 5}]}
    {"op": "hit", "name": "k1"}  {"hit": {"call": {"kind": "rename", ...}, "side": "before", ...}}
    {"op": "remove-traps", "name": "k1", "used": true}       responds like hit

``keep`` syncs everything, ``forget`` simulates a power loss, and ``seen`` returns the sync
counters. ``forget`` remounts the file system, which also drops the kernel's caches. The response to
a failed command is ``{"failed": "..."}``. ``calls`` describes traps, which are removed when the
client disconnects.

On SIGTERM the process unmounts the file system and exits, discarding any unsynced data. It also
receives SIGTERM when its parent dies.
"""

from __future__ import annotations

import contextlib
import ctypes
import logging
import os
import queue
import resource
import signal
import socket
import sys
import threading
from functools import partial
from typing import Any, Literal

import msgspec

from splitbrain.env.removal import OWN_MOUNT_SOURCE
from splitbrain.substrates.lossy_disk.calls import Calls, Trap
from splitbrain.substrates.lossy_disk.disk import Faults, LossyDisk, Lost, SyncCounts

_PR_SET_PDEATHSIG = 1
_MOUNT_TIMEOUT_S = 30.0
_SIGNALS = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP}


class Command(msgspec.Struct):
    """A command from the client."""

    op: str
    seed: int = 0
    extra_ms: float = 0.0
    error: Literal["EIO", "ENOSPC"] | None = None
    kinds: tuple[str, ...] = ()
    name: str = ""
    traps: tuple[Trap, ...] = ()
    used: bool = False


class _FirstError(logging.Handler):
    """Records the first internal exception, which programs would only see as a disk error."""

    first = ""

    def emit(self, record: logging.LogRecord) -> None:
        self.first = self.first or self.format(record).replace("\n", " | ")


class _Server:
    """Serves the mount on the main thread, and the commands on a second thread."""

    def __init__(self, backing: str, mountpoint: str) -> None:
        self._mountpoint = mountpoint
        self._disk = LossyDisk(backing)
        self._faults = Faults()
        self._calls = Calls()
        self._own_error = _FirstError(logging.ERROR)
        logging.getLogger("fuse").addHandler(self._own_error)
        self._lock = threading.Lock()
        # Each time the file system is mounted, it posts what the preceding power loss discarded.
        self._mount_events: queue.SimpleQueue[Lost] = queue.SimpleQueue()
        self._loss_seed: int | None = None

    def run(self) -> None:
        """Serve the mount until a signal or ``umount`` stops it."""
        # mfusepy loads libfuse at import time, and would otherwise prefer version 2.
        os.environ["FUSE_LIBRARY_NAME"] = "fuse3"
        from splitbrain.substrates.lossy_disk.filesystem import FileSystem, Mount

        options = {"allow_other": True} if os.getuid() == 0 else {}
        lost = Lost()
        while True:
            on_mounted = partial(self._mount_events.put, lost)
            files = FileSystem(self._disk, self._faults, self._calls, self._lock, on_mounted)
            try:
                Mount(
                    files,
                    self._mountpoint,
                    foreground=True,
                    nothreads=True,  # required by FileSystem.rename, and also faster
                    default_permissions=True,
                    fsname=OWN_MOUNT_SOURCE,
                    **options,
                )
            except RuntimeError:  # also raised on a normal exit by signal
                if not files.mounted:
                    raise
            if self._loss_seed is None:
                return
            lost = self._disk.lose_power(self._loss_seed)
            self._loss_seed = None

    def listen(self, path: str) -> None:
        """Serve commands until the process exits."""
        # Only libfuse's main loop handles these signals.
        signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
        self._mount_events.get()
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(path)
            listener.listen()
            while True:
                connection, _ = listener.accept()
                with (
                    contextlib.suppress(ConnectionError),
                    connection,
                    connection.makefile("rwb") as stream,
                ):
                    for line in stream:
                        stream.write(msgspec.json.encode(self._handle(line)) + b"\n")
                        stream.flush()
                self._calls.remove_all()

    def _handle(self, line: bytes) -> Lost | SyncCounts | dict[str, Any]:
        try:
            command = msgspec.json.decode(line, type=Command)
            response = self._execute(command)
        except (OSError, ValueError, queue.Empty) as error:
            return {"failed": f"{type(error).__name__}: {error}"}
        return {"failed": self._own_error.first} if self._own_error.first else response

    def _execute(self, command: Command) -> Lost | SyncCounts | dict[str, Any]:
        if command.op == "forget":
            self._loss_seed = command.seed
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
            return self._mount_events.get(timeout=_MOUNT_TIMEOUT_S)
        if command.op == "seen":
            return self._faults.counts
        if command.op == "hit":
            return {"hit": self._calls.hit(command.name)}
        if command.op == "remove-traps":
            return {"hit": self._calls.remove_traps(command.name, used=command.used)}
        if command.op == "set-traps":
            self._calls.set_traps(command.name, command.traps)
        elif command.op == "keep":
            with self._lock:
                self._disk.sync_all()
        elif command.op == "slow":
            self._faults.slow(command.extra_ms)
        elif command.op == "fail":
            self._faults.fail(command.error, command.kinds)
        elif command.op == "disable-writeback":
            self._disk.disable_writeback()
        else:
            raise ValueError(f"unknown command {command.op!r}")
        return {}


def main(backing: str, mountpoint: str, control: str) -> None:
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGTERM, 0, 0, 0)
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    # Each open file needs a file descriptor.
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    server = _Server(os.path.abspath(backing), os.path.abspath(mountpoint))
    threading.Thread(target=server.listen, args=(control,), daemon=True).start()
    server.run()


if __name__ == "__main__":
    if len(sys.argv) != 4:
        raise SystemExit(
            "usage: python -m splitbrain.substrates.lossy_disk BACKING MOUNTPOINT CONTROL_SOCKET"
        )
    main(*sys.argv[1:])
