"""Replaces ``select.select``, ``select.poll`` and ``select.epoll``."""

from __future__ import annotations

import errno
import posix
import select
from collections.abc import Callable, Iterable
from select import EPOLLET, EPOLLONESHOT, POLLERR, POLLHUP, POLLIN, POLLNVAL, POLLOUT, POLLPRI
from typing import Any, Final

from splitbrain.guest import scheduler, stalls
from splitbrain.guest.descriptors import (
    Description,
    close_descriptor,
    fd_of,
    open_descriptor,
    table,
)
from splitbrain.guest.patching import Builtin, os_error, replace_module

_ALWAYS_REPORTED: Final = POLLERR | POLLHUP | POLLNVAL
_DEFAULT_MASK: Final = POLLIN | POLLPRI | POLLOUT

Ready = list[tuple[int, int]]


def _wait_until_ready(
    ready: Callable[[], Ready], watched: Callable[[], list[Description]], timeout: float | None
) -> Ready:
    """Wait until ``ready`` returns something. Closing the watched objects is delayed until then."""
    scheduler.preempt()
    found = ready()
    if found or timeout == 0:
        return found
    deadline_ns = scheduler.deadline_after(timeout)
    descriptions = watched()
    queues = [description.waiters for description in descriptions]
    for description in descriptions:
        description.references += 1
    try:
        while not found and not scheduler.has_passed(deadline_ns):
            scheduler.wait(queues, deadline_ns)
            stalls.delay_wakeup()
            found = ready()
    finally:
        for description in descriptions:
            description.release()
    return found


def _events_of(fd: int) -> int:
    if fd in table:
        return table[fd].events()
    try:
        posix.fstat(fd)
    except OSError:
        return POLLNVAL
    return POLLIN | POLLOUT  # a real file is always ready


def _poll(masks: dict[int, int], timeout: float | None, *, always: int) -> Ready:
    return _wait_until_ready(
        lambda: [
            (fd, events)
            for fd, mask in masks.items()
            if (events := _events_of(fd) & (mask | always))
        ],
        lambda: [table[fd] for fd in masks if fd in table],
        timeout,
    )


def _select(
    reading: Iterable[Any],
    writing: Iterable[Any],
    exceptional: Iterable[Any],
    timeout: float | None = None,
) -> tuple[list[Any], ...]:
    if timeout is not None and timeout < 0:
        raise ValueError("timeout must be non-negative")
    groups = [
        (mask, [(fd_of(file), file) for file in files])
        for mask, files in (
            (POLLIN | POLLHUP | POLLERR, reading),
            (POLLOUT | POLLERR, writing),
            (POLLPRI, exceptional),
        )
    ]
    masks: dict[int, int] = {}
    for mask, files in groups:
        for fd, _ in files:
            masks[fd] = masks.get(fd, 0) | mask
    found = dict(_poll(masks, timeout, always=POLLNVAL))
    if POLLNVAL in found.values():
        raise os_error(errno.EBADF)
    return tuple(
        [file for fd, file in files if found.get(fd, 0) & mask] for mask, files in groups
    )


class Poll:
    """The result of ``select.poll``."""

    def __init__(self) -> None:
        self._masks: dict[int, int] = {}

    def register(self, fd: Any, eventmask: int = _DEFAULT_MASK) -> None:
        self._masks[fd_of(fd)] = eventmask

    def modify(self, fd: Any, eventmask: int) -> None:
        if fd_of(fd) not in self._masks:
            raise os_error(errno.ENOENT)
        self.register(fd, eventmask)

    def unregister(self, fd: Any) -> None:
        del self._masks[fd_of(fd)]

    def poll(self, timeout: float | None = None) -> Ready:
        seconds = None if timeout is None or timeout < 0 else timeout / 1000
        return _poll(dict(self._masks), seconds, always=_ALWAYS_REPORTED)


