"""Decides where and for how long a thread is stalled, so that other threads overtake it.

Computation takes no virtual time, so a thread that only yielded would still finish its request
before the next one arrives. A *stall* therefore lets time pass, as on a busy machine.

A *site* is a line at which CPython can switch threads. Each site is sampled on its own, often at
first and more rarely with each visit. This is the adaptive sampling of LiteRace (Marino et al.,
2009): a race in code that seldom runs gets nearly as much attention as one in a hot loop. A site's
draws depend only on the seed and its own visits, so removing other sites does not shift them.
"""

from __future__ import annotations

import sys
import zlib
from math import log1p, sqrt
from types import CodeType
from typing import Final

from splitbrain.guest import channel, scheduler
from splitbrain.guest.scheduler import state

ALL: Final = "all"
NONE: Final = "none"
EVENT_LOOP: Final = "event-loop"
"""The site at which a thread wakes from ``select``, ``poll`` or ``epoll``."""
_FILE_GAP: Final = 3.0
_SELECTED_GAP: Final = 1.0
_GAPS: Final = {"user": 2.0, "library": 4.0, "standard": 60.0}
"""The mean number of visits until a site's first stall, for each kind of code."""

_BACKOFF: Final = 0.35
"""The gaps of a site grow with this power of its visits."""
_SPARSITIES: Final = (0.7, 1.0, 2.5)
"""Each process multiplies the gaps by one of these."""
_DURATIONS_NS: Final = (300_000, 25_000_000)
"""With CPython's switch interval of 5 ms, five busy threads cause the longest of these stalls."""
_BUSY_LONGEST_NS: Final = 4_000_000
_FAR_FACTOR: Final = 10
"""Code that the user's code has not called has longer gaps, and skips most stalls that are due."""
_STALLED_SHARE: Final = 0.4
_CREDIT_MAX_NS: Final = 60_000_000
"""Any thread is stalled for at most this long plus ``_STALLED_SHARE`` of any period."""
_COLD_VISITS: Final = 10
_SLICE_VISITS: Final = 100_000
_SLICE_NS: Final = 5_000_000
"""A thread that never blocks is stalled for this long after ``_SLICE_VISITS``."""
_LATE_SHARE: Final = 0.15
_LATE_MAX_NS: Final = 5_000_000
_RIVALS_MAX: Final = 2
_FOR_GAP, _FOR_LENGTH, _FOR_SKIP = range(3)
"""The purposes of a site's draws. Stored simulations depend on these numbers."""


class StallSite:
    """A line at which a thread can be stalled.

    Attributes:
        name: ``FILE:FUNCTION+LINES``, which does not count comments and blank lines.
        origin: ``user``, ``library`` or ``standard``.
        countdown: the number of visits until the next stall is due.
        visits: the number of visits, including those of the countdown.
        is_described: whether the explanation of another thread's stall can mention it.
    """

    __slots__ = (
        "backoff",
        "code",
        "countdown",
        "gap",
        "is_described",
        "location",
        "name",
        "origin",
        "seed",
        "visits",
    )

    def __init__(self, name: str, location: str, code: CodeType, origin: str) -> None:
        self.name = name
        self.location = location
        self.code = code
        self.origin = origin
        self.seed = zlib.crc32(name.encode(errors="replace"))
        self.is_described = origin != "standard" or name in _plan.selection
        self.gap = _SELECTED_GAP if name in _plan.selection else _GAPS[origin] * _plan.sparsity
        self.backoff = _BACKOFF
        self.visits = self.countdown = 0

    def draw(self, purpose: int) -> float:
        """Return a number in [0, 1) that depends only on the seeds, the visits and the purpose."""
        mixed = hash((self.visits, self.seed, purpose, _plan.seed))
        return ((mixed ^ mixed >> 29) * 0x9E3779B97F4A7C15 >> 32 & 0xFFFFFFFF) / 2**32


class _Plan:
    """The settings and the budget of this process.

    Attributes:
        credit_ns, credited_ns: the stall time that is left, and when it was last increased.
        until_ns: the end of the latest stall. Stalls that overlap it are free.
        work: the number of visits since time last passed.
    """

    seed = credited_ns = until_ns = work = 0
    credit_ns = float(_CREDIT_MAX_NS)
    sparsity = 1.0
    selection: frozenset[str] = frozenset()


_plan: Final = _Plan()
_sites: Final[dict[str, StallSite]] = {}
stalled: Final[dict[int, dict[StallSite, int]]] = {}
"""For each stalled thread, the sites that other threads have visited meanwhile."""


def start(seed: int, selection: tuple[str, ...]) -> None:
    _plan.seed = seed
    _plan.selection = frozenset(selection)
    _plan.sparsity = _SPARSITIES[int(scheduler.random.random() * len(_SPARSITIES))]


def _is_selected(name: str) -> bool:
    return ALL in _plan.selection or name in _plan.selection


