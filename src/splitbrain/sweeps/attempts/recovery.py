"""Decides at the end of an attempt whether a fault has left a program unable to start.

A program is *down* if it is still exiting when its time to recover has passed, or if it stays alive
without becoming ready. Only the exit of a process that was launched after that time counts, so load
that slows a start down does not shorten it.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import Final, Literal

from splitbrain.checkers.runs.attempts import EXITED, UNHEALTHY
from splitbrain.checkers.runs.node_crash import last_relevant_line
from splitbrain.masking import mask
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.faults import AttemptFaults
from splitbrain.sweeps.attempts.history import AttemptHistory
from splitbrain.sweeps.attempts.horizon import Horizon
from splitbrain.sweeps.attempts.programs import (
    EXCUSED_EXITS,
    GAP_S,
    POLL_S,
    Programs,
)
from splitbrain.sweeps.attempts.waiting import AttemptWaits
from splitbrain.sweeps.planning.failed_starts import FailedStart
from splitbrain.sweeps.settings import PATIENCE

_PORT_IN_USE: Final = re.compile(r"address (?:already )?in use|ADDRINUSE", re.IGNORECASE)

_State = Literal["up", "recovering", "down", "finished"]


class Recovery:
    """Watches the programs of one attempt after its test.

    Args:
        is_confirmation: whether a program that keeps exiting also gets the time of a whole start.
            It may be waiting for a lease to expire.
    """

    def __init__(
        self,
        application: SweptApplication,
        programs: Programs,
        faults: AttemptFaults,
        waits: AttemptWaits,
        horizon: Horizon,
        *,
        recovery_s: float,
        is_confirmation: bool,
    ) -> None:
        self._application = application
        self._programs = programs
        self._faults = faults
        self._waits = waits
        self._horizon = horizon
        self._recovery_s = recovery_s
        self._is_confirmation = is_confirmation

    async def examine(
        self, history: AttemptHistory, abandoned: AbstractSet[str], *, is_control: bool
    ) -> FailedStart | None:
        """Record the programs that are down, or that were not ready when the test ended.

        Return the first one that a fault has left unable to start.

        Args:
            abandoned: the programs for which the startup has stopped waiting.
        """
        programs = self._programs
        programs.supervise()
        await asyncio.sleep(0)  # lets the restart of a program that has just exited begin
        unready = [] if programs.is_recovering else programs.starting
        if _has_fault_before_any_exit(history) and not is_control:
            starts = await self._failed_starts()
            # If an abandoned program has recovered, the others may only be missing its setup.
            if starts and abandoned <= {start.node for start in starts}:
                for node, exit_code, waited_s, line in starts:
                    value = {"down": True, "exit_code": exit_code, "waited_s": waited_s}
                    history.record_nemesis(UNHEALTHY, {"node": node, **value}, line)
                return starts[0]._replace(log_line=mask(starts[0].log_line))
        looping = [] if programs.is_recovering else programs.starting
        for node in dict.fromkeys([*unready, *looping]):
            line = last_relevant_line(await self._log_of(node))
            history.record_nemesis(UNHEALTHY, {"node": node}, line)
        return None

    async def _failed_starts(self) -> list[FailedStart]:
        """Wait until each program is up or down. Return those that are down, killed ones first."""
        programs = self._programs
        with programs.watched():
            while True:
                programs.supervise()
                states = {node: self._state(node) for node in programs.launched}
                may_restart = self._faults.is_active and bool(programs.killed)
                if not may_restart and "recovering" not in states.values():
                    break
                await self._waits.wait(max(POLL_S, self._since_fault_s / 100))
        down = [node for node, state in states.items() if state == "down"]
        services = self._application.services
        killed = {node for service in programs.killed for node in services[service]}
        down.sort(key=lambda node: node not in killed)
        logs = {node: await self._log_of(node) for node in down}
        # Another process has its port, or the kernel has not released it yet.
        if any(_PORT_IN_USE.search(line) for log in logs.values() for line in log):
            return []
        return [self._describe(node, logs[node]) for node in down]

    @property
    def _since_fault_s(self) -> float:
        return time.monotonic() - self._faults.healed_s

    def _state(self, node: str) -> _State:
        starts = self._programs.starts[node]
        if node not in self._programs.starting:
            # One that has exited repeatedly may be ready only for a moment.
            stable_s = max(self._recovery_s, GAP_S) if starts.exits > 1 else 0
            if time.monotonic() >= starts.ready_s + stable_s:
                return "up"
        if self._faults.is_active:
            return "recovering"
        horizon_s = self._horizon.length_s if self._waits.can_skip else 0.0
        if starts.is_hung:
            return "down" if self._since_fault_s > horizon_s else "recovering"
        limit_s = PATIENCE * self._recovery_s
        is_job = starts.exit_code == 0 and not starts.has_port
        if self._is_confirmation and not is_job:
            limit_s = max(limit_s, self._application.ready_s(node))
        if not is_job:
            limit_s = max(limit_s, horizon_s)
        is_late = starts.failed_launch_s > self._faults.healed_s + limit_s
        if is_late and starts.exits > EXCUSED_EXITS:
            return "finished" if is_job else "down"
        return "recovering"

    async def _log_of(self, node: str) -> Sequence[str]:
        """Return the end of the log of a program's latest start that has failed."""
        starts = self._programs.starts[node]
        if starts.is_hung or not starts.exits:
            return await self._application.node(node).log_tail()
        return starts.exit_log

    def _describe(self, node: str, log: Sequence[str]) -> FailedStart:
        starts = self._programs.starts[node]
        since_s = starts.launched_s if starts.is_hung else self._faults.healed_s
        return FailedStart(
            node=node,
            exit_code=None if starts.is_hung else starts.exit_code,
            waited_s=round(time.monotonic() - since_s, 1),
            log_line=last_relevant_line(log),
        )


def _has_fault_before_any_exit(history: AttemptHistory) -> bool:
    for op in history.ops:
        if op.f == EXITED:
            return False
        if op.f.startswith("start-"):
            return True
    return False
