"""Holds one call while the background workers run, in an order that every repetition follows.

Which node of a worker gets a job depends on the timing of its polls. The nodes are therefore paused
during the actions, and only the first one is then resumed. The others run once the call is held.
A broker may have given the job to a paused node, so they also run if the first finds no work.
Attempts without faults take the same turns once the workers are known, so that no race fails them.

Production can have any of these orders, so a wrong guess only makes a failure less repeatable.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection

from splitbrain.env.tasks import end_tasks, start_task
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.programs import POLL_S
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.settings import PATIENCE, SweepSettings


class Overtaking:
    """The fault ``overtake`` in one attempt."""

    def __init__(
        self, application: SweptApplication, settings: SweepSettings, traffic: AttemptTraffic
    ) -> None:
        self._application = application
        self._settings = settings
        self._traffic = traffic
        workers = [application.services[name] for name in sorted(traffic.habits.racers)]
        self._firsts = [first for first, *_ in workers]
        self._others = [node for _, *others in workers for node in others]
        self._paused: set[str] = set()
        self._turns: list[asyncio.Task[None]] = []
        self._is_checking = False

    async def prepare(self) -> None:
        """Call this before each action, unless the fault has already struck."""
        if self._firsts:
            await end_tasks(self._turns)
            self._is_checking = False
            await self._pause([*self._firsts, *self._others])
            self._turns = [start_task(self._take_turns())]

    async def _take_turns(self) -> None:
        """An action may wait for a worker, so silence also lets the first ones begin."""
        began_s = time.monotonic()
        while not (self._is_checking or self._is_silent(began_s)):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        await self._let_run(self._firsts)
        await self._resume(self._others)

    async def finish_turns(self) -> bool:
        """Call this before a check. Return whether a worker may have been paused until now."""
        self._is_checking = True
        if not self._turns:
            return False
        await asyncio.wait(self._turns)
        turn = self._turns.pop()
        if not turn.cancelled():
            turn.result()
        return True

    async def hold(self, call: Observed, release: Callable[[], None]) -> None:
        """After a request's own call, the other nodes get their turn once it has been released."""
        await end_tasks(self._turns)
        if call.node in (*self._firsts, *self._others):
            await self._let_run([*self._firsts, *self._others], besides=call.node)
            release()
            return
        await self._let_run(self._firsts)
        await self._pause(self._firsts)
        release()
        if self._others:
            await self._let_run(self._others)
        await self._resume(self._firsts)

    async def close(self) -> None:
        await end_tasks(self._turns)
        await self._resume(list(self._paused))

    async def _let_run(self, nodes: Collection[str], *, besides: str = "") -> None:
        """Resume nodes, and wait until those that poll have done so, and their work has ended."""
        traffic, began_s = self._traffic, time.monotonic()
        await self._resume(nodes)
        pollers = {call.node for call in traffic.all_calls if call.is_poll and call.outcome}
        awaited = pollers.intersection(nodes or self._application.programs) - {besides}
        poll_end_s = began_s + self._settings.period_s + traffic.habits.work_s
        end_s = began_s + PATIENCE * self._settings.period_s
        while (now_s := time.monotonic()) < end_s:
            has_polled = all(traffic.answered_s[node] > began_s for node in awaited)
            if (has_polled or now_s > poll_end_s) and self._is_silent(began_s):
                return
            await asyncio.sleep(POLL_S)

    def _is_silent(self, since_s: float) -> bool:
        return time.monotonic() > max(since_s, self._traffic.active_s) + self._settings.quiet_s

    async def _pause(self, nodes: Collection[str]) -> None:
        for node in sorted(set(nodes) - self._paused):
            self._paused.add(node)
            await self._application.node(node).pause()

    async def _resume(self, nodes: Collection[str]) -> None:
        for node in sorted(self._paused.intersection(nodes)):
            await self._application.node(node).resume()
            self._paused.remove(node)
