"""Replaces ``_thread``, on which ``threading``, ``queue`` and ``concurrent.futures`` build.

``_thread`` is private, and differs between Python versions. This module has the union of what
CPython 3.11 to 3.13 require.
"""

from __future__ import annotations

import _thread
import sys
from _weakref import ref
from collections.abc import Callable
from typing import Any, Final

from splitbrain.guest import scheduler
from splitbrain.guest.patching import Builtin, replace, replace_module
from splitbrain.guest.scheduler import WaitQueue, current_ident


class Lock:
    """A ``threading.Lock``. As on Linux, a released lock goes to any of its waiters."""

    __slots__ = ("__weakref__", "_is_held", "_waiters")

    def __init__(self) -> None:
        self._is_held = False
        self._waiters: WaitQueue = {}

    _at_fork_reinit = __init__

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if timeout != -1:
            _check_timeout(blocking, timeout)
        scheduler.preempt()
        return self._take(blocking, timeout)

    def _take(self, blocking: bool, timeout: float) -> bool:
        if self._is_held:
            if not blocking or not timeout:
                return False
            deadline_ns = scheduler.deadline_after(None if timeout < 0 else timeout)
            while self._is_held:
                if scheduler.has_passed(deadline_ns):
                    return False
                scheduler.wait((self._waiters,), deadline_ns)
        self._is_held = True
        return True

    def release(self) -> None:
        if not self._is_held:
            raise RuntimeError("release unlocked lock")
        self._is_held = False
        if self._waiters:
            scheduler.wake_all(self._waiters)

    def locked(self) -> bool:
        return self._is_held

    __enter__ = acquire_lock = acquire
    release_lock, locked_lock = release, locked

    def __exit__(self, *_: object) -> None:
        self.release()


def _check_timeout(blocking: bool, timeout: float) -> None:
    if not blocking:
        raise ValueError("can't specify a timeout for a non-blocking call")
    if not timeout >= 0:
        raise ValueError("timeout value must be a non-negative number")
    if timeout > _thread.TIMEOUT_MAX:
        raise OverflowError("timeout value is too large")


class _ImportLock(Lock):
    """A lock of the import system. It is not a preemption point, because imports are frequent."""

    __slots__ = ()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        return self._take(blocking, timeout)

    __enter__ = acquire


class Local:
    """A ``threading.local``."""

    __slots__ = ("__dict__", "__weakref__", "_local_arguments", "_local_by_thread")

    def __new__(cls, /, *arguments: Any, **named: Any) -> Local:
        if (arguments or named) and cls.__init__ is object.__init__:
            raise TypeError("Initialization arguments are not supported")
        self = object.__new__(cls)
        object.__setattr__(self, "_local_arguments", (arguments, named))
        object.__setattr__(self, "_local_by_thread", {})
        _new_attributes(self)  # Python calls __init__ for the creating thread
        return self

    def __getattribute__(self, name: str) -> Any:
        _select_attributes(self)
        return object.__getattribute__(self, name)

    def __setattr__(self, name: str, value: Any) -> None:
        _select_attributes(self)
        object.__setattr__(self, name, value)

    def __delattr__(self, name: str) -> None:
        _select_attributes(self)
        object.__delattr__(self, name)


def _select_attributes(local: Local) -> None:
    attributes = object.__getattribute__(local, "_local_by_thread").get(current_ident())
    if attributes is not None:
        object.__setattr__(local, "__dict__", attributes)
        return
    _new_attributes(local)
    arguments, named = object.__getattribute__(local, "_local_arguments")
    type(local).__init__(local, *arguments, **named)


def _new_attributes(local: Local) -> None:
    ident, reference = current_ident(), ref(local)
    attributes: dict[str, Any] = {}
    object.__getattribute__(local, "_local_by_thread")[ident] = attributes
    object.__setattr__(local, "__dict__", attributes)

    def discard() -> None:
        if (alive := reference()) is not None:
            object.__setattr__(alive, "__dict__", {})
            del object.__getattribute__(alive, "_local_by_thread")[ident]

    if ident != scheduler.MAIN_IDENT:
        scheduler.threads[ident].on_exit.append(discard)


