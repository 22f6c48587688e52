"""Runs the SQLite library of the ``sqlite3`` module on the simulated operating system.

The library's imports from libc are redirected to the simulated ``os`` and ``time``. Its own Unix VFS
therefore decides what to write and sync, as on a real machine. ``xSetSystemCall`` would not suffice,
because it does not cover ``fsync``. File locks stay real, since SQLite polls them and sleeps.

A thread can block inside SQLite, so SQLite's mutexes are simulated as well. They also keep other
threads away from pointers into that thread's C stack, which is swapped out while it is blocked.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import stat
import sys
from collections.abc import Callable
from ctypes import c_char_p, c_int, c_long, c_uint, c_void_p, string_at
from importlib.util import find_spec
from typing import Any, Final

from splitbrain.guest import native, scheduler
from splitbrain.guest.clocks import sleep
from splitbrain.guest.scheduler import WaitQueue, running_ident, state

_OK, _BUSY = 0, 5
_SYS_STAT, _SYS_LSTAT = 4, 6
_CONFIG_MUTEX: Final = 10
_FIRST_STATIC_MUTEX: Final = 2
_HANDOVER_RATE: Final = 0.1
"""How often a thread yields before it overtakes the waiters of a mutex, so that they do not starve."""
_REQUIRED_IMPORTS: Final = (
    {"open"}, {"close"}, {"read"}, {"write", "pwrite"}, {"ftruncate"}, {"unlink"},
    {"fsync", "fdatasync"}, {"sleep", "usleep", "nanosleep"}, {"gettimeofday"},
    {"PyThread_get_thread_ident"},
)  # fmt: skip
"""One function of each set must have been redirected."""


def _system_call(function: Callable[..., int | None], *, blocks: bool) -> Callable[..., int]:
    """Make a function follow the conventions of libc. C code cannot handle an exception."""

    def call(*arguments: Any) -> int:
        thread = state.thread
        if thread is not None:
            thread.c_depth += 1
        if not blocks:
            state.unpreemptible += 1
        try:
            return function(*arguments) or 0
        except OSError as error:
            ctypes.set_errno(error.errno or errno.EIO)
            return -1
        except BaseException as error:  # noqa: BLE001
            sys.setrecursionlimit(sys.getrecursionlimit() + 50)
            scheduler.escape(f"raised {error!r} inside SQLite")
        finally:
            if not blocks:
                state.unpreemptible -= 1
            if thread is not None:
                thread.c_depth -= 1

    return call


# --- functions of libc ---


def _read(fd: int, buffer: int, size: int) -> int:
    """Read from a file. SQLite seeds its random numbers from ``/dev/urandom``."""
    data = os.read(fd, size)
    ctypes.memmove(buffer, data, len(data))
    return len(data)


def _write(fd: int, buffer: int, size: int) -> int:
    return os.write(fd, string_at(buffer, size))


def _write_at(fd: int, buffer: int, size: int, offset: int) -> int:
    return os.pwrite(fd, string_at(buffer, size), offset)


def _allocate(fd: int, offset: int, size: int) -> int | None:
    try:
        os.posix_fallocate(fd, offset, size)
    except OSError as error:
        return error.errno
    return 0


def _sleep_for(duration: int) -> None:
    seconds, nanoseconds = native.read("qq", duration)
    sleep(seconds + nanoseconds / 1e9)


def _get_time(result: int) -> None:
    now_ns = scheduler.read_clock_ns() + state.wall_offset_ns
    (c_long * 2).from_address(result)[:] = list(divmod(now_ns // 1000, 1_000_000))


def _link_status(path: bytes, result: int) -> None:
    """Hide the same links as ``os.lstat``. The real name of the node's directory is random."""
    call = _SYS_LSTAT if stat.S_ISLNK(os.lstat(path).st_mode) else _SYS_STAT
    native.libc.syscall(call, path, c_void_p(result))  # glibc before 2.33 does not export stat


def _working_directory(buffer: int, size: int) -> int:
    with contextlib.suppress(OSError):
        path = os.getcwdb() + b"\0"
        if len(path) <= size:
            return ctypes.memmove(buffer, path, len(path))
    return 0


def _on_path(function: Callable[..., Any]) -> Callable[..., Any]:
    return lambda path, *rest: function(os.fsdecode(path), *rest)


def _libc_callbacks() -> dict[str, int]:
    def wrap(function: Callable[..., Any], *types: Any, blocks: bool = False) -> int:
        call = _system_call(function, blocks=blocks)
        return native.callback(call, c_long, *types, use_errno=True)

    # Pointers arrive as integers, because creating a pointer object could run finalizers.
    return {
        "open": wrap(_on_path(os.open), c_char_p, c_int, c_int),
        "close": wrap(os.close, c_int),
        "read": wrap(_read, c_int, c_void_p, c_long),
        "write": wrap(_write, c_int, c_void_p, c_long),
        "pwrite": wrap(_write_at, c_int, c_void_p, c_long, c_long),
        "ftruncate": wrap(os.ftruncate, c_int, c_long),
        "posix_fallocate": wrap(_allocate, c_int, c_long, c_long),
        "unlink": wrap(_on_path(os.unlink), c_char_p),
        "mkdir": wrap(_on_path(os.mkdir), c_char_p, c_int),
        "rmdir": wrap(_on_path(os.rmdir), c_char_p),
        "lstat": wrap(_link_status, c_char_p, c_void_p),
        "__lxstat": wrap(lambda _, *rest: _link_status(*rest), c_int, c_char_p, c_void_p),
        "getcwd": wrap(_working_directory, c_void_p, c_long),
        "fsync": wrap(os.fsync, c_int, blocks=True),
        "fdatasync": wrap(os.fdatasync, c_int, blocks=True),
        "sleep": wrap(sleep, c_uint, blocks=True),
        "usleep": wrap(lambda duration_us: sleep(duration_us / 1e6), c_uint, blocks=True),
        "nanosleep": wrap(_sleep_for, c_void_p, blocks=True),
        "gettimeofday": wrap(_get_time, c_void_p, blocks=True),  # polling the clock takes time
    }


