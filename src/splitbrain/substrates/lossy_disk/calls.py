"""Holds a program at a disk call, so that a fault can strike exactly before or after that call.

The client sets a *trap*. When a call matches it, the file system does not respond. It has only one
thread, so the node's other threads and processes cannot change the disk either. The hold ends in
one of three ways:

- The caller has been sent SIGKILL. A thread that waits for a FUSE response cannot exit, so the file
  system must respond now, but the thread never runs the program's code again. A call that was held
  *before* it took effect is discarded. The node's other processes may not have been killed yet, so
  their calls are held and discarded in the same way.
- The client removes the trap, or disconnects. The call continues normally.
- The trap's ``hold_s`` has passed. The call continues normally.

This module never sends a signal, because any process on the machine could be the caller.
"""

from __future__ import annotations

import errno
import glob
import os
import re
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Literal

import msgspec

from splitbrain.env.random import Random

Side = Literal["before", "after"]
_Site = tuple[str, str]
"""The kind and the pattern of a call. Calls are counted by site."""

_POLL_S = 0.002
_STEADY_RATIO = 10
"""A call is steady, as opposed to rare, if the most frequent call is at most this much more common."""
_STEADY_PENALTY = 2
"""A steady call gets its first turn once the rare calls have been used this many times."""
_VARIABLE_PART = re.compile(r"[0-9a-fA-F]*[0-9][0-9a-fA-F]*")
_PENDING_SIGNALS = re.compile(rb"^(?:SigPnd|ShdPnd):\s*(\w+)", re.MULTILINE)


class Call(msgspec.Struct, frozen=True):
    """One request to the file system.

    Attributes:
        kind: ``write``, ``fsync``, ``rename``, ``truncate``, ``create`` or ``unlink``.
        path: the file, relative to the mount point, which is itself called ``.``.
        source: for a rename, the file's old path.
    """

    kind: str
    path: str
    source: str = ""

    @property
    def pattern(self) -> str:
        """A pattern that also matches the file's successors, whose names have other numbers.

        >>> Call("write", "wal/000a-1f.log").pattern
        'wal/*-*.log'
        """
        return _pattern_of(self.path)

    def point(self, side: Side) -> str:
        """Return the trigger point that selects calls like this one."""
        return f"{side}-{self.kind}({self.pattern})"


@lru_cache(maxsize=256)
def _pattern_of(path: str) -> str:
    return _VARIABLE_PART.sub("*", glob.escape(path))


class Trap(msgspec.Struct, frozen=True, kw_only=True):
    """The calls that a fault waits for.

    Attributes:
        kind, side, pattern: restrict the calls that match, unless they are empty.
        skipped: the calls that do not match, as returned by ``Call.point``.
        count: which of the matching calls to hold. With 0, rare calls are preferred instead.
        patience_s: about how long to wait for a rare call before any matching call is accepted.
        seed: chooses between calls that are equally preferable.
        hold_s: the longest time for which the call is held.
    """

    kind: str = ""
    side: str = ""
    pattern: str = ""
    skipped: tuple[str, ...] = ()
    count: int = 1
    patience_s: float = 0.0
    seed: int = 0
    hold_s: float = 0.0

    def matches_kind(self, call: Call, side: Side) -> bool:
        return self.kind in ("", call.kind) and self.side in ("", side)

    def matches(self, call: Call, side: Side) -> bool:
        if not self.matches_kind(call, side) or (
            self.skipped and call.point(side) in self.skipped
        ):
            return False
        return not self.pattern or any(
            fnmatchcase(name, self.pattern)
            for path in filter(None, (call.path, call.source))
            for name in (path, path.rpartition("/")[2])
        )


class Hit(msgspec.Struct, kw_only=True):
    """A call that has been held.

    Attributes:
        trap: the position of the matching trap among those that were set together.
        number: how many calls of this kind, side and pattern have occurred since the trap was set.
        killed: whether the caller was killed while the call was held.
    """

    trap: int
    call: Call
    side: Side
    number: int = 1
    killed: bool = False


