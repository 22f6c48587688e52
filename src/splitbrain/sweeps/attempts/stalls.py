"""Decides how long a call or its caller is held, and how long an outage lasts.

A stall lasts ``stall_s``. If background work is held, and the user has not chosen that time, the
stall then continues until the work has been taken over. That outlasts any lease, whatever its length.

An outage lasts until the caller has given its call up. A long one also outlasts a queue's retries.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import Final

from splitbrain.results.text import span
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.programs import POLL_S
from splitbrain.sweeps.attempts.waiting import AttemptWaits
from splitbrain.sweeps.calls import CLIENT, LONG_OUTAGE, Observed
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.settings import PATIENCE, SweepSettings

_LATEST_REQUEST_S: Final = 900.0
"""Linux stops retransmitting after about this long, so no request arrives later."""
_OUTAGE_MAX_S: Final = 300.0
"""A caller that is still retrying after this long is assumed never to give up."""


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

    async def outlast_retries(self, call: Observed) -> str:
        """Return when the outage that began at a call ends, and describe it."""
        traffic, settings, began_s = self._traffic, self._settings, time.monotonic()
        is_long = call.fault == LONG_OUTAGE
        horizon_s = traffic.habits.timing.horizon_s(settings)
        skipped_limit_s = horizon_s if is_long else min(horizon_s, _OUTAGE_MAX_S)
        requests = [each for each in traffic.pending.values() if each.target == call.node]
        first = len(traffic.calls)
        self.is_skippable = call.is_background and self._waits.can_skip
        try:
            while is_long or not self._has_given_up(call, requests, traffic.calls[first:]):
                limit_s = settings.stall_s or PATIENCE * settings.period_s
                if self.is_skippable and self._waits.is_skipping:
                    limit_s = settings.stall_s or skipped_limit_s
                    traffic.begin_long_wait()
                if time.monotonic() > began_s + limit_s:
                    break
                await asyncio.sleep(POLL_S)
        finally:
            self.is_skippable = False
        duration = span((time.monotonic() - began_s) * 1e9)
        return f"{call.name.callee} was unreachable for {duration}"

    def _has_given_up(
        self, call: Observed, requests: Sequence[Observed], later: Sequence[Observed]
    ) -> bool:
        """Whether the caller has written elsewhere, or has ended the requests that it was handling."""
        traffic = self._traffic
        if call.node == CLIENT:
            return not traffic.actions
        if requests and not any(each in requests for each in traffic.pending.values()):
            return True
        return any(
            each.node == call.node and each.name.callee != call.name.callee and each.has_effect
            for each in later
        )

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
