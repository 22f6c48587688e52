"""Reads the application's state at the beginning and the end of one attempt's test."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from splitbrain.campaigns.sweep.applications.application import SweptApplication
from splitbrain.campaigns.sweep.calls import AttemptSchedule
from splitbrain.campaigns.sweep.observing.traffic import AttemptTraffic
from splitbrain.campaigns.sweep.states.changes import StateChange
from splitbrain.campaigns.sweep.states.reading import (
    ApplicationState,
    change_between,
    read_state,
)

_QUEUES_MAX: Final = 100
"""Names that differ in each attempt must not accumulate."""


class StateObserver:
    """Its methods do nothing unless it ``is_enabled``.

    Attributes:
        idle: what has changed while the application was watched before the test, if it was.
        change: what has changed since the first action, once the test has ended.
    """

    def __init__(
        self,
        application: SweptApplication,
        traffic: AttemptTraffic,
        schedule: AttemptSchedule,
        *,
        is_enabled: bool,
    ) -> None:
        self._application = application
        self._traffic = traffic
        self._schedule = schedule
        self._is_enabled = is_enabled
        self._beginning: ApplicationState | None = None
        self.idle: StateChange | None = None
        self.change: StateChange | None = None

    async def begin(self) -> None:
        """Begin the idle period or the test."""
        if self._is_enabled:
            # Equal attempts show which numbers are times, but only if the clock has advanced.
            ended_s = self._traffic.habits.first_ended_s.get(self._schedule, 0.0)
            await asyncio.sleep(max(0.0, ended_s + 1 - time.monotonic()))
            self._beginning = await self._read()

    async def end_idle_period(self) -> None:
        self.idle = await self._change()

    async def end_test(self) -> None:
        if self._traffic.is_armed:
            self.change = await self._change()
        if self.change is not None:
            self.change.add_calls(self._traffic.calls)
            if not (self._schedule.steps or self._schedule.order):
                self._traffic.habits.first_ended_s.setdefault(self._schedule, time.monotonic())

    async def _change(self) -> StateChange | None:
        beginning, self._beginning = self._beginning, None
        if beginning is None:
            return None
        return await asyncio.to_thread(change_between, beginning, await self._read())

    async def _read(self) -> ApplicationState:
        named = {call.details.queue for call in self._traffic.all_calls if call.details.queue}
        queues = self._traffic.habits.queues
        queues.update(name for name in named if len(queues) < _QUEUES_MAX)
        return await read_state(self._application, sorted(queues | named))
