"""The keeper, which launches a program, adopts its orphaned descendants, and exits after them.

``process_tree`` starts the keeper and explains why it is needed. The keeper writes one JSON object
per line to standard output::

    {"pid": 4242}           or {"errno": 2} if the program cannot be run
    {"code": -9}            the program has exited, but its children may still be running

The program's standard output and standard error both go to the keeper's standard error. This file
has few imports, so that nodes start quickly.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Callable

KEEPER_CGROUP = "SPLITBRAIN_KEEPS"
"""An environment variable that is set only for keepers. It holds the program's cgroup, or ""."""

CLOCK_AGENT = "SPLITBRAIN_CLOCK_AGENT"
"""An environment variable with the socket of the clock agent that must trace the program."""

WORKING_DIRECTORY = "SPLITBRAIN_WORKING_DIRECTORY"
"""An environment variable with the directory in which the program starts, instead of the keeper's."""

_PR_SET_CHILD_SUBREAPER = 36
_PR_SET_PTRACER = 0x59616D61


def main(before_exec: Callable[[], None] | None = None) -> None:
    """Run the program given by the arguments. ``before_exec`` is called in its process."""
    cgroup = os.environ.pop(KEEPER_CGROUP, "")
    clock_agent = os.environ.pop(CLOCK_AGENT, "")
    if directory := os.environ.pop(WORKING_DIRECTORY, None):
        for name in filter(os.environ.get, ("PATH", "LD_LIBRARY_PATH", "JAVA_HOME")):
            paths = os.environ[name].split(":")
            os.environ[name] = ":".join(os.path.join(os.getcwd(), path) for path in paths)
    prepare(cgroup)

    def prepare_program() -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        enter(cgroup)
        if clock_agent:
            _wait_until_traced(clock_agent)
        if before_exec is not None:
            before_exec()

    try:
        program = subprocess.Popen(
            sys.argv[1:],
            cwd=directory,
            stdin=subprocess.DEVNULL,
            stdout=2,
            stderr=2,
            start_new_session=True,
            preexec_fn=prepare_program,
        )
    except OSError as error:
        _report("errno", error.errno or 0)
        _exit(cgroup)
    else:
        keep(program.pid, cgroup)


def prepare(cgroup: str) -> None:
    """Make this process a keeper, before it starts the program."""
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_CHILD_SUBREAPER)")
    if cgroup:
        _ignore_errors(os.mkdir, cgroup)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)  # a script's background job ignores it
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # before this, SIGTERM aborts the launch


def enter(cgroup: str) -> None:
    """Move this process into the program's cgroup, if possible."""
    if cgroup:
        _ignore_errors(_enter, cgroup)


def keep(program: int, cgroup: str) -> None:
    """Report the program's PID and exit code, and exit after its last descendant."""
    _report("pid", program)
    with contextlib.suppress(ChildProcessError):
        while True:
            pid, status = os.wait()
            if pid == program:
                _report("code", os.waitstatus_to_exitcode(status))
    _exit(cgroup)


def _exit(cgroup: str) -> None:
    if cgroup:
        for directory, _, _ in os.walk(cgroup, topdown=False):
            _ignore_errors(os.rmdir, directory)
    os._exit(0)  # skip cleanup, because a kill waits for this process to exit


def _enter(cgroup: str) -> None:
    fd = os.open(cgroup + "/cgroup.procs", os.O_WRONLY)
    os.write(fd, b"0")
    os.close(fd)


def _wait_until_traced(agent: str) -> None:
    """Let the clock agent trace this process, so that the program never sees the true time."""
    import socket

    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(agent)
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        # With Yama, only an ancestor may trace a process, unless the process names its tracer.
        agent_pid = int.from_bytes(credentials[:4], sys.byteorder)
        ctypes.CDLL(None).prctl(_PR_SET_PTRACER, agent_pid, 0, 0, 0)
        connection.sendall(b"?")
        response = connection.recv(1024)
    if response != b"\n":
        os.write(2, b"the clock agent cannot trace the program: %s\n" % response.strip())
        raise ConnectionError


def _ignore_errors(call: Callable[[str], None], path: str) -> None:
    """Ignore cgroup errors, because signals are used as a fallback."""
    with contextlib.suppress(OSError):
        call(path)


def _report(field: str, value: int) -> None:
    """Send a message to the process that started the keeper, if it is still alive."""
    with contextlib.suppress(OSError):
        os.write(1, b'{"%s": %d}\n' % (field.encode(), value))
