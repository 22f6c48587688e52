"""A pool of Python worker processes that run tasks for this process and exit when it does.

    with WorkerPool[str](jobs_here()) as pool:
        pool.submit("first", check_path, path)    # a module-level function; arguments are pickled
        for key, value in pool.results():         # the value is a WorkerExit if the process died
            ...

Hunts, drills, experiments, ``check`` and ``--stop-on-anomaly`` use it. Unlike in
``concurrent.futures``, a worker that dies loses only its own task, a busy worker can be stopped,
and workers do not import the main program again. Signals from the terminal do not reach the
workers. The pool does not work on Windows.
"""

from __future__ import annotations

import contextlib
import copyreg
import json
import os
import pickle
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Collection
from functools import cache, partial
from multiprocessing.connection import Connection, Pipe, wait
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Generic, Self, TypeVar

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.env.memory import resident_bytes
from splitbrain.env.platforms import is_linux
from splitbrain.env.signals import Signals
from splitbrain.errors import HostError
from splitbrain.substrates.tools.child import describe_exit

Key = TypeVar("Key")

_BYTES_MAX = 1 << 30
"""A worker that uses more memory than this is replaced after its task."""
_EXIT_TIMEOUT_S = 5.0
_CRASH_REPORT_BYTES = 1 << 16
_SIGNALS = (signal.SIGTERM, signal.SIGINT)
"""The first and second signal to forward. They differ because identical signals can be coalesced."""

_BOOT = """\
import faulthandler, importlib, json, sys
sys.path[:], sys.argv[:], module, connection, crash_pipe = json.loads(sys.argv[1])
faulthandler.enable(crash_pipe, all_threads=False)
importlib.import_module(module).serve(connection)
"""


def _reduce_spec(spec: TestSpec) -> tuple[Callable[[], TestSpec], tuple[()]]:
    """Pickle a spec without its defaults, so that a worker writes the same spec.json as this process.

    msgspec omits a value only if it is the default object itself, not an unpickled copy of it.
    """
    values = {
        field.name: value
        for field in msgspec.structs.fields(spec)
        if (value := getattr(spec, field.name)) is not field.default
    }
    return partial(TestSpec, **values), ()


copyreg.pickle(TestSpec, _reduce_spec)


class WorkerExit(msgspec.Struct, frozen=True):
    """The result of a task whose process died.

    Attributes:
        reason: for example, ``signal SIGKILL``.
        crash_report: what ``faulthandler`` wrote after a fatal signal. See ``native_crash``.
    """

    reason: str
    crash_report: str = ""


class _Status(msgspec.Struct, frozen=True):
    value: Any


class WorkerProcess:
    """A child process that runs the ``serve`` function of a module, and the connection to it."""

    def __init__(self, module: str = __name__) -> None:
        self.status: Any = None
        self.signals_sent = 0
        self.connection, child_end = Pipe()
        self._crash_pipe, crash_end = Pipe(duplex=False)
        with child_end, crash_end:
            descriptors = [child_end.fileno(), crash_end.fileno()]
            arguments = [list(map(str, sys.path)), sys.argv, module, *descriptors]
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-c", _BOOT, json.dumps(arguments)],
                stdin=subprocess.DEVNULL,
                pass_fds=descriptors,
                process_group=0,
            )

    def stop(self, timeout_s: float = _EXIT_TIMEOUT_S) -> int:
        """Stop the process, even if it is busy, and return its exit code."""
        self.connection.close()
        try:
            return self.process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self.process.kill()
            return self.process.wait()

    def wait_for_exit(self) -> WorkerExit:
        """Stop the process, and describe how it ended."""
        reason = describe_exit(self.stop())
        with self._crash_pipe as pipe:
            report = os.read(pipe.fileno(), _CRASH_REPORT_BYTES) if pipe.poll() else b""
        return WorkerExit(reason, report.decode(errors="replace"))


def _stop_all(workers: Collection[WorkerProcess], timeout_s: float) -> None:
    """Stop the processes, with one timeout for all of them."""
    end_s = time.monotonic() + timeout_s
    for worker in workers:
        worker.connection.close()
    for worker in workers:
        worker.stop(max(0.0, end_s - time.monotonic()))