def _start_thread(
    function: Callable[..., object], arguments: Any = (), named: Any = None
) -> scheduler.Thread:
    def run() -> None:
        try:
            function(*arguments, **(named or {}))
        except SystemExit:
            pass
        except BaseException as error:  # noqa: BLE001 - reported as CPython does
            sys.stderr.write(f"Exception ignored in thread started by {function!r}\n")
            sys.__excepthook__(type(error), error, error.__traceback__)

    return scheduler.spawn(run)


def _set_sentinel() -> Lock:
    """Return a lock that is released when the current thread ends (Python 3.11 and 3.12)."""
    lock = Lock()

    def release() -> None:
        if lock.locked():
            lock.release()

    if (ident := current_ident()) != scheduler.MAIN_IDENT:
        scheduler.threads[ident].on_exit.insert(0, release)
    return lock


class _ThreadHandle:
    """The state of a joinable thread (Python 3.13)."""

    def __init__(self, ident: int = 0) -> None:
        self.ident = ident
        self._is_done = False
        self._waiters: WaitQueue = {}

    def is_done(self) -> bool:
        return self._is_done

    def _set_done(self) -> None:
        self._is_done = True
        _non_daemons.pop(self, None)
        scheduler.wake_all(self._waiters)

    def join(self, timeout: float | None = None) -> None:
        if not self.ident:
            raise RuntimeError("thread not started")
        if self.ident == current_ident() and not self._is_done:
            raise RuntimeError("Cannot join current thread")
        deadline_ns = scheduler.deadline_after(None if timeout == -1 else timeout)
        while not self._is_done and not scheduler.has_passed(deadline_ns):
            scheduler.wait((self._waiters,), deadline_ns)


_non_daemons: Final[dict[_ThreadHandle, None]] = {}


def _start_joinable_thread(
    function: Callable[[], object], handle: _ThreadHandle | None = None, daemon: bool = True
) -> _ThreadHandle:
    handle = handle or _ThreadHandle()
    thread = _start_thread(function)
    handle.ident = thread.ident
    thread.on_exit.append(handle._set_done)
    if not daemon:
        _non_daemons[handle] = None
    return handle


def _join_non_daemons() -> None:
    while _non_daemons:
        next(iter(_non_daemons)).join()


def install() -> None:
    """Replace ``_thread``, and import ``threading`` on top of it."""
    functions: dict[str, Any] = {
        "allocate_lock": Lock,
        "start_new_thread": lambda *arguments: _start_thread(*arguments).ident,
        "get_ident": current_ident,
        "get_native_id": current_ident,
        "_count": lambda: max(0, len(scheduler.threads) - 1),
        "interrupt_main": lambda *_: scheduler.escape("interrupted its main thread"),
        "_set_sentinel": _set_sentinel,
        "start_joinable_thread": _start_joinable_thread,
        "_make_thread_handle": _ThreadHandle,
        "_get_main_thread_ident": lambda: scheduler.MAIN_IDENT,
        "_shutdown": _join_non_daemons,
    }
    module = replace_module(
        _thread,
        without=("RLock", "_excepthook", "_ExceptHookArgs"),  # threading has them in Python
        LockType=Lock,
        lock=Lock,
        _local=Local,
        _ThreadHandle=_ThreadHandle,
        **{name: Builtin(name, it) for name, it in functions.items() if hasattr(_thread, name)},
    )
    replace(module, allocate_lock=Lock, get_ident=staticmethod(current_ident))
    sys.modules["_queue"] = None  # type: ignore[assignment] # it blocks in C

    import threading

    reentrant_lock = vars(threading)["_PyRLock"]
    replace(module, RLock=reentrant_lock)

    class ReentrantImportLock(reentrant_lock):  # type: ignore[misc,valid-type]
        def __init__(self) -> None:
            super().__init__()
            self._block = _ImportLock()

    for_imports = type(module)("_thread")
    replace(
        for_imports,
        allocate_lock=_ImportLock,
        RLock=ReentrantImportLock,
        get_ident=current_ident,
    )
    replace(sys.modules["_frozen_importlib"], _thread=for_imports)
