"""The waits with which an attempt without faults learns what the application does by itself."""

from __future__ import annotations

import asyncio
import time

from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.observer import StateObserver
from splitbrain.sweeps.attempts.quiet import Quiet
from splitbrain.sweeps.attempts.request import Study
from splitbrain.sweeps.attempts.waiting import AttemptWaits
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.observing.views import look_up_catalog


class AttemptStudy:
    """Carries out a ``Study``. Without one, it only measures the gaps after the actions.

    Attributes:
        trailing_calls: the calls that the application made after the test had ended.
        paused_calls: the calls during the pauses after the actions.
        gaps_s: the time from the end of each action to the next one, or to the end of the test.
    """

    def __init__(
        self,
        study: Study | None,
        application: SweptApplication,
        traffic: AttemptTraffic,
        waits: AttemptWaits,
    ) -> None:
        self._study = study
        self._application = application
        self._traffic = traffic
        self._waits = waits
        self._gap_began_s = 0.0
        self.trailing_calls: list[Observed] = []
        self.paused_calls: list[Observed] = []
        self.gaps_s: list[float] = []

    async def watch_idle_calls(self, observer: StateObserver) -> None:
        """Learn the calls and the changes that occur before the test."""
        if self._study is None or not self._application.programs:
            return
        traffic = self._traffic
        await observer.begin()
        traffic.habits.idle.begin_attempt()
        since_ns = traffic.time_ns()
        traffic.is_watching = True
        await self._waits.sleep(self._study.idle_s)
        traffic.is_watching = False
        traffic.learn_blocking_calls((since_ns + traffic.time_ns()) // 2)
        await observer.end_idle_period()

    async def pause_after_action(self) -> None:
        action_index = len(self.gaps_s)
        if self._study and action_index < len(self._study.pauses_s):
            calls_before = len(self._traffic.all_calls)
            await self._waits.sleep(self._study.pauses_s[action_index])
            self.paused_calls += self._traffic.all_calls[calls_before:]

    def begin_gap(self) -> None:
        self._gap_began_s = time.monotonic()

    def end_gap(self) -> None:
        if self._gap_began_s:
            self.gaps_s.append(time.monotonic() - self._gap_began_s)
            self._gap_began_s = 0.0

    async def find_trailing_calls(self, quiet: Quiet, ended_ns: int) -> None:
        """Wait for the work that no check has followed, and separate it from the test's calls."""
        if self._study is None or not self._traffic.is_armed or quiet.is_checked:
            return
        calls = self._traffic.calls
        await quiet.await_end_of_work()
        self.trailing_calls = [
            call for call in calls if (call.replied_ns or call.sent_ns) > ended_ns
        ]
        calls[:] = (call for call in calls if call.sent_ns <= ended_ns)

    async def learn_catalog(self) -> None:
        """Look up the catalogs of the SQL servers, unless an earlier study has done so."""
        habits = self._traffic.habits
        if self._study and habits.lookup is None:
            habits.lookup = await asyncio.to_thread(
                look_up_catalog, self._application, self._traffic.all_calls
            )