class WorkerPool(Generic[Key]):
    """Up to ``jobs`` processes, started on demand. Each runs one task at a time.

    The caller identifies each task by a hashable key.
    """

    def __init__(self, jobs: int) -> None:
        self.jobs = jobs
        self._idle: list[WorkerProcess] = []
        self._busy: dict[Key, WorkerProcess] = {}

    @property
    def free(self) -> int:
        """The number of additional tasks that can be submitted now."""
        return self.jobs - len(self._busy)

    @property
    def running(self) -> frozenset[Key]:
        return frozenset(self._busy)

    def submit(self, key: Key, function: Callable[..., Any], *arguments: Any) -> None:
        """Start ``function(*arguments)`` in a worker. ``free`` must be positive.

        Raises:
            OSError: the process could not be started.
        """
        request = pickle.dumps((function, arguments))
        while self._idle and self._idle[-1].process.poll() is not None:
            self._idle.pop().stop()
        worker = self._busy[key] = self._idle.pop() if self._idle else WorkerProcess()
        worker.status = None
        with contextlib.suppress(OSError):  # if the process has died, ``results`` reports it
            worker.connection.send_bytes(request)

    def results(self, timeout_s: float | None = None) -> list[tuple[Key, Any]]:
        """Return the key of each finished task, with its return value or a ``WorkerExit``.

        Waits up to ``timeout_s`` (indefinitely if None) for a task to finish or to report its
        status.
        """
        ready = wait([worker.connection for worker in self._busy.values()], timeout_s)
        ended = []
        for key, worker in list(self._busy.items()):
            if worker.connection not in ready:
                continue
            try:
                value = pickle.loads(worker.connection.recv_bytes())  # noqa: S301 - from our child
            except (EOFError, OSError):
                value = worker.wait_for_exit()
            if isinstance(value, _Status):
                worker.status = value.value
                continue
            ended.append((key, value))
            del self._busy[key]
            if (
                isinstance(value, WorkerExit)
                or worker.signals_sent  # it would interrupt its next task
                or _resident_bytes(worker.process.pid) > _BYTES_MAX
            ):
                worker.stop(0.0)
            else:
                self._idle.append(worker)
        return ended

    def status(self, key: Key) -> Any:
        """Return the last status that ``results`` received from a running task, or None."""
        return self._busy[key].status

    def forward_signals(self, count: int, key: Key | None = None) -> None:
        """Forward the user's first ``count`` signals to each running task, at most once each.

        A task receives signals only after it has reported a status. It must call ``worker_signals``
        before that. With ``key``, only that task receives them.
        """
        for worker in self._busy.values() if key is None else [self._busy[key]]:
            while worker.status is not None and worker.signals_sent < min(count, len(_SIGNALS)):
                worker.process.send_signal(_SIGNALS[worker.signals_sent])
                worker.signals_sent += 1

    def kill(self, key: Key) -> None:
        """Kill the process of a running task. The task has no result."""
        self._busy.pop(key).stop(0.0)

    def give_up(self, timeout_s: float = _EXIT_TIMEOUT_S) -> None:
        """Stop the running tasks. A process that has not exited after ``timeout_s`` is killed."""
        _stop_all(self._busy.values(), timeout_s)
        self._busy.clear()

    def close(self) -> None:
        """Stop all processes. The pool starts new ones if more tasks are submitted."""
        self.give_up()
        _stop_all(self._idle, _EXIT_TIMEOUT_S)
        self._idle.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()


def _resident_bytes(pid: int) -> int:
    with contextlib.suppress(HostError):
        return resident_bytes(pid)
    return 0


# --- in a worker process ------------------------------------------------------------------------

_parent: Connection
_until_exit = contextlib.ExitStack()