def site_at(file: str, code: CodeType, line: int, origin: str, is_file_call: bool) -> StallSite:
    function = code.co_qualname.replace(".<locals>", "")
    offset = len(
        {number for _, _, number in code.co_lines() if number is not None and number < line}
    )
    name = f"{file}:{function}+{offset}".replace(",", "_")
    if name not in _sites:
        _sites[name] = StallSite(name, f"{file}:{line} in {code.co_name}", code, origin)
        _advance(_sites[name])
    site = _sites[name]
    if is_file_call and site.backoff:  # it releases the GIL, so a switch is likely
        site.gap = _FILE_GAP
        site.backoff = 0.0
        site.visits -= site.countdown
        _advance(site)
    return site


def _advance(site: StallSite, factor: float = 1.0) -> None:
    """Draw the number of visits until the site is due again."""
    site.countdown = 1 + int(
        -log1p(-site.draw(_FOR_GAP)) * factor * site.gap * (1 + site.visits) ** site.backoff
    )
    site.visits += site.countdown
    _plan.work += site.countdown


def draw_duration_ns(site: StallSite, is_near: bool) -> int:
    """Return how long to stall at a site that is due, or 0.

    ``is_near`` is whether the user's code has called it, rather than only a framework.
    """
    is_near = is_near or site.name in _plan.selection
    _advance(site, 1.0 if is_near else _FAR_FACTOR)
    now_ns = state.now_ns
    if elapsed_ns := now_ns - _plan.credited_ns:
        _plan.credit_ns = min(_CREDIT_MAX_NS, _plan.credit_ns + _STALLED_SHARE * elapsed_ns)
        _plan.credited_ns = now_ns
        _plan.work = 0
    elif _plan.work > _SLICE_VISITS:
        return _SLICE_NS
    if not _is_selected(site.name) or len(scheduler.threads) < 2:
        return 0
    is_cold = site.is_described and site.visits - site.countdown <= _COLD_VISITS
    # As the credit runs low, hot sites get shorter stalls, and then fewer of them.
    credit = 1.0 if is_cold else _plan.credit_ns / _CREDIT_MAX_NS
    share = min(1.0, 2 * credit) / (1 if is_near else _FAR_FACTOR)
    shortest_ns, longest_ns = _DURATIONS_NS
    longest_ns = max(_BUSY_LONGEST_NS, int(longest_ns * credit**2))
    length = site.draw(_FOR_LENGTH)
    if is_cold:
        length = sqrt(length)
    duration_ns = int(shortest_ns * (longest_ns / shortest_ns) ** length)
    if site.draw(_FOR_SKIP) < share and _cost_ns(duration_ns) <= _plan.credit_ns:
        return duration_ns
    return 0


def _cost_ns(duration_ns: int) -> int:
    return max(0, duration_ns - max(0, _plan.until_ns - state.now_ns))


def note_visit(site: StallSite) -> None:
    ident = scheduler.current_ident()
    for visited in stalled.values():
        visited.setdefault(site, ident)


def stall(site: StallSite, duration_ns: int) -> None:
    """Stop the current thread, and report the most closely related code that ran meanwhile."""
    ident = scheduler.current_ident()
    visited = stalled[ident] = {}
    _plan.credit_ns = max(0.0, _plan.credit_ns - _cost_ns(duration_ns))
    _plan.until_ns = max(_plan.until_ns, state.now_ns + duration_ns)
    try:
        scheduler.wait((), state.now_ns + duration_ns)
    finally:
        del stalled[ident]
    rivals = [
        (_thread_name(visited[rival]), rival.location) for rival in _closest(site, visited)
    ]
    fields = {
        "site": site.name,
        "origin": site.origin,
        "at": site.location,
        "thread": _thread_name(ident),
    }
    channel.effects.append(("stall", {**fields, "duration_ns": duration_ns, "rivals": rivals}))


def _closest(site: StallSite, visited: dict[StallSite, int]) -> list[StallSite]:
    """Return a site in each of the functions that share the most names with the stalled one."""
    names = set(site.code.co_names)
    code = site.code
    by_function = {id(rival.code): rival for rival in visited}
    if site in visited:
        by_function[id(code)] = site
    ranks = [
        (
            rival.code.co_filename != code.co_filename,
            _GAPS[rival.origin],
            -len(names.intersection(rival.code.co_names)),
            rival.name,
        )
        for rival in by_function.values()
    ]
    return [_sites[name] for _, _, _, name in sorted(ranks)[:_RIVALS_MAX]]


def _thread_name(ident: int) -> str:
    thread = vars(sys.modules["threading"])["_active"].get(ident)
    name = str(getattr(thread, "_name", "Thread-"))
    if name.startswith("Thread-"):
        return f"thread {ident}"
    return f"thread {ident} ({name})"


def delay_wakeup() -> None:
    """Sometimes wake an event loop late, so that several sockets and timers are ready at once.

    The tasks that await them then alternate. The order of callbacks and of timers is unchanged.
    """
    if _is_selected(EVENT_LOOP) and scheduler.random.random() < _LATE_SHARE:
        scheduler.wait((), state.now_ns + int(_LATE_MAX_NS * scheduler.random.random() ** 2))
