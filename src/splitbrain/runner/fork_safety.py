"""Decides whether a fork of the user's program would behave like the program itself.

A fork has only the thread that created it, and the program's other processes cannot follow it into
a user namespace. A client that depends on one of them, for example to expire a cache, would get a
wrong verdict. The check therefore starts from all threads that the kernel lists, and excuses only
those that are known to be unrelated to the test.
"""

from __future__ import annotations

import contextlib
import gc
import io
import multiprocessing
import os
import shlex
import signal
import sys
import threading
import time
import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from splitbrain.errors import Unsupported
from splitbrain.substrates.user_namespace import IN_USER_NAMESPACE

_GRPC_THREADS: Final = ("grpc_", "event_engine")
_UNRELATED_THREADS: Final = ("pytest_timeout", "splitbrain-client")
"""The names of threads that no test depends on. The latter are blocked clients of earlier runs."""
_EXIT_WAIT_S: Final = 0.5
"""How long to wait for threads that may be exiting."""
_TIMERS: Final = (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF)


def require_faithful_fork() -> None:
    """Raise Unsupported if this program has other threads or processes that a test may need."""
    gc.collect()  # gRPC stops its threads when its last channel is freed
    if any(name.startswith(_GRPC_THREADS) for name in kernel_threads().values()):
        raise unsupported(["gRPC"])  # even a trial fork is unsafe
    # Libraries that support forks, such as numpy's OpenBLAS, stop their threads for one.
    pid = fork()
    if pid == 0:
        os._exit(0)
    wait_for_exit(pid)
    deadline = time.monotonic() + _EXIT_WAIT_S
    names = _other_threads()
    while names and time.monotonic() < deadline:
        time.sleep(0.02)
        names = _other_threads()
    names += [child.name for child in multiprocessing.active_children()]
    if names:
        raise unsupported(names)


def unsupported(names: Sequence[str]) -> Unsupported:
    """Return the error for these threads or processes. It ends with a command that avoids it."""
    command = [sys.executable, *sys.orig_argv[1:]]
    if _is_xdist_worker():  # its parent has the user's command
        arguments = Path(f"/proc/{os.getppid()}/cmdline").read_bytes().split(b"\0")[1:-1]
        command = [sys.executable, *map(os.fsdecode, arguments)]
    return Unsupported(
        "without root, a test on netns runs in a forked process, which cannot use this program's "
        f"other threads or processes ({', '.join(sorted(set(names)))}). Run as root, or run the "
        "whole program in a user namespace, where it has no access to the machine's network: "
        + shlex.join((*IN_USER_NAMESPACE, *command))
    )


def fork() -> int:
    """Fork as ``os.fork`` does, but keep repeating timers, and do not duplicate buffered output."""
    flush_files()
    timers = {timer: signal.getitimer(timer) for timer in _TIMERS}
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # about the unrelated threads
        pid = os.fork()
    if pid == 0:
        for timer, (remaining_s, interval_s) in timers.items():
            if interval_s:
                signal.setitimer(timer, remaining_s, interval_s)
    return pid


def wait_for_exit(pid: int) -> int:
    """Wait for a fork, and return its exit code."""
    try:
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    except ChildProcessError:  # this program ignores SIGCHLD, so the exit code is lost
        return 0


def flush_files() -> None:
    """Flush all open files. ``os._exit`` would discard what a client has written to them."""
    buffered = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
    files = [value for value in gc.get_objects() if issubclass(type(value), buffered)]
    for file in (sys.stdout, sys.stderr, *files):
        with contextlib.suppress(AttributeError, OSError, ValueError):  # it is closed
            file.flush()


def kernel_threads() -> dict[int, str]:
    """Return the name of each thread by its ID, including threads that C libraries started."""
    names = {}
    for thread in Path("/proc/self/task").iterdir():
        with contextlib.suppress(OSError):  # it has exited
            name = (thread / "comm").read_text(encoding="utf-8", errors="replace")
            names[int(thread.name)] = name.strip()
    return names


def _other_threads() -> list[str]:
    """Return the names of the threads that the test may depend on."""
    python_names = {thread.native_id: thread.name for thread in threading.enumerate()}
    names, unlisted_names = [], []
    for thread_id, kernel_name in kernel_threads().items():
        python_name = python_names.get(thread_id)
        if thread_id == threading.get_native_id():
            continue
        if python_name is None or python_name.startswith("Dummy-"):
            unlisted_names.append(f"native thread {kernel_name}")
        elif not python_name.startswith(_UNRELATED_THREADS):
            names.append(python_name)
    if _is_xdist_worker() and len(unlisted_names) == 1:
        return names  # that thread receives the controller's messages
    return names + unlisted_names


def _is_xdist_worker() -> bool:
    """The variable alone is not enough, because the subprocesses of a worker inherit it."""
    return "PYTEST_XDIST_WORKER" in os.environ and "-c" in sys.orig_argv[1:3]
