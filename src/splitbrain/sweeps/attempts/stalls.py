"""Decides how long a call or its caller is held.

A stall lasts ``stall_s``. If background work is held, and the user has not chosen that time, the
stall then continues until the work has been taken over. That outlasts any lease, whatever its length.
"""

from __future__ import annotations

import asyncio
import time
from typing import Final

from splitbrain.results.text import span
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.programs import POLL_S
from splitbrain.sweeps.attempts.waiting import AttemptWaits
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.settings import SweepSettings

_LATEST_REQUEST_S: Final = 900.0
"""Linux stops retransmitting after about this long, so no request arrives later."""


class Stalls:
    """The stalls of one attempt.

    Attributes:
        is_skippable: whether background work is being held, so that idle time may be skipped.
    """

    def __init__(
        self,
        application: SweptApplication,
        settings: SweepSettings,
        traffic: AttemptTraffic,
        waits: AttemptWaits,
    ) -> None:
        self._application = application
        self._settings = settings
        self._traffic = traffic
        self._waits = waits
        self.is_skippable = False

    def may_be_long(self, call: Observed) -> bool:
        return call.is_background and not call.is_poll and self._waits.can_skip

    async def wait(self, call: Observed) -> str:
        """Return when the stall of a call ends. Describe one that was extended."""
        began_s = time.monotonic()
        self.is_skippable = self.may_be_long(call)
        try:
            await asyncio.sleep(self._settings.short_stall_s)
            end_s = began_s + self._limit_s(call)
            if time.monotonic() >= end_s or not self._waits.is_skipping:
                return ""
            self._traffic.begin_long_wait()
            while self._waits.is_skipping and time.monotonic() < end_s:
                if self._successor(call) and self._is_silent():
                    break
                await asyncio.sleep(POLL_S)
        finally:
            self.is_skippable = False
        text = f"it was held for {span((time.monotonic() - began_s) * 1e9)}"
        if successor := self._successor(call):
            return f"{text}, until {successor.node} had made the same call"
        return text

    def _limit_s(self, call: Observed) -> float:
        """Only another node can take the work of a paused one."""
        if not self.is_skippable or self._settings.stall_s is not None:
            return 0.0
        horizon_s = self._traffic.habits.timing.horizon_s(self._settings)
        if call.fault == "pause":
            has_others = len(self._application.services[call.name.caller]) > 1
            return horizon_s if has_others else 0.0
        return min(horizon_s, _LATEST_REQUEST_S)

    def _successor(self, held: Observed) -> Observed | None:
        """Other jobs make similar calls, so all the usual ones must have been made without this."""
        similar = [
            call
            for call in self._traffic.calls
            if call.fingerprint == held.fingerprint
            and (call is held or ((call.outcome or not call.has_reply) and not call.is_idle))
        ]
        usual = sum(
            call.fingerprint == held.fingerprint for call in self._traffic.habits.writes
        )
        if len(similar) > max(1, usual) and similar[-1] is not held:
            return similar[-1]
        return None

    def _is_silent(self) -> bool:
        return time.monotonic() > self._traffic.active_s + self._settings.quiet_s
