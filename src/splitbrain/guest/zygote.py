"""The process from which all simulated processes are forked.

It starts as ``python -S``, so that nothing has imported ``threading`` or ``socket`` yet. For each
byte on its *requests* socket it forks a child, which takes its descriptors from the *descriptors*
socket. The loop keeps no objects, so every child starts with the same heap. With address space
randomization off, sets of objects then have the same order in every run.
"""

from __future__ import annotations

import _signal
import _socket
import gc
import marshal
import os
import posix
import struct
import sys
from importlib import import_module
from typing import Any, Final, NoReturn

from splitbrain.guest import (
    assertions,
    buffers,
    channel,
    clocks,
    coverage,
    debugger,
    descriptors,
    directories,
    endpoints,
    entropy,
    escapes,
    file_objects,
    files,
    garbage,
    imports,
    machine_info,
    memory_maps,
    polling,
    preemption,
    program,
    scheduler,
    semaphores,
    signals,
    sockets,
    sqlite,
    thread_state,
    threads,
)
from splitbrain.guest.native import libc

PASSED_FDS: Final = (
    channel.CHANNEL_FD,
    channel.ROOT_FD,
    channel.TRACEBACK_FD,
    channel.COVERAGE_FD,
)
"""The numbers that a child gives to the descriptors that it receives."""

_COMMON_MODULES: Final = (
    "argparse", "asyncio", "concurrent.futures.thread", "dataclasses", "encodings.idna",
    "hashlib", "http.client", "http.server", "json", "logging", "pathlib", "pickle", "queue",
    "runpy", "secrets", "tempfile", "traceback", "urllib.request", "uuid",
)  # fmt: skip
"""Standard modules that are imported once instead of at each start of a node."""
_FIRST_PID: Final = 1 << 22
"""Linux has no such process, so C code that uses a simulated ID cannot affect a real one."""
_ADDR_NO_RANDOMIZE: Final = 0x40000
_PR_SET_PDEATHSIG: Final = 1


def _disable_address_randomization() -> None:
    """Restart the interpreter with fixed addresses, unless a container forbids that."""
    persona = libc.personality(0xFFFFFFFF)
    if (
        not persona & _ADDR_NO_RANDOMIZE
        and libc.personality(persona | _ADDR_NO_RANDOMIZE) != -1
    ):
        os.execv(sys.executable, sys.orig_argv)  # noqa: S606


def _install(*, simulates_sqlite: bool) -> None:
    if "sysconfig" in sys.modules:
        # The ctypes of some 3.13 and 3.14 releases imports these, but only uses them on Android.
        for name in ("sysconfig", "threading"):
            sys.modules.pop(name, None)
    loaded = {"threading", "socket", "selectors", "random", "signal"} & sys.modules.keys()
    assert not loaded, f"{loaded} must not be imported before the simulation is installed"
    for module in (clocks, escapes, descriptors, files, polling, sockets, threads, entropy):
        module.install()
    for module in (directories, file_objects, memory_maps):
        module.install()
    garbage.install()
    semaphores.install()
    signals.install()
    buffers.install()
    clocks.install_datetime()
    assertions.install()
    program.open_standard_streams()
    for name in _COMMON_MODULES:
        import_module(name)
    machine_info.install()
    if simulates_sqlite:
        sqlite.install()
    if "ssl" in sys.modules:
        escapes.reject_blocking_tls(sys.modules["ssl"].SSLContext)
    escapes.reject_subinterpreters()
    thread_state.install()


def _protect_loggers() -> None:
    """Keep ``dictConfig`` from disabling loggers that a real process may not have created yet."""
    import logging.config

    early = frozenset(logging.root.manager.loggerDict)
    handle = vars(logging.config)["_handle_existing_loggers"]

    def handle_later_loggers(existing: list[str], *arguments: Any) -> None:
        handle([name for name in existing if name not in early], *arguments)

    vars(logging.config)["_handle_existing_loggers"] = handle_later_loggers