class _Interest:
    """A descriptor's registration with an epoll instance."""

    __slots__ = ("description", "fd", "instance", "mask")

    def __init__(self, instance: _EpollInstance, fd: int, mask: int) -> None:
        self.instance, self.fd, self.description = instance, fd, table[fd]
        self.mask = mask | POLLERR | POLLHUP

    def __call__(self) -> None:
        self.instance.candidates[self.fd] = self
        self.instance.notify()


class _EpollInstance(Description):
    """The kernel's side of an epoll object.

    Attributes:
        candidates: the registrations that may be ready. Polling does not visit the others.
    """

    def __init__(self) -> None:
        super().__init__()
        self.interests: dict[int, _Interest] = {}
        self.candidates: dict[int, _Interest] = {}

    def add(self, fd: int, mask: int) -> None:
        self.remove(fd)
        interest = self.interests[fd] = _Interest(self, fd, mask)
        interest.description.watchers += (interest,)
        interest()

    def remove(self, fd: int) -> None:
        if (interest := self.interests.pop(fd, None)) is not None:
            watched = interest.description
            watched.watchers = tuple(
                watcher for watcher in watched.watchers if watcher is not interest
            )
            self.candidates.pop(fd, None)

    def close(self) -> None:
        for fd in tuple(self.interests):
            self.remove(fd)

    def events(self) -> int:
        return POLLIN if self._ready() else 0

    def _ready(self) -> Ready:
        found = []
        for fd, interest in tuple(self.candidates.items()):
            events = interest.description.events() & interest.mask
            if events and interest.description.references:
                found.append((fd, events))
            else:
                self.candidates.pop(fd, None)
        return found

    def take_ready(self, limit: int) -> Ready:
        if not self.candidates:
            return []
        found = self._ready()
        if len(found) > 1:  # the kernel's order depends on timing
            found.sort(key=lambda _: scheduler.random.random())
            del found[limit:]
        for fd, _ in found:
            interest = self.interests[fd]
            if interest.mask & EPOLLET:
                del self.candidates[fd]
            if interest.mask & EPOLLONESHOT:
                interest.mask = 0
        return found


class Epoll:
    """A ``select.epoll``."""

    closed = True

    def __init__(self, sizehint: int = -1, flags: int = 0) -> None:
        self._instance = _EpollInstance()
        self._fd = open_descriptor(self._instance)
        self.closed = False

    def fileno(self) -> int:
        if self.closed:
            raise ValueError("I/O operation on closed epoll object")
        return self._fd

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            close_descriptor(self._fd)

    __del__ = close

    def __enter__(self) -> Epoll:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _find(self, file: Any, *, is_registered: bool) -> int:
        self.fileno()
        fd = fd_of(file)
        if fd not in table:
            raise os_error(errno.EBADF if _events_of(fd) == POLLNVAL else errno.EPERM)
        if table[fd] is self._instance:
            raise os_error(errno.EINVAL)
        interest = self._instance.interests.get(fd)
        if (interest is not None and interest.description is table[fd]) != is_registered:
            raise os_error(errno.ENOENT if is_registered else errno.EEXIST)
        return fd

    def register(self, fd: Any, eventmask: int = _DEFAULT_MASK) -> None:
        self._instance.add(self._find(fd, is_registered=False), eventmask)

    def modify(self, fd: Any, eventmask: int) -> None:
        self._instance.add(self._find(fd, is_registered=True), eventmask)

    def unregister(self, fd: Any) -> None:
        self._instance.remove(self._find(fd, is_registered=True))

    def poll(self, timeout: float | None = None, maxevents: int = -1) -> Ready:
        self.fileno()
        if maxevents < 1 and maxevents != -1:
            raise ValueError(f"maxevents must be greater than 0, got {maxevents}")
        instance, limit = self._instance, 1023 if maxevents == -1 else maxevents
        seconds = None if timeout is None or timeout < 0 else timeout
        return _wait_until_ready(
            lambda: instance.take_ready(limit), lambda: [instance], seconds
        )


def install() -> None:
    replace_module(select, select=Builtin("select", _select), poll=Poll, epoll=Epoll)
