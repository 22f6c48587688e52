"""The part of an attempt before the test, in which the programs start and may get a fault.

A program's *startup* lasts from its launch until it is ready. Its ``setup`` and the services that
depend on it come afterward, so that a fault never reaches them.

A timer may write just after that. The startup is therefore *extended* while a fault waits for its
call, and in the one recording that looks for such writes.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Mapping
from typing import Final

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.faults import AttemptFaults
from splitbrain.sweeps.attempts.programs import GAP_S, POLL_S, Programs
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.settings import LONG_START
from splitbrain.systems.stack.running import Launch

_LINGER_S: Final = 6.0
"""The least time by which a startup is extended. The first attempt watches almost that long."""


class AttemptStartup:
    """Starts the application for one attempt.

    Args:
        recovery_s: how long the programs may take to continue their startup after a fault.
        ready_s: how long they may take to start without making progress.
        extended: the services whose startup is extended although no fault is waiting.

    Attributes:
        abandoned: the programs for which the start has stopped waiting. Their setup has not run.
    """

    def __init__(
        self,
        application: SweptApplication,
        programs: Programs,
        faults: AttemptFaults,
        traffic: AttemptTraffic,
        *,
        recovery_s: float,
        ready_s: float,
        extended: Collection[str],
    ) -> None:
        self._application = application
        self._programs = programs
        self._faults = faults
        self._traffic = traffic
        self._usual = traffic.habits.start
        self._recovery_s = recovery_s
        self._ready_s = ready_s
        self._extended = extended
        self.launched_ns = 0
        self.abandoned: set[str] = set()
        self._has_fault = any(step.point.is_startup for step in faults.waiting)

    async def run(self, *, may_preload: bool) -> None:
        """Return when the test can begin, or raise NodeFailed if a program fails without a fault."""
        await self._application.start(self._start_service, may_preload=may_preload)
        if nodes := self._programs.launched:  # a program may continue to start after a setup
            if await self._settle(nodes, self._usual.prelude, GAP_S):
                self._programs.forget_exits()
            self._learn(nodes, self._usual.prelude, with_files=True)
        if not self._has_fault:
            for node, took_s in self._programs.took_s.items():
                self._usual.took_s[node] = max(self._usual.took_s.get(node, 0), took_s)
        self._traffic.end_startup()

    async def _start_service(self, launches: Mapping[str, Launch]) -> bool:
        if not self.launched_ns:
            self.launched_ns = self._traffic.time_ns()
        self._traffic.starting.update(launches)
        for node, launch in launches.items():
            self._programs.launch(node, launch)
        is_ready = await self._settle(launches, self._usual.startup, 0)
        if not is_ready:
            self.abandoned.update(launches.keys() & self._programs.starting)
        self._learn(launches, self._usual.startup)
        self._traffic.starting.difference_update(launches)
        return is_ready

    def _learn(
        self, nodes: Collection[str], usual: dict[str, set[Name]], *, with_files: bool = False
    ) -> None:
        if self._has_fault or self._extended:
            return
        for node in nodes:
            names = self._names(node) if with_files else set(self._traffic.first_requests[node])
            usual.setdefault(node, names).intersection_update(names)

    def _names(self, node: str) -> set[Name]:
        """Include changes to files, for which only the test waits: a restart does not repeat them."""
        changes = {
            call.name
            for call in self._traffic.all_calls
            if call.node == node and call.change and call.outcome
        }
        return changes.union(self._traffic.first_requests[node])

    async def _settle(
        self, nodes: Collection[str], usual: Mapping[str, set[Name]], gap_s: float
    ) -> bool:
        """Wait until programs are ready, and have made their usual calls or no new one for a gap.

        Return False if a fault has left one of them unable to start.
        """
        programs, faults, requests = self._programs, self._faults, self._traffic.first_requests
        service_of, passive = self._traffic.service_of, self._application.passive
        active = [node for node in nodes if service_of[node] not in passive]
        began_s = time.monotonic()
        while True:
            are_ready = await programs.are_ready(nodes)
            if programs.failure and not (faults.struck or self._extended):
                raise programs.failure
            now_s = time.monotonic()
            calm_s = max(began_s, faults.healed_s)
            if faults.is_active:
                await asyncio.sleep(POLL_S)
            elif are_ready:
                times_s = [time_s for node in active for time_s in requests[node].values()]
                last_s = max([calm_s, *times_s])
                is_usual = all(
                    node in usual and usual[node] <= self._names(node) for node in active
                )
                progress_s = max([calm_s, *(self._traffic.migrated_s[node] for node in active)])
                limit_s = min(progress_s + self._ready_s, calm_s + LONG_START * self._ready_s)
                has_gap = now_s >= min(last_s, limit_s) + gap_s
                if (is_usual or has_gap) and now_s >= self._recovered_s(nodes):
                    return True
                await asyncio.sleep(POLL_S)
            elif programs.are_failing(nodes, since_s=faults.healed_s + self._recovery_s):
                return False

    def _recovered_s(self, nodes: Collection[str]) -> float:
        """Return the time until which a fault may still strike these programs, or affect them.

        Their usual calls do not prove a recovery, because a subscription may be retried later.
        """
        traffic, faults = self._traffic, self._faults
        callers = {traffic.service_of[node] for node in nodes}
        callers |= {call.name.callee for call in traffic.pending.values() if call.node in nodes}
        awaited = {step.point.name.caller for step in faults.waiting if step.point.is_startup}
        if traffic.starting:
            awaited.update(self._extended)
        if awaited & callers:
            since_s = max(faults.healed_s, self._programs.recovered_s)
            return since_s + max(self._recovery_s, _LINGER_S)
        if faults.healed_s:
            return faults.healed_s + self._recovery_s
        return 0.0