def _on_start(settings: dict[str, Any]) -> None:
    seed = settings["seed"]
    scheduler.seed(seed)
    entropy.seed(seed + 1)
    escapes.start(pid=_FIRST_PID + int(scheduler.random.random() * 30000))
    threads.start()
    garbage.start_bounding()
    if garbage.IS_INCREMENTAL:
        scheduler.make_collections_atomic()
    if settings["forbids_syncs"]:
        escapes.forbid_syncs()
    endpoints.start(settings["name"], settings["addresses"])
    if "is_disk_full" in settings:  # the clients' process has no data directory
        files.start(settings["is_disk_full"])
    os.fchdir(channel.ROOT_FD)
    if settings["covered"] is not None:
        imports.start()
    os.environ.update(settings["environment"], TMPDIR=os.path.join(channel.ROOT, "tmp"))
    sqlite.start()
    sys.path[:0] = filter(None, settings["environment"].get("PYTHONPATH", "").split(":"))
    if settings["covered"] is not None:
        coverage.start(settings["covered"])
        preemption.start(seed, settings["stalls"])
    module, function, *arguments = settings["entry"]
    scheduler.spawn(lambda: getattr(import_module(module), function)(*arguments))


def _run_child(source: _socket.socket) -> NoReturn:
    libc.prctl(_PR_SET_PDEATHSIG, _signal.SIGKILL, 0, 0, 0)
    _signal.signal(_signal.SIGCHLD, _signal.SIG_DFL)
    _, ((_, _, packed),), _, _ = source.recvmsg(1, 256)
    source.close()
    for (fd,), number in zip(struct.iter_unpack("i", packed), PASSED_FDS, strict=True):
        posix.dup2(fd, number)
        posix.close(fd)
    posix.write(channel.CHANNEL_FD, struct.pack("i", posix.getpid()))
    channel.handlers.update(start=_on_start, debug=debugger.stop_at_next_line)
    try:
        scheduler.run_forever()
    except BaseException:  # noqa: BLE001 - a bug in the simulation
        _fail(channel.TRACEBACK_FD)


def _fail(fd: int) -> NoReturn:
    import traceback

    posix.write(fd, traceback.format_exc().encode())
    posix._exit(70)


def _preload(preloads: tuple[tuple[Any, ...], ...], requests: _socket.socket) -> None:
    """Import the modules of ``Image.preloads``. A zygote for nodes reports on each import."""
    is_reported = all(len(entry) == 1 for entry in preloads)
    if is_reported:
        posix.chdir("/proc")  # no import can create files here
    for module, *call in preloads:
        if is_reported:
            requests.send(marshal.dumps(imports.preload(module), channel.MARSHAL_VERSION))
        elif (loaded := import_module(module)) and call:
            getattr(loaded, call[0])(*call[1:])


def main(paths_added: int) -> NoReturn:
    """Load the modules that the first message names, and then fork on request."""
    _disable_address_randomization()
    del sys.path[-paths_added:]
    requests = _socket.socket(fileno=posix.dup2(0, 910))
    source = _socket.socket(fileno=posix.dup2(1, 911))
    errors_fd = posix.dup2(2, 912)
    null = posix.open(os.devnull, os.O_PATH)
    for fd in (0, 1, 2, channel.ROOT_FD):
        posix.dup2(null, fd)
    posix.close(null)
    try:
        paths, preloads, simulates_sqlite = marshal.loads(requests.recv(1 << 20))  # noqa: S302
        _install(simulates_sqlite=simulates_sqlite)
        requests.send(channel.INSTALLED)
        import_module("site").main()
        sys.path[:0] = paths
        escapes.record_tracebacks(errors_fd)
        escapes.forbid_system_calls()
        _preload(preloads, requests)
    except BaseException:  # noqa: BLE001 - reported to the simulator
        _fail(errors_fd)
    _protect_loggers()
    channel.effects.clear()
    _signal.signal(_signal.SIGCHLD, _signal.SIG_IGN)  # the kernel reaps the children
    gc.collect()
    gc.freeze()
    requests.send(b".")
    request, fork, receive = bytearray(1), libc.fork, requests.recv_into
    while receive(request):
        if not fork():
            requests.close()
            _run_child(source)
    posix._exit(0)