def serve(fd: int) -> None:
    """Run the tasks that arrive on the connection ``fd``. This is a worker's main function."""
    global _parent
    _parent = Connection(fd)
    requests: SimpleQueue[bytes] = SimpleQueue()

    def receive() -> None:
        try:
            while True:
                requests.put(_parent.recv_bytes())
        except (EOFError, OSError):
            os._exit(0)  # even during a task, because the parent no longer needs the result

    threading.Thread(target=receive, daemon=True).start()
    while True:
        function, arguments = pickle.loads(requests.get())  # noqa: S301 - from our parent
        value = function(*arguments)
        if sys.stdout is not None:
            with contextlib.suppress(OSError):
                sys.stdout.flush()  # plugins may have printed something
        _send(value)


def _send(message: object) -> None:
    """Send a message to the pool, or exit if the pool has closed the connection."""
    data = pickle.dumps(message)
    try:
        _parent.send_bytes(data)
    except ConnectionError:
        os._exit(0)


def report_status(value: Any) -> None:
    """Send the current task's status to the pool. See ``WorkerPool.status``."""
    _send(_Status(value))


@cache
def worker_signals() -> Signals:
    """Install the handler for forwarded signals. It stays, as a signal can arrive between tasks."""
    return _until_exit.enter_context(Signals(own_process=True).campaign())


# --- the number of jobs -------------------------------------------------------------------------

_RUN_BYTES = 400 << 20
"""Memory to reserve per process. A run of 10,000 operations needs about 80 MB; long runs need more."""
_CGROUP = Path("/sys/fs/cgroup")


def jobs_here(job_bytes: int = _RUN_BYTES, *, per_core: int = 1) -> int:
    """Return how many jobs can run in parallel, given the cores, the CPU quota and free memory.

    Args:
        job_bytes: the memory that each job needs. The default suits a simulated run.
        per_core: how many jobs can share a core.
    """
    cores = len(os.sched_getaffinity(0)) if is_linux() else os.cpu_count() or 1
    quota = _cgroup_cores(_read_text(_CGROUP / "cpu.max"), cores)
    return max(1, min(per_core * min(cores, quota), free_memory() // job_bytes))


def cpu_usage() -> tuple[float, float]:
    """Return the busy and the available CPU seconds of the usable cores, since some fixed time.

    Under a CPU quota, the figures are those of the cgroup. Time that the hypervisor gave to other
    machines counts as busy. macOS provides no such figures, so it always counts as busy.
    """
    if not is_linux():
        now_s = time.monotonic()
        return now_s, now_s
    cores = os.sched_getaffinity(0)
    quota, _, period = _read_text(_CGROUP / "cpu.max").partition(" ")
    used = _read_text(_CGROUP / "cpu.stat").split()
    if quota.isdecimal() and int(quota) < len(cores) * int(period) and "usage_usec" in used:
        used_s = int(used[used.index("usage_usec") + 1]) / 1e6
        return used_s, time.monotonic() * int(quota) / int(period)
    names = {f"cpu{core}" for core in cores}  # psutil would renumber them if one is offline
    idle = total = 0
    for name, *ticks in map(str.split, _read_text(Path("/proc/stat")).splitlines()):
        if name in names:
            idle += int(ticks[3]) + int(ticks[4])  # including waits for the disk
            total += sum(map(int, ticks[:8]))
    per_second = os.sysconf("SC_CLK_TCK")
    return (total - idle) / per_second, total / per_second


def _cgroup_cores(limit: str, cores: int) -> int:
    """Return the number of cores that a cgroup's ``cpu.max`` allows.

    >>> _cgroup_cores("250000 100000", 64), _cgroup_cores("max 100000", 64), _cgroup_cores("", 64)
    (2, 64, 64)
    """
    quota, _, period = limit.partition(" ")
    return int(quota) // int(period) if quota.isdecimal() else cores


def free_memory() -> int:
    """Return the bytes of memory that are available."""
    import psutil

    free_bytes = psutil.virtual_memory().available
    limit, used = _read_text(_CGROUP / "memory.max"), _read_text(_CGROUP / "memory.current")
    if limit.isdecimal() and used.isdecimal():
        free_bytes = min(free_bytes, int(limit) - int(used))
    return free_bytes


def _read_text(path: Path) -> str:
    """Return the text of a file, or "" if it cannot be read, as happens outside a container."""
    try:
        return path.read_text().strip()
    except OSError:
        return ""
