"""Replaces ``_thread`` and ``_queue``, on which ``threading`` and ``concurrent.futures`` build.

``_thread`` is private, and differs between Python versions. This module has the union of what
CPython 3.11 to 3.15 require.
"""

from __future__ import annotations

import _thread
import os
import sys
from _weakref import ref
from collections import deque
from collections.abc import Callable
from types import GenericAlias, ModuleType
from typing import Any, Final

from splitbrain.guest import scheduler
from splitbrain.guest.patching import replace, replace_functions, replace_module
from splitbrain.guest.scheduler import WaitQueue, current_ident


class Lock:
    """A ``threading.Lock``. As on Linux, a released lock goes to any of its waiters."""

    __module__ = "_thread"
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

    def __repr__(self) -> str:
        state = "locked" if self._is_held else "unlocked"
        return f"<{state} _thread.lock object at {id(self):#x}>"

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


class RLock:
    """A ``threading.RLock``."""

    __module__ = "_thread"  # trio checks this
    __slots__ = ("__weakref__", "_count", "_lock", "_owner")
    _lock_class = Lock

    def __init__(self) -> None:
        self._lock = self._lock_class()
        self._owner = self._count = 0

    _at_fork_reinit = __init__

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        ident = current_ident()
        if self._owner != ident:
            if not self._lock.acquire(blocking, timeout):
                return False
            self._owner = ident
        self._count += 1
        return True

    def release(self) -> None:
        if self._owner != current_ident():
            raise RuntimeError("cannot release un-acquired lock")
        self._count -= 1
        if not self._count:
            self._owner = 0
            self._lock.release()

    __enter__ = acquire

    def __exit__(self, *_: object) -> None:
        self.release()

    if sys.version_info >= (3, 14):

        def locked(self) -> bool:
            return self._lock.locked()

    # threading.Condition uses the remaining methods.

    def _is_owned(self) -> bool:
        return self._owner == current_ident()

    def _recursion_count(self) -> int:
        return self._count if self._is_owned() else 0

    def _release_save(self) -> tuple[int, int]:
        saved, self._count = (self._count, self._owner), 1
        self.release()
        return saved

    def _acquire_restore(self, saved: tuple[int, int]) -> None:
        self._lock.acquire()
        self._count, self._owner = saved


class _ImportLock(Lock):
    """A lock of the import system. It is not a preemption point, because imports are frequent."""

    __slots__ = ()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        return self._take(blocking, timeout)

    __enter__ = acquire


class _ReentrantImportLock(RLock):
    __slots__ = ()
    _lock_class = _ImportLock


class Empty(Exception):
    """``queue.Empty``."""

    __module__ = "_queue"


class SimpleQueue:
    """A ``queue.SimpleQueue``. As in CPython, ``put`` never blocks, even in a finalizer."""

    __slots__ = ("__weakref__", "_items", "_waiters")
    __class_getitem__: Any = classmethod(GenericAlias)
    _items: deque[Any]
    _waiters: WaitQueue

    def __new__(cls, /, *arguments: Any, **named: Any) -> SimpleQueue:
        if (arguments or named) and cls.__init__ is object.__init__:
            raise TypeError("SimpleQueue() takes no positional arguments")
        self = object.__new__(cls)  # a subclass does not have to call __init__
        self._items, self._waiters = deque(), {}
        return self

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        self._items.append(item)
        scheduler.wake_all(self._waiters)
        scheduler.preempt()

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        if block and timeout is not None and timeout < 0:
            raise ValueError("'timeout' must be a non-negative number")
        scheduler.preempt()
        deadline_ns = scheduler.deadline_after(timeout) if block and not self._items else None
        while not self._items:
            if not block or timeout == 0 or scheduler.has_passed(deadline_ns):
                raise Empty
            scheduler.wait((self._waiters,), deadline_ns)
        return self._items.popleft()

    def put_nowait(self, item: Any) -> None:
        SimpleQueue.put(self, item)

    def get_nowait(self) -> Any:
        return SimpleQueue.get(self, False)

    def empty(self) -> bool:
        return not self.qsize()

    def qsize(self) -> int:
        scheduler.preempt()
        return len(self._items)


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
    if not callable(function):
        raise TypeError("first arg must be callable")
    if not isinstance(arguments, tuple):
        raise TypeError("2nd arg must be a tuple")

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
    """The state of a joinable thread (since Python 3.13)."""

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


def _current_frames() -> dict[int, Any]:
    frames = {
        ident: thread.gr_frame for ident, thread in scheduler.threads.items() if thread.gr_frame
    }
    return frames | {current_ident(): sys._getframe(1)}


def start() -> None:
    """Give the main thread the native identifier of this process."""
    import threading

    replace(threading.main_thread(), _native_id=os.getpid())


def install() -> None:
    """Replace ``_thread``. ``threading`` must not have been imported."""
    functions: dict[str, Any] = {
        "allocate_lock": Lock,
        "start_new_thread": lambda *arguments: _start_thread(*arguments).ident,
        "get_ident": current_ident,
        "get_native_id": lambda: os.getpid() + current_ident() - scheduler.MAIN_IDENT,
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
        without=(
            *("_excepthook", "_ExceptHookArgs"),  # threading has them in Python
            *("set_name", "_get_name"),  # the name would be that of the one real thread
        ),
        LockType=Lock,
        lock=Lock,
        RLock=RLock,
        _local=Local,
        _ThreadHandle=_ThreadHandle,
    )
    replace_functions(module, **{k: v for k, v in functions.items() if hasattr(_thread, k)})
    replace(module, allocate_lock=Lock)
    replace_functions(sys, _current_frames=_current_frames)
    queues = sys.modules["_queue"] = ModuleType("_queue")
    replace(queues, Empty=Empty, SimpleQueue=SimpleQueue)

    import functools
    import reprlib

    replace(functools, RLock=RLock)  # these two modules were imported earlier
    replace(reprlib, get_ident=current_ident)
    for_imports = type(module)("_thread")
    replace(
        for_imports,
        allocate_lock=_ImportLock,
        RLock=_ReentrantImportLock,
        get_ident=current_ident,
    )
    replace(sys.modules["_frozen_importlib"], _thread=for_imports)
