"""Runs ``python -m MODULE`` in a fork of a process that has already imported splitbrain.

A command spends most of a second on imports. ``run_module`` avoids this, and otherwise behaves like
``subprocess.run``. Use a real subprocess if the subject of a test is the startup, the modules that a
command imports, or the agreement of independent processes, because all forks share one hash seed.
pytest also needs one, because it must import its plugins itself.

Each of pytest's workers has one server, which exits with it::

    worker -> server -> monitor -> command
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import json
import os
import runpy
import selectors
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from functools import cache
from importlib import import_module
from pathlib import Path

from splitbrain.substrates.tools.syscalls import pidfd_open

_MESSAGE_BYTES = 1 << 17
_STARTUP_VARIABLES = ("PYTHON", "LD_", "LC_", "LANG", "TZ")
"""The prefixes of the variables that take effect only in a new interpreter."""
_ENVIRONMENT = dict(os.environ)


def run_module(
    module: str,
    *arguments: object,
    cwd: Path,
    env: Mapping[str, str] | None = None,
    timeout: float | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run the module in a new session and without input, and capture its output."""
    argv = [sys.executable, "-m", module, *map(str, arguments)]
    env = dict(os.environ if env is None else env)
    if _startup_variables(env) != _startup_variables(_ENVIRONMENT):
        return subprocess.run(
            argv,
            cwd=cwd,
            env=env,
            timeout=timeout,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            start_new_session=True,
        )
    with contextlib.ExitStack() as stack:
        own_ends, other_ends = [], []
        for read_end, write_end in (os.pipe(), os.pipe(), os.pipe()):
            own_ends.append(stack.enter_context(open(read_end, "rb", buffering=0)))
            other_ends.append(write_end)
        request = json.dumps([argv, str(cwd.absolute()), env]).encode()
        socket.send_fds(_server(), [request], other_ends)
        for descriptor in other_ends:
            os.close(descriptor)
        # Closing the last pipe makes the monitor kill the command, for example after a timeout.
        stdout, stderr, status = _read_to_end(own_ends, argv, timeout)
    return subprocess.CompletedProcess(argv, int(status), stdout, stderr)


def _startup_variables(env: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in env.items() if name.startswith(_STARTUP_VARIABLES)}


def _read_to_end(pipes: list, argv: list[str], timeout: float | None) -> list[str]:
    contents = {pipe: bytearray() for pipe in pipes}
    start = time.monotonic()
    with selectors.DefaultSelector() as selector:
        for pipe in pipes:
            selector.register(pipe, selectors.EVENT_READ)
        while selector.get_map():
            if timeout is not None and time.monotonic() - start > timeout:
                stdout, stderr, _ = contents.values()
                raise subprocess.TimeoutExpired(argv, timeout, stdout, stderr)
            for key, _ in selector.select(1):
                if data := key.fileobj.read(1 << 16):
                    contents[key.fileobj] += data
                else:
                    selector.unregister(key.fileobj)
    return [content.decode() for content in contents.values()]


@cache
def _server() -> socket.socket:
    own_end, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with other_end:
        server = subprocess.Popen(
            [sys.executable, "-P", __file__, str(other_end.fileno())],
            env={**_ENVIRONMENT, "OPENBLAS_NUM_THREADS": "1"},  # a fork has no other threads
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=[other_end.fileno()],
        )
    atexit.register(server.wait)
    atexit.register(own_end.close)
    return own_end


def _preload() -> None:
    from splitbrain.cli import main
    from splitbrain.results.report.template import environment
    from splitbrain.runner.catalog import builtin

    for name in ("run", "check", "hunt", "drill", "sweep"):
        main.get_command(None, name)
    for name in ("runner.request", "campaigns.hunt.execution", "systems.minitikv.running"):
        import_module(f"splitbrain.{name}")
    list(builtin().options)
    for name in environment().list_templates(extensions=["j2"]):
        environment().get_template(name)
    assert len(os.listdir("/proc/self/task")) == 1, "a preloaded module has started a thread"
    gc.collect()
    gc.freeze()


def _serve(connection: socket.socket) -> tuple[bytes, int, int]:
    """Return only in the process of a command, with its request and its outputs."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        request, descriptors, _, _ = socket.recv_fds(connection, _MESSAGE_BYTES, 3)
        if not request:
            os._exit(0)
        stdout, stderr, status = descriptors
        if os.fork() == 0:
            connection.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            if (pid := os.fork()) == 0:
                os.close(status)
                return request, stdout, stderr
            os.close(stdout)
            os.close(stderr)
            _monitor(pid, status)
        for descriptor in descriptors:
            os.close(descriptor)


def _monitor(pid: int, status: int) -> None:
    """Report the exit code of the command, or kill it if the test stops waiting."""
    try:
        with selectors.PollSelector() as selector:
            selector.register(pidfd_open(pid), selectors.EVENT_READ)
            selector.register(status, selectors.EVENT_READ)  # fires when its reader is closed
            selector.select()
        os.kill(pid, signal.SIGKILL)
        os.write(status, b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
    finally:
        os._exit(0)


def _become(request: bytes, stdout: int, stderr: int) -> None:
    argv, directory, env = json.loads(request)
    os.setsid()
    for descriptor, standard in ((stdout, 1), (stderr, 2)):
        os.dup2(descriptor, standard)
        os.close(descriptor)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(env)
    tempfile.tempdir = None
    _, _, module, *arguments = argv
    sys.path.insert(0, os.getcwd())
    sys.orig_argv = argv
    sys.argv = [module, *arguments]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _preload()
    _become(*_serve(socket.socket(fileno=int(sys.argv[1]))))
