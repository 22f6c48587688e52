"""Monitors a primary and its standbys, and executes the decisions of ``failover``."""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Final

import msgspec

from splitbrain import Definite, Undetermined
from splitbrain.systems.common.failover import (
    Follow,
    Group,
    Lead,
    Promote,
    ServerStatus,
    Step,
    begin,
    begin_switchover,
    decide,
)

_POLL_S: Final = 0.1
_READY_POLL_S: Final = 0.05
_SWITCHOVER_FACTOR: Final = 4.0
"""How long to wait for a switchover, as a multiple of ``patience_s``."""


class Member(ABC):
    """Executes the orders for one server in sequence, and polls its status.

    If a method raises ``Definite`` or ``Undetermined``, the connection is closed and the order is
    repeated.

    Attributes:
        status: the latest status, or None if the server does not respond or has a pending order.
    """

    status: ServerStatus | None = None
    _step: Step | None = None

    def set_step(self, step: Step) -> None:
        """Set the next order, replacing any pending one."""
        self._step, self.status = step, None

    async def run(self) -> None:
        """Execute orders and poll the status, until cancelled."""
        while True:
            step, status = self._step, None
            try:
                await self.prepare()
                if step is not None:
                    await self.execute(step)
                    if self._step is step:
                        self._step = None
                status = await self.read_status()
            except (Definite, Undetermined):
                await self.close()
            if self._step is None:
                self.status = status
            await asyncio.sleep(_POLL_S)

    async def prepare(self) -> None:  # noqa: B027  # optional
        """Do any work that must precede each poll."""

    @abstractmethod
    async def execute(self, step: Step) -> None:
        """Execute an order. It may have been partly executed before."""

    @abstractmethod
    async def read_status(self) -> ServerStatus:
        """Query the server's status."""

    @abstractmethod
    async def close(self) -> None:
        """Close the connection to the server."""


class Controller:
    """Decides which server is the primary.

    Attributes:
        promotions: the number of promotions so far. It increases before a server is promoted.
    """

    def __init__(self, group: Group, members: Mapping[str, Member]) -> None:
        self.promotions = 0
        self._group = group
        self._members = members
        self._lead, self._first_steps = begin(group, time.monotonic())
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def leader(self) -> str:
        """The node whose server is the primary, or is being promoted."""
        return self._lead.leader

    def leads(self) -> bool:
        """Whether the primary accepts writes."""
        status = self._members[self.leader].status
        return status is not None and not status.standby

    def whole(self) -> bool:
        """Whether all standbys stream from the primary."""
        status = self._members[self.leader].status
        return self.leads() and status is not None and status.standbys == len(self._members) - 1

    def keep_primary(self) -> None:
        self._group = msgspec.structs.replace(self._group, fails_over=False)

    async def start(self, *, wait: bool = True) -> None:
        """Issue the initial orders, and start monitoring.

        Args:
            wait: whether to execute the orders before returning, without retrying them.
        """
        for name, step in self._first_steps.items():
            if wait:
                await self._members[name].execute(step)
            else:
                self._members[name].set_step(step)
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(member.run()) for member in self._members.values()]
        self._tasks.append(loop.create_task(self._decide()))

    async def switch_over(self, to: str) -> None:
        """Run a planned switchover. It continues after a timeout, or if this call is cancelled.

        Raises:
            Definite: the servers are not ready for a switchover.
            Undetermined: no server has been promoted yet.
        """
        patience_s = self._group.patience_s
        deadline_s = time.monotonic() + patience_s
        while not (
            decision := begin_switchover(
                self._group, self._lead, self._statuses(), to, time.monotonic()
            )
        ):
            if time.monotonic() > deadline_s:
                raise Definite("no-standby", f"{to} does not stream from a healthy primary")
            await asyncio.sleep(_POLL_S)
        self._apply(*decision)
        deadline_s = time.monotonic() + _SWITCHOVER_FACTOR * patience_s
        while self._lead.switchover is not None or not self.leads():
            if time.monotonic() > deadline_s:
                raise Undetermined("timeout", "no server has been promoted yet")
            await asyncio.sleep(_READY_POLL_S)

    def _statuses(self) -> Mapping[str, ServerStatus]:
        statuses = {name: member.status for name, member in self._members.items()}
        return {name: status for name, status in statuses.items() if status is not None}

    def _apply(self, lead: Lead, steps: Mapping[str, Step]) -> None:
        self._lead = lead
        for name, step in steps.items():
            self.promotions += isinstance(step, Promote)
            self._members[name].set_step(step)

    async def _decide(self) -> None:
        while True:
            lead, steps = decide(self._group, self._lead, self._statuses(), time.monotonic())
            self._apply(lead, steps)
            await asyncio.sleep(_POLL_S)
            # A standby has no status while it is being fenced. If it were counted as unreachable
            # during that time, the failover would be abandoned.
            fenced = {name for name, step in steps.items() if step == Follow("")}
            deadline_s = time.monotonic() + self._group.patience_s
            while fenced - self._statuses().keys():
                if time.monotonic() > deadline_s:
                    break
                await asyncio.sleep(_READY_POLL_S)

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        results = await asyncio.gather(*self._tasks, return_exceptions=True)
        for member in self._members.values():
            await member.close()
        for error in results:
            if isinstance(error, Exception):
                raise error
