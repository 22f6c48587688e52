"""Runs concurrent requests one call at a time, in a given order.

Only one request runs at any moment, so a new call belongs to it, whichever pooled connection carries
the call. A request that waits for a lock is set aside. If the lock is in a database, the reply is
held when it arrives, until it is that request's turn again.

A call that is attributed to the wrong request makes the order less repeatable, but never causes a
false alarm, because the application could have produced any order by itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.sweeps.applications.application import SweptApplication, are_busy
from splitbrain.sweeps.applications.probing import children_of, with_descendants
from splitbrain.sweeps.calls import CLIENT, Observed, RaceChoice
from splitbrain.sweeps.observing.traffic import AttemptTraffic

_LOCK_WAIT_S: Final = 0.1
"""A call to a server that has been asleep for this long is assumed to wait for a lock."""
_HIDDEN_WAIT_S: Final = 1.0
"""The same for a wait inside a program, which could also be a sleep."""
_BUSY_MAX_S: Final = 10.0
_REPEATS: Final = 2
"""Further repetitions of a call in one turn are not preempted, because they may be a spin lock."""
_SPIN_S: Final = 0.5


@dataclass(eq=False)
class _Actor:
    """One of the requests.

    Attributes:
        steps: what it can do next, each with its call, if it is one.
        calls: its calls that have been forwarded, and have no reply yet.
    """

    letter: str
    thread: threading.Thread
    steps: deque[tuple[Observed | None, Callable[[], None]]]
    calls: set[Observed] = field(default_factory=set)
    has_started: bool = False
    has_called: bool = False
    is_blocked: bool = False
    is_done: bool = False

    def may_have_caused(self, call: Observed) -> bool:
        """Whether it is running, and the caller is the test or a node that it is waiting for."""
        if not self.has_started or self.is_done:
            return False
        return call.node == CLIENT or any(pending.target == call.node for pending in self.calls)


class Race:
    """One call of ``Sweep.race``.

    Args:
        threads: that of each request, by its letter. The race starts them.
        order: the letters to choose, for all races of the attempt. After them, a request continues
            for as long as it can.
        choices: the choices that the attempt has made, to which this race adds its own.
        orders_files: whether a request can also be interrupted before a change to a file.
    """

    def __init__(
        self,
        application: SweptApplication,
        traffic: AttemptTraffic,
        threads: dict[str, threading.Thread],
        order: str,
        choices: list[RaceChoice],
        *,
        orders_files: bool = False,
    ) -> None:
        self._orders_files = orders_files
        self._application = application
        self._traffic = traffic
        self._order = order
        self._choices = choices
        self._actors = {
            letter: _Actor(letter, thread, deque([(None, thread.start)]))
            for letter, thread in threads.items()
        }
        self._current: _Actor | None = None
        self._repeats = Counter[Name]()
        self._spin_began_s = 0.0
        self._changed = asyncio.Event()

    def finish(self, letter: str) -> None:
        """Record that a request's function has returned."""
        actor = self._actors[letter]
        actor.is_done = True
        # A request that waited for this one's mutex may have made its call in the meantime.
        heir = next(filter(self._waits_in_program, self._actors.values()), None)
        if heir is not None:
            heir.steps += actor.steps
            heir.is_blocked = not heir.steps
            actor.steps.clear()
        while actor.steps:
            _, step = actor.steps.popleft()
            step()
        self._changed.set()

    def hold(self, side: str, call: Observed, proceed: Callable[[], None]) -> None:
        """Take over a held call. ``proceed`` forwards it."""
        self._changed.set()
        actor = self._owner(call) if side == "request" else self._actors.get(call.actor)
        if actor is None:
            proceed()
        elif side == "request":
            self._hold_request(actor, call, proceed)
        else:
            actor.calls.discard(call)
            if actor.is_blocked and self._is_at_server(call):
                actor.steps.append((None, proceed))
                actor.is_blocked = False
            else:
                proceed()

    def _hold_request(self, actor: _Actor, call: Observed, proceed: Callable[[], None]) -> None:
        def forward() -> None:
            if call in self._traffic.pending.values():
                actor.calls.add(call)
            proceed()

        call.actor = actor.letter
        actor.is_blocked = False
        if actor.has_called:
            actor.steps.append((call, forward))
        else:  # the same step as its start
            actor.has_called = True
            forward()

    def _owner(self, call: Observed) -> _Actor | None:
        """Return the request that has caused a call, or None for a background call.

        That is the current request, unless it is held or already has a call from the same node.
        One that was waiting inside a program has then probably woken up.
        """
        candidates = [actor for actor in self._actors.values() if actor.may_have_caused(call)]
        if call.is_idle or (call.is_file and not self._orders_files) or not candidates:
            return None
        current = self._current
        if current in candidates:
            has_other_call = any(pending.node == call.node for pending in current.calls)
            if not current.steps and not has_other_call:
                return current
        for actor in candidates:
            if self._waits_in_program(actor):
                return actor
        return current if current in candidates else candidates[0]

    def _is_at_server(self, call: Observed) -> bool:
        return not call.is_file and call.target not in self._application.programs

    def _waits_in_program(self, actor: _Actor) -> bool:
        is_waiting = actor.is_blocked and not actor.is_done
        return is_waiting and not any(map(self._is_at_server, actor.calls))

    async def run(self) -> None:
        """Schedule the requests until all have returned."""
        actors = self._actors.values()
        while not all(actor.is_done for actor in actors):
            enabled = [actor for actor in actors if actor.steps]
            if not enabled:
                await self._await_change(_HIDDEN_WAIT_S)  # for example, a deadlock detector
                continue
            actor = self._choose(enabled)
            if actor is not self._current:
                self._repeats.clear()
            self._current = actor
            actor.has_started = True
            actor.is_blocked = False
            call, step = actor.steps.popleft()
            if call is not None:
                self._repeats[call.name] += 1
                if self._repeats[call.name] <= _REPEATS:
                    self._spin_began_s = time.monotonic()
            step()
            await self._await_step(actor, _HIDDEN_WAIT_S)
            for other in actors:  # the step may have released a lock
                if other.is_blocked and other is not actor:
                    await self._await_step(other, _LOCK_WAIT_S)

    def _choose(self, enabled: Sequence[_Actor]) -> _Actor:
        """Return the request that continues, and record the choice if an order can change it."""
        current = self._current if self._current in enabled else None
        if current and self._is_repeating(current):
            others = [actor for actor in enabled if actor is not current and actor.has_started]
            is_spinning = others and time.monotonic() > self._spin_began_s + _SPIN_S
            return others[0] if is_spinning else current
        if len(enabled) == 1:
            return enabled[0]
        letters = "".join(actor.letter for actor in enabled)
        chosen = current or enabled[0]
        position = len(self._choices)
        if position < len(self._order) and self._order[position] in letters:
            chosen = self._actors[self._order[position]]
        choice = RaceChoice(chosen.letter, letters, current.letter if current else "")
        next_call = current.steps[0][0] if current else None
        if next_call is not None and (next_call.writes or next_call.may_write):
            choice = choice._replace(next_change=next_call.name)
        self._choices.append(choice)
        return chosen

    def _is_repeating(self, actor: _Actor) -> bool:
        next_call, _ = actor.steps[0]
        return next_call is not None and self._repeats[next_call.name] >= _REPEATS

    async def _await_step(self, actor: _Actor, hidden_wait_s: float) -> None:
        """Wait until a request has reached its next call, has returned, or is blocked."""
        began_s = time.monotonic()
        progress_s = began_s
        calls = set(actor.calls)
        while not actor.is_done:
            servers = {call.target for call in actor.calls if self._is_at_server(call)}
            if actor.steps and not servers:
                return
            now_s = time.monotonic()
            if actor.calls != calls:
                calls = set(actor.calls)
                progress_s = now_s
            wait_s = progress_s + (_LOCK_WAIT_S if servers else hidden_wait_s) - now_s
            if wait_s > 0:
                await self._await_change(wait_s)
            elif now_s < began_s + _BUSY_MAX_S and await self._is_working(actor, servers):
                progress_s = time.monotonic()
            elif actor.calls == calls:
                actor.is_blocked = not (actor.steps or actor.is_done)
                return

    async def _is_working(self, actor: _Actor, servers: set[str]) -> bool:
        """Whether a request computes instead of waiting, as a command does while it starts."""
        if servers:
            return await self._application.is_busy(servers)
        if await are_busy(with_descendants(children_of(actor.thread))):
            return True
        return await self._application.is_busy(self._application.programs)

    async def _await_change(self, timeout_s: float) -> None:
        self._changed.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._changed.wait()