class _Watch:
    """The traps of one fault. The first one that matches disables the others."""

    def __init__(self, traps: Sequence[Trap], now_s: float) -> None:
        self.traps = traps
        self.began_s = now_s
        self.serving_since_s: float | None = None
        self.matches: Counter[tuple[int, Side]] = Counter()
        self.seen: Counter[tuple[Call, Side]] = Counter()
        self.hit: Hit | None = None
        self.hold_until_s = 0.0

    def number(self, call: Call, side: Side) -> int:
        """Return the ``count`` with which a trap for the call's pattern would select this call."""
        trap = Trap(kind=call.kind, side=side, pattern=call.pattern)
        return sum(count for seen, count in self.seen.items() if trap.matches(*seen))


class Traps:
    """Counts the calls of one node, and selects those that match a trap. Methods are thread-safe.

    The simulator also uses this class, with virtual time as the monotonic clock ``now_s``.

    Attributes:
        is_enabled: whether the file system must report its calls.
    """

    def __init__(self, now_s: Callable[[], float]) -> None:
        self.is_enabled = False
        self._now_s = now_s
        self._lock = threading.Lock()
        self._watches: dict[str, _Watch] = {}
        self._counts: Counter[_Site] = Counter()
        self._top_count = 0
        self._uses: Counter[tuple[_Site, str]] = Counter()

    def set_traps(self, name: str, traps: Sequence[Trap]) -> None:
        """Start counting calls, and hold the first one that matches any of ``traps``."""
        with self._lock:
            self.is_enabled = True
            if traps:
                self._watches[name] = _Watch(traps, self._now_s())

    def hit(self, name: str) -> Hit | None:
        with self._lock:
            return self._watches[name].hit if name in self._watches else None

    def remove_traps(self, name: str, *, used: bool = False) -> Hit | None:
        """Let the held call continue, and return it. ``used`` means that it triggered a fault."""
        with self._lock:
            watch = self._watches.pop(name, None)
            hit = None if watch is None else watch.hit
            if hit is not None and used:
                self._uses[(hit.call.kind, hit.call.pattern), hit.side] += 1
            return hit

    def remove_all(self) -> None:
        with self._lock:
            self._watches.clear()

    def count(self, call: Call) -> None:
        site = call.kind, call.pattern
        with self._lock:
            self._counts[site] += 1
            self._top_count = max(self._top_count, self._counts[site])
            for watch in self._watches.values():
                if watch.serving_since_s is None and self._is_steady(site):
                    watch.serving_since_s = self._now_s()

    def select(self, call: Call, side: Side, can_hold: Callable[[], bool]) -> str | None:
        """Return the name of the traps that must hold this call, if any, and record the hit."""
        selected = None
        with self._lock:
            for name, watch in self._watches.items():
                watch.seen[call, side] += 1
                for number, trap in enumerate(() if watch.hit else watch.traps):
                    # Calls that another fault takes are also counted.
                    if self._is_due(watch, number, call, side) and not selected and can_hold():
                        watch.hit = Hit(
                            trap=number, call=call, side=side, number=watch.number(call, side)
                        )
                        watch.hold_until_s = self._now_s() + trap.hold_s
                        selected = name
        return selected

    def can_skip(self, call: Call, side: Side) -> bool:
        """Whether every trap can do without the next repetition of a call, even after a rename.

        A trap without a count can take any later repetition of a steady call instead.
        """
        with self._lock:
            return not any(
                trap.matches_kind(call, side)
                and (trap.count or not self._is_steady((call.kind, call.pattern)))
                for watch in self._watches.values()
                for trap in watch.traps
            )

    def _is_due(self, watch: _Watch, number: int, call: Call, side: Side) -> bool:
        trap = watch.traps[number]
        if not trap.matches(call, side):
            return False
        watch.matches[number, side] += 1
        if trap.count:
            return watch.matches[number, side] >= trap.count
        return self._is_preferred(watch, trap, call, side)

    def _is_preferred(self, watch: _Watch, trap: Trap, call: Call, side: Side) -> bool:
        """Whether a trap that prefers rare calls has waited long enough to accept this call.

        The rare calls that have triggered the fewest faults are accepted first, so successive faults
        work through all of them. Each additional use halves the patience that is left at the time
        when a call is accepted.

        The wait begins with a steady call, which shows that the node is in service. The calls during
        its recovery are rare too, but a node that is always killed there never serves a client.
        """
        now_s = self._now_s()
        if watch.serving_since_s is None:
            return now_s - watch.began_s >= 2 * trap.patience_s
        site = call.kind, call.pattern
        fewest = min(
            self._rank(trap, known, trap.side or "before")
            for known in self._counts
            if known == site or (trap.kind in ("", known[0]) and not trap.pattern)
        )
        excess = max(self._rank(trap, site, side) - fewest, 1 if self._is_steady(site) else 0)
        share = 1 - 0.5**excess + _jitter(trap.seed, site, side)
        return now_s - watch.serving_since_s >= trap.patience_s * share

    def _rank(self, trap: Trap, site: _Site, side: str) -> int:
        """Return how often a call has been used, plus penalties for being less promising."""
        # Before the next call, the disk is in the same state, and more may have been acknowledged.
        is_redundant = side == "after" and not trap.side
        rank = self._uses[site, side]
        if is_redundant:
            rank += 1
        if self._is_steady(site):
            rank += _STEADY_PENALTY
        return rank

    def _is_steady(self, site: _Site) -> bool:
        return self._counts[site] * _STEADY_RATIO >= self._top_count


