"""Decides whether an action that has failed after a server's restart is performed again.

A stale connection may make it fail once, but a correct application then works again. Only an action
that has changed nothing can be repeated, because the test must still see it take effect once.
"""

from __future__ import annotations

import time
from typing import Final

from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.effects import has_changed_nothing
from splitbrain.sweeps.attempts.faults import AttemptFaults
from splitbrain.sweeps.attempts.horizon import Horizon
from splitbrain.sweeps.attempts.waiting import AttemptWaits
from splitbrain.sweeps.calls import CLIENT, Observed
from splitbrain.sweeps.observing.traffic import AttemptTraffic

_FIRST_DELAY_S: Final = 0.05
_DELAY_MAX_S: Final = 0.5


class ActionRepetition:
    """The tries of one action that a restart precedes or interrupts.

    Attributes:
        tries: how many have failed.
        is_exhausted: whether the application's time to recover has run out.
    """

    def __init__(
        self,
        application: SweptApplication,
        traffic: AttemptTraffic,
        faults: AttemptFaults,
        waits: AttemptWaits,
        horizon: Horizon,
    ) -> None:
        self._application = application
        self._traffic = traffic
        self._faults = faults
        self._waits = waits
        self._horizon = horizon
        self._began_s = time.monotonic()
        self._first_call = self._latest_call = len(traffic.calls)
        self.tries = 0
        self.is_exhausted = False

    @property
    def waited_s(self) -> float:
        return round(time.monotonic() - max(self._began_s, self._faults.healed_s), 1)

    async def may_try_again(self) -> bool:
        """Call this after each try that has failed."""
        self.tries += 1
        delay_s = min(self.tries * _FIRST_DELAY_S, _DELAY_MAX_S)
        if self._waits.can_skip:
            delay_s = max(delay_s, min(self.waited_s, self._horizon.patience_s) / 4)
        await self._waits.sleep(delay_s)
        await self._application.proxies.catch_up()
        calls, servers = self._traffic.calls, self._faults.servers
        requests = [call for call in calls[self._latest_call :] if call.node == CLIENT]
        has_tried = bool(requests) and not _is_refused(requests[-1])
        self._latest_call = len(calls)
        is_harmless = has_changed_nothing(calls[self._first_call :], self._application.programs)
        if self.tries == 1 and self._faults.healed_s > self._began_s:
            # If the test has stopped waiting for a program, that may still complete the request.
            programs = self._application.programs
            is_harmless &= all(call.outcome for call in requests if call.target in programs)
        if servers.has_ended_own_connection or not (has_tried and is_harmless):
            self._faults.limits.add(
                f"whether an action that failed after a restart of {servers.restarted} works again"
            )
            return False
        self.is_exhausted = self.tries > 1 and self.waited_s > self._horizon.patience_s
        return not self.is_exhausted


def _is_refused(request: Observed) -> bool:
    """The application may rightly reject a repetition, as when a token is valid only once."""
    return request.protocol == "http" and request.status.startswith("4")
