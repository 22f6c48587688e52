"""Reads the application's state at the beginning and the end of one attempt's test."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from typing import Final

from splitbrain.errors import RequestError
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.calls import NO_FAULTS, AttemptSchedule
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.states.changes import StateChange
from splitbrain.sweeps.states.reading import (
    ApplicationState,
    change_between,
    read_state,
)
from splitbrain.sweeps.states.tables import Command

OUTCOME: Final = "SPLITBRAIN_ACT"
"""The variable that gives a check the outcome of each action, such as ``ok`` or ``ok,unknown``."""
DOUBLE_OUTCOME: Final = "SPLITBRAIN_DOUBLE"
"""The same for the two halves of a double submission. It is empty in other attempts."""
_COMMAND_TIMEOUT_S: Final = 10
_CANNOT_RUN: Final = 126
_QUEUES_MAX: Final = 100
"""Names that differ in each attempt must not accumulate."""


class StateObserver:
    """Its methods do nothing unless it ``is_enabled``.

    Attributes:
        idle: what has changed while the application was watched before the test, if it was.
        change: what has changed since the first action, once the test has ended.
        drift: what has changed in the long recording after its checks had first passed.
        remembered_s: when ``remember`` was called.
        outputs: the exit status and the output of each command that ``run`` was given.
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
        self.drift: StateChange | None = None
        self._remembered: ApplicationState | None = None
        self.remembered_s = 0.0
        self.outputs: dict[Command, tuple[int, str]] = {}

    async def begin(self) -> None:
        """Begin the idle period or the test."""
        if self._is_enabled:
            # Equal attempts show which numbers are times, but only if the clock has advanced.
            ended_s = self._traffic.habits.first_ended_s.get(self._schedule, 0.0)
            left_s = ended_s + 1 - time.monotonic()
            await asyncio.sleep(min(1.0, left_s))  # a copy has its own clock
            self._beginning = await self._read()

    async def end_idle_period(self) -> None:
        self.idle = await self._change()

    async def remember(self) -> None:
        """Keep the current state as the final one, so that what merely expires later is no lead."""
        self.remembered_s = time.monotonic()
        if self._beginning is not None:
            self._remembered = await self._read()

    def forget(self) -> None:
        """The application has worked again since ``remember``."""
        self._remembered = None

    @property
    def read_s(self) -> float:
        """When the final state was read, or will be."""
        return self.remembered_s if self._remembered is not None else time.monotonic()

    async def end_test(self) -> None:
        remembered = self._remembered
        if remembered is not None and self._schedule == NO_FAULTS:
            self.drift = await asyncio.to_thread(change_between, remembered, await self._read())
        if self._traffic.is_armed:
            self.change = await self._change()
        if self.change is not None:
            self.change.add_calls(self._traffic.calls)
            if not (self._schedule.steps or self._schedule.order):
                self._traffic.habits.first_ended_s.setdefault(self._schedule, time.monotonic())

    async def run(self, commands: Sequence[Command], acknowledged: Sequence[bool]) -> None:
        """Run commands as if they were the check of a single action."""
        environment = {
            **os.environ,
            OUTCOME: outcomes_text([any(acknowledged)]),
            DOUBLE_OUTCOME: outcomes_text(acknowledged if len(acknowledged) > 1 else ()),
        }
        for command in commands:
            try:
                argv = [
                    word
                    if isinstance(word, str)
                    else word.prefix + self._application.value(word.placeholder) + word.suffix
                    for word in command
                ]
                self.outputs[command] = await asyncio.to_thread(_output_of, argv, environment)
            except (RequestError, OSError, ValueError, subprocess.TimeoutExpired):
                self.outputs[command] = _CANNOT_RUN, ""

    async def _change(self) -> StateChange | None:
        beginning, self._beginning = self._beginning, None
        if beginning is None:
            return None
        end = self._remembered if self._remembered is not None else await self._read()
        change = await asyncio.to_thread(change_between, beginning, end)
        if self._schedule != NO_FAULTS:
            change.beginnings.clear()  # they may be large, and each attempt's change is kept
        return change

    async def _read(self) -> ApplicationState:
        named = {call.details.queue for call in self._traffic.all_calls if call.details.queue}
        queues = self._traffic.habits.queues
        queues.update(name for name in named if len(queues) < _QUEUES_MAX)
        return await read_state(self._application, sorted(queues | named))


def outcomes_text(acknowledged: Sequence[bool]) -> str:
    return ",".join("ok" if is_ok else "unknown" for is_ok in acknowledged)


def _output_of(argv: Sequence[str], environment: Mapping[str, str]) -> tuple[int, str]:
    with subprocess.Popen(
        argv,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env=environment,
        start_new_session=True,
    ) as process:
        try:
            output, _ = process.communicate(timeout=_COMMAND_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            raise
    return process.returncode, output.decode(errors="replace").rstrip("\n")