@lru_cache(maxsize=256)
def _jitter(seed: int, site: _Site, side: Side) -> float:
    return Random(seed).stream(*site, side).random() / 8


class Calls(Traps):
    """Blocks the FUSE file system at the calls that match a trap."""

    def __init__(self) -> None:
        super().__init__(time.monotonic)

    def reach(self, call: Call, side: Side, thread: int) -> None:
        """Hold the file system if a trap matches, or if the node is being killed at another call.

        Raises:
            OSError: the caller was killed, and the call must not take effect.
        """
        if side == "before":
            self.discard_if_crashing(thread)
        name = self.select(call, side, lambda: _is_program(thread) and not _is_killed(thread))
        if name is not None and self._hold(name, thread) and side == "before":
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def discard_if_crashing(self, thread: int) -> None:
        """If the node is being killed at an earlier call, wait for that, and raise OSError."""
        with self._lock:
            names = [
                name for name, watch in self._watches.items() if watch.hit and watch.hit.killed
            ]
        if names and _is_program(thread) and self._hold(names[0], thread):
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def _hold(self, name: str, thread: int) -> bool:
        """Wait until the hold ends, and return whether the thread has been killed."""
        while True:
            with self._lock:
                watch = self._watches.get(name)
                if watch is None or watch.hit is None or time.monotonic() > watch.hold_until_s:
                    return False
                if _is_killed(thread):
                    watch.hit.killed = True
                    return True
            time.sleep(_POLL_S)


def _is_program(thread: int) -> bool:
    """Whether the caller is neither the kernel nor splitbrain, which could not end its own hold.

    The kernel has the ID 0. It writes the pages that programs have changed in shared mappings.
    """
    return bool(thread) and not os.path.exists(f"/proc/{os.getppid()}/task/{thread}")


def _is_killed(thread: int) -> bool:
    """Whether the thread has exited, or will exit as soon as it leaves the kernel."""
    try:
        with open(f"/proc/{thread}/status", "rb") as file:
            masks = _PENDING_SIGNALS.findall(file.read())
    except (FileNotFoundError, ProcessLookupError):
        return True
    return any(int(mask, 16) >> (signal.SIGKILL - 1) & 1 for mask in masks)
