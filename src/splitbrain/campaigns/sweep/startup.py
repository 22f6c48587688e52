"""The part of an attempt before the test, in which the programs start and may get a fault.

A program's *startup* lasts from its launch until it is ready. Its ``setup`` and the services that
depend on it come afterward, so that a fault never reaches them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Mapping

from splitbrain.campaigns.sweep.application import Application
from splitbrain.campaigns.sweep.faults import Faults
from splitbrain.campaigns.sweep.programs import GAP_S, POLL_S, Programs
from splitbrain.campaigns.sweep.settings import READY_S
from splitbrain.campaigns.sweep.traffic import Habits, Traffic
from splitbrain.nemesis.call_points import Name
from splitbrain.systems.stack.running import Launch


class Startup:
    """Starts the application for one attempt.

    Args:
        recovery_s: how long the programs may take to continue their startup after a fault.
    """

    def __init__(
        self,
        programs: Programs,
        faults: Faults,
        traffic: Traffic,
        habits: Habits,
        *,
        recovery_s: float,
    ) -> None:
        self._programs, self._faults = programs, faults
        self._traffic, self._habits = traffic, habits
        self._recovery_s = recovery_s
        self._has_fault = any(step.point.is_startup for step in faults.waiting)

    async def run(self, application: Application, *, may_preload: bool) -> None:
        """Return when the test can begin, or raise NodeFailed if a program fails without a fault."""
        await application.start(self._start_service, may_preload=may_preload)
        if nodes := application.programs:  # a program may continue to start after a setup
            if await self._settle(nodes, self._habits.prelude, GAP_S):
                self._programs.forget_exits()
            self._learn(nodes, self._habits.prelude)
        self._traffic.end_startup()

    async def _start_service(self, launches: Mapping[str, Launch]) -> bool:
        self._traffic.starting.update(launches)
        for node, launch in launches.items():
            self._programs.launch(node, launch)
        is_ready = await self._settle(launches, self._habits.startup, 0)
        self._learn(launches, self._habits.startup)
        self._traffic.starting.difference_update(launches)
        return is_ready

    def _learn(self, nodes: Collection[str], usual: dict[str, set[Name]]) -> None:
        for node in () if self._has_fault else nodes:
            seen = self._traffic.first_requests[node].keys()
            usual.setdefault(node, set(seen)).intersection_update(seen)

    async def _settle(
        self, nodes: Collection[str], usual: Mapping[str, set[Name]], gap_s: float
    ) -> bool:
        """Wait until programs are ready, and have made their usual calls or no new one for a gap.

        Return False if a fault has left one of them unable to start.
        """
        programs, faults, seen = self._programs, self._faults, self._traffic.first_requests
        began_s = time.monotonic()
        while True:
            are_ready = await programs.are_ready(nodes)
            if programs.failure and not faults.struck:
                raise programs.failure
            now_s, calm_s = time.monotonic(), max(began_s, faults.healed_s)
            if faults.is_active:
                await asyncio.sleep(POLL_S)
            elif are_ready:
                last_s = max([calm_s, *(s for node in nodes for s in seen[node].values())])
                is_usual = all(it in usual and usual[it] <= seen[it].keys() for it in nodes)
                has_gap = now_s >= min(last_s, calm_s + READY_S) + gap_s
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
        callers |= {it.name.callee for it in traffic.pending.values() if it.node in nodes}
        if any(
            it.point.is_startup and it.point.name.caller in callers for it in faults.waiting
        ):
            return max(faults.healed_s, self._programs.recovered_s) + self._recovery_s
        return faults.healed_s and faults.healed_s + self._recovery_s
