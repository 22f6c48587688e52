"""Makes an old message arrive again after later ones.

A broker does that by itself if it has missed an acknowledgment, once its consumer has restarted. The
sender of a webhook repeats its request.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.disk_faults import Prove
from splitbrain.sweeps.attempts.programs import POLL_S, Programs
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.settings import PATIENCE, SweepSettings


class Redeliveries:
    """The one redelivery of an attempt.

    Attributes:
        is_last_action_over: whether a request can be repeated. The action still counts as running.
        obstacle: why the broker's message has not arrived again, or "".
    """

    def __init__(
        self,
        application: SweptApplication,
        settings: SweepSettings,
        programs: Programs,
        traffic: AttemptTraffic,
    ) -> None:
        self._application = application
        self._settings = settings
        self._programs = programs
        self._traffic = traffic
        self._is_due: Callable[[], bool] | None = None
        self.is_last_action_over = False
        self.obstacle = ""

    @property
    def is_dormant(self) -> bool:
        """Whether a redelivery is waiting for later messages."""
        return self._is_due is not None and not self._is_due()

    async def _sleep_until(self, is_due: Callable[[], bool]) -> None:
        self._is_due = is_due
        while not is_due():  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        self._is_due = None

    async def _wait_for(self, condition: Callable[[], bool], limit_s: float) -> bool:
        deadline_s = time.monotonic() + limit_s
        while not condition() and time.monotonic() < deadline_s:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        return condition()

    def _namesakes(self, call: Observed) -> list[Observed]:
        return [each for each in self._traffic.calls if each.name == call.name]

    def _is_silent(self) -> bool:
        return time.monotonic() > self._traffic.active_s + self._settings.quiet_s

    async def requeue(self, ack: Observed, prove: Prove) -> bool:
        """Get a message redelivered whose acknowledgment was lost. Return whether the order was kept.

        The consumer is restarted after its last message, or when the work stalls, as it does if the
        broker sends only one message at a time.
        """
        traffic, settings = self._traffic, self._settings
        usual = sum(call.name == ack.name for call in traffic.habits.writes)

        def later_acks() -> list[bool]:
            """Whether each is for the same message."""
            acks = self._namesakes(ack)
            later = acks[acks.index(ack) + 1 :]
            return [each.request_digests[:1] == ack.request_digests[:1] for each in later]

        def is_due() -> bool:
            has_stalled = self._is_silent() and traffic.has_unfinished_work()
            return len(self._namesakes(ack)) >= usual or has_stalled

        await self._sleep_until(is_due)
        await self._wait_for(self._is_silent, settings.period_s)
        earlier = len(later_acks())
        await self._programs.kill(ack.node)
        await self._programs.restart(ack.node)
        await self._wait_for(lambda: any(later_acks()[earlier:]), settings.period_s)
        if not any(later_acks()):
            self.obstacle = (
                f"{ack.name.caller} did not take the old message again within "
                f"{settings.period_s:g} s; see recovery_s"
            )
            prove(False, self.obstacle)
            return False
        prove(
            True, f"{ack.node} was restarted, and has acknowledged that message a second time"
        )
        first, *others = later_acks()
        return first and not any(others)

    async def resend(self, request: Observed, prove: Prove) -> None:
        """Repeat a request of which the proxy has kept a copy, and wait for its reply."""
        await self._sleep_until(lambda: self.is_last_action_over)
        earlier = len(self._namesakes(request))
        await self._application.proxies.resend()

        def has_ended() -> bool:
            copies = self._namesakes(request)[earlier:]
            return bool(copies) and copies[0] not in self._traffic.pending.values()

        await self._wait_for(has_ended, PATIENCE * self._settings.period_s)
        copies = self._namesakes(request)[earlier:]
        result = next(
            (f"got status {copy.status}" for copy in copies if copy.status), "got no reply"
        )
        prove(
            bool(copies), f"the same request was sent again after the last action, and {result}"
        )
