"""Python processes that work for this process, and end with it.

    parent                                             child
    WorkerProcess("splitbrain.some.module") -------->  some.module.serve(fd)
    .connection.send_bytes(request) ---------------->  requests_of(connection, Request).get()
    .connection.recv_bytes() <-----------------------  connection.send_bytes(answer)

The child has the module path of this process, and does not run the main program again, as
``multiprocessing`` would.  Signals from the terminal do not reach it.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import threading
from multiprocessing.connection import Connection, Pipe, wait
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Generic, Self, TypeVar

import msgspec

Task = TypeVar("Task")

_BYTES_MAX = 1 << 30
"""A process that uses more memory than this is replaced."""

_BOOT = """\
import importlib, json, sys
sys.path[:], sys.argv[:], module, connection = json.loads(sys.argv[1])
importlib.import_module(module).serve(connection)
"""


class WorkerProcess:
    """A child process, and this process's end of their connection.

    Args:
        module: its function ``serve`` is called with the file descriptor of the child's end.
    """

    def __init__(self, module: str) -> None:
        self.connection, child_end = Pipe()
        with child_end:
            arguments = json.dumps(
                [list(map(str, sys.path)), sys.argv, module, child_end.fileno()]
            )
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-c", _BOOT, arguments],
                stdin=subprocess.DEVNULL,
                pass_fds=[child_end.fileno()],
                process_group=0,
            )

    def end(self, timeout_s: float = 5.0) -> int:
        """End the process, even if it is busy; returns its exit code."""
        self.connection.close()
        try:
            return self.process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self.process.kill()
            return self.process.wait()


def requests_of(connection: Connection, kind: Any) -> SimpleQueue[Any]:
    """The queue of incoming requests; a thread ends this process as soon as the parent is gone.

    Args:
        connection: to the parent.
        kind: the type of the requests.
    """
    requests: SimpleQueue[Any] = SimpleQueue()
    decoder = msgspec.msgpack.Decoder(kind)

    def receive() -> None:
        try:
            while True:
                requests.put(decoder.decode(connection.recv_bytes()))
        except (EOFError, OSError):
            os._exit(0)  # even if the main thread is busy: nobody needs its result

    threading.Thread(target=receive, daemon=True).start()
    return requests


class ProcessPool(Generic[Task]):
    """Several worker processes, each with one task at a time; they are started when needed.

    Args:
        module: as for a ``WorkerProcess``; it sends one answer for each request.
        jobs: the maximum number of processes.
    """

    def __init__(self, module: str, jobs: int) -> None:
        self._module = module
        self._jobs = jobs
        self._idle: list[WorkerProcess] = []
        self._busy: dict[Connection, tuple[WorkerProcess, Task]] = {}

    @property
    def free(self) -> int:
        """How many further tasks would begin at once."""
        return self._jobs - len(self._busy)

    def send(self, task: Task, request: bytes) -> None:
        """Begin a task; only if ``free`` is positive."""
        worker = self._idle.pop() if self._idle else WorkerProcess(self._module)
        self._busy[worker.connection] = (worker, task)
        with contextlib.suppress(OSError):  # it is dead, which ``receive`` notices
            worker.connection.send_bytes(request)

    def receive(self, timeout_s: float | None = None) -> list[tuple[Task, bytes | int]]:
        """The tasks that have ended, each with its answer, or the exit code of its process.

        Waits up to ``timeout_s`` for a first one; None: without limit.
        """
        ready = wait(list(self._busy), timeout_s)
        return [
            self._take_answer(connection)
            for connection in ready
            if isinstance(connection, Connection)
        ]

    def _take_answer(self, connection: Connection) -> tuple[Task, bytes | int]:
        worker, task = self._busy.pop(connection)
        try:
            answer = connection.recv_bytes()
        except (EOFError, OSError):
            return task, worker.end()
        if _resident_bytes(worker.process.pid) > _BYTES_MAX:
            worker.end()
        else:
            self._idle.append(worker)
        return task, answer

    def give_up(self) -> None:
        """End the tasks that are not done."""
        for worker, _ in self._busy.values():
            worker.end()
        self._busy.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.give_up()
        while self._idle:
            self._idle.pop().end()


def _resident_bytes(pid: int) -> int:
    with contextlib.suppress(OSError), open(f"/proc/{pid}/statm") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    return 0


_RUN_BYTES = 400 << 20
"""The memory of a process: a run of some 10,000 operations takes 80 MB, long histories take more."""
_CGROUP = Path("/sys/fs/cgroup")


def jobs_here(job_bytes: int = _RUN_BYTES) -> int:
    """The number of cores of this process; fewer if memory or the container's CPU quota is small.

    Args:
        job_bytes: memory of each; by default that of a simulated run.
    """
    cores = len(os.sched_getaffinity(0))
    return max(
        1,
        min(
            cores,
            _cgroup_cores(_read_text(_CGROUP / "cpu.max"), cores),
            _jobs_in_memory(job_bytes),
        ),
    )


def _cgroup_cores(limit: str, cores: int) -> int:
    """How many cores a container may use, by its cgroup's ``cpu.max``.

    >>> _cgroup_cores("250000 100000", 64), _cgroup_cores("max 100000", 64), _cgroup_cores("", 64)
    (2, 64, 64)
    """
    quota, _, period = limit.partition(" ")
    return int(quota) // int(period) if quota.isdecimal() else cores


def _jobs_in_memory(job_bytes: int) -> int:
    """How many such processes fit into the free memory."""
    fields = dict(line.split(":") for line in _read_text(Path("/proc/meminfo")).splitlines())
    free_bytes = int(fields.get("MemAvailable", "1000000000 kB").split()[0]) << 10
    limit, used = _read_text(_CGROUP / "memory.max"), _read_text(_CGROUP / "memory.current")
    if limit.isdecimal() and used.isdecimal():
        free_bytes = min(free_bytes, int(limit) - int(used))
    return free_bytes // job_bytes


def _read_text(path: Path) -> str:
    """The text of a file; empty if there is none, as outside of a container."""
    try:
        return path.read_text().strip()
    except OSError:
        return ""