# --- mutexes ---


class _Mutex(ctypes.Structure):
    """A recursive mutex. ``contenders`` is the number of threads in ``_enter_contended``."""

    _fields_ = (("owner", c_long), ("count", c_long), ("contenders", c_long))

    def __init__(self) -> None:
        self.waiters: WaitQueue = {}


# SQLite locks a mutex for each value that it returns, so the uncontended cases avoid Python.
_ENTER: Final = (
    "48a1{ident} 483907 7409"  # if the running thread is not the owner:
    "488b0f 480b4f10 750a"  # go to the last line if there is an owner or a contender
    "488907 48ff4708 31c0 c3"  # set the owner, increase the count, and return 0
    "48b8{contended}ffe0"
)
_LEAVE: Final = (
    "48ff4f08 750b"  # decrease the count, and return unless it is 0
    "48832700 48837f1000 7501 c3"  # clear the owner, and return unless there is a contender
    "48b8{contended}ffe0"
)
_GET_IDENT: Final = "48a1{ident} c3"

_mutexes: Final[dict[int, _Mutex]] = {}
"""The mutexes by address."""
_static_mutexes: Final[dict[int, int]] = {}
"""The address of the static mutex of each kind."""


def _new_mutex(kind: int) -> int:
    if kind in _static_mutexes:
        return _static_mutexes[kind]
    mutex = _Mutex()
    address = ctypes.addressof(mutex)
    _mutexes[address] = mutex
    if kind >= _FIRST_STATIC_MUTEX:
        _static_mutexes[kind] = address
    return address


def _free_mutex(address: int) -> None:
    if _mutexes.pop(address).contenders:  # they would use freed memory
        scheduler.escape("closed an SQLite connection that another thread was using")


def _enter_contended(address: int) -> None:
    mutex = _mutexes[address]
    mutex.contenders += 1
    if not mutex.owner and state.can_switch and scheduler.random.random() < _HANDOVER_RATE:
        scheduler.wait((), state.now_ns)
    while mutex.owner:
        scheduler.wait((mutex.waiters,))
    mutex.contenders -= 1
    mutex.owner = running_ident[0]
    mutex.count = 1


def _mutex_methods(ident: int) -> Any:
    """Return a ``sqlite3_mutex_methods``. Only debug builds call its last two functions."""

    def with_fast_path(code: str, contended: Callable[[int], int | None]) -> int:
        slow_path = native.callback(_system_call(contended, blocks=True), c_int, c_void_p)
        return native.machine_code(code, ident=ident, contended=slow_path)

    succeed = native.callback(lambda: _OK, c_int)
    confirm = native.callback(lambda: 1, c_int)
    return (c_void_p * 9)(
        succeed,
        succeed,
        native.callback(_new_mutex, c_void_p, c_int),
        native.callback(_free_mutex, None, c_void_p),
        with_fast_path(_ENTER, _enter_contended),
        with_fast_path(_ENTER, lambda _: _BUSY),
        with_fast_path(_LEAVE, lambda address: scheduler.wake_all(_mutexes[address].waiters)),
        confirm,
        confirm,
    )


# --- installation ---


class _Library:
    """The SQLite library, once it is simulated."""

    simulated: ctypes.CDLL | None = None


def _simulate(module: ctypes.CDLL) -> ctypes.CDLL | None:
    """Redirect the extension module and its SQLite library. Return the library if that succeeds."""
    if not hasattr(module, "sqlite3_os_init"):
        return None
    library = native.library_of(module.sqlite3_os_init)
    redirected = native.redirect(library, _libc_callbacks())
    ident = ctypes.addressof(c_long.from_buffer(running_ident))
    get_ident = native.machine_code(_GET_IDENT, ident=ident)  # for check_same_thread
    redirected |= native.redirect(module, {"PyThread_get_thread_ident": get_ident})
    is_simulated = (
        all(redirected & names for names in _REQUIRED_IMPORTS)
        and library.sqlite3_config(_CONFIG_MUTEX, _mutex_methods(ident)) == _OK
        and library.sqlite3_initialize() == _OK
    )
    return library if is_simulated else None


def _reject_connections(event: str, _: object) -> None:
    if event == "sqlite3.connect":
        scheduler.escape(
            "used an SQLite library that is statically linked into this Python",
            "Use a Python that links SQLite dynamically, or pass --option sim-sqlite=false",
        )


def install() -> None:
    """Simulate SQLite. The other replacements must be installed, and ``sqlite3`` not imported."""
    spec = find_spec("_sqlite3")
    if spec is None:
        return
    if spec.has_location:
        with contextlib.suppress(OSError):  # a program that does not use SQLite can still run
            _Library.simulated = _simulate(ctypes.CDLL(spec.origin))
    if _Library.simulated is None:
        sys.addaudithook(_reject_connections)


def start() -> None:
    """Make SQLite use this process's ``TMPDIR`` and random numbers instead of the zygote's."""
    if _Library.simulated is not None:
        _Library.simulated.sqlite3_os_init()
        _Library.simulated.sqlite3_randomness(0, None)
