"""Decides for how long a check is repeated, so that the application's timers can fire.

A check that fails is tried again until the *horizon*, which counts from the end of the last fault.
After the test's last check has passed, the attempt *looks ahead* while work is unfinished, or if it
has a ``Reaction`` after which no attempt has done so. In both cases, a try follows each burst of
calls, and the others become rarer as time passes.

The *long recording* always looks ahead, without a fault. A failure counts only if that has shown
that the time alone does not explain it.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from splitbrain.checkers.runs.attempts import TOO_EARLY
from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.results.text import span
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts import pending
from splitbrain.sweeps.attempts.effects import has_changed_nothing
from splitbrain.sweeps.attempts.faults import AttemptFaults
from splitbrain.sweeps.attempts.history import AttemptHistory
from splitbrain.sweeps.attempts.observer import StateObserver
from splitbrain.sweeps.attempts.request import NextAttempt
from splitbrain.sweeps.attempts.waiting import RECHECK_S, AttemptWaits
from splitbrain.sweeps.calls import Observed
from splitbrain.sweeps.observing.timing import SHORT_HORIZON_S, Reaction
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.settings import PATIENCE, SweepSettings

_GROWTH: Final = 0.5
"""The pause between two tries is this share of the time since the fault."""
_TOLERANCE_S: Final = 3.0
"""Load may delay a recovery by this much beyond the user's bound, except in a confirmation."""
_PERIODIC_COUNT: Final = 5
_SET_BOUND: Final = "set recovery_s (--recovery-s) to the longest time that the work may take"


@dataclass
class PendingCheck:
    """One ``eventually`` check in progress. The times are monotonic, or 0.

    Attributes:
        tried_s: when the latest try began.
        error: the failure of that try, or "".
        has_raised: whether that was an exception other than an assertion.
        next_s: when the next try begins, unless the application works before that.
        resumed_s: when the application last began to work again after a try.
        passed_s: when the latest try began that has passed while the application was quiet.
        failed_s: when the latest failing one began.
        is_settled: false if the latest pass has counted although the application kept working.
        is_accepted: whether the check has passed for good, which its last try need not have.
    """

    began_s: float
    tried_s: float = 0.0
    error: str = ""
    has_raised: bool = False
    next_s: float = 0.0
    resumed_s: float = 0.0
    passed_s: float = 0.0
    failed_s: float = 0.0
    is_settled: bool = True
    is_accepted: bool = False


class Horizon:
    """The long waits of one attempt. In its methods, ``calm_s`` is the end of the last disturbance.

    Attributes:
        recovered_s: how long after its last fault the application was still working or failing.
        has_looked_ahead: whether the attempt has waited for late damage.
        harmless: the reactions after which it has passed until the horizon.
        unproven_s: if it has failed later than the long recording has waited, that time.
    """

    def __init__(
        self,
        request: NextAttempt,
        application: SweptApplication,
        settings: SweepSettings,
        traffic: AttemptTraffic,
        *,
        faults: AttemptFaults,
        waits: AttemptWaits,
        history: AttemptHistory,
        observer: StateObserver,
    ) -> None:
        self._request = request
        self._application = application
        self._settings = settings
        self._traffic = traffic
        self._timing = traffic.habits.timing
        self._faults = faults
        self._waits = waits
        self._history = history
        self._observer = observer
        self._repeated: set[Name] = set()
        self._first_late_call = 0
        self.recovered_s = 0.0
        self.has_looked_ahead = False
        self._reactions: set[Reaction] = set()
        self.harmless: set[Reaction] = set()
        self.unproven_s = 0.0

    @property
    def length_s(self) -> float:
        """By default, it is added to the time that the work takes without a fault."""
        length_s = self._request.look_ahead_s or self._timing.horizon_s(self._settings)
        if self._settings.recovery_s is not None:
            return length_s
        if self._waits.obstacle or length_s <= SHORT_HORIZON_S:
            return SHORT_HORIZON_S
        return length_s + self._traffic.habits.work_s

    @property
    def patience_s(self) -> float:
        """How long the application may keep failing."""
        bound_s = self._settings.recovery_s
        is_confirmation = self._request.purpose == "confirmation"
        if self._request.is_control:  # it is expected to fail
            return 0.0
        if bound_s is None:
            is_short = self.length_s <= SHORT_HORIZON_S
            return self._settings.period_s if is_confirmation and is_short else self.length_s
        if self._timing.is_provisional and not self._application.clock.obstacle:
            return SHORT_HORIZON_S
        if is_confirmation:
            return bound_s
        return min(PATIENCE * bound_s, bound_s + _TOLERANCE_S)

    @property
    def _has_background(self) -> bool:
        service_of, passive = self._traffic.service_of, self._application.passive
        return any(service_of[node] not in passive for node in self._application.programs)

    def is_last_check(self) -> bool:
        """A test may omit checks after an action has failed."""
        traffic, acknowledged = self._traffic, self._history.acknowledged
        if not self._timing.checks or len(acknowledged) < len(traffic.habits.actions):
            return False
        return traffic.stage + 1 >= self._timing.checks or not all(acknowledged)

    async def ends_with_pass(self, wait: PendingCheck, calm_s: float) -> bool:
        """Decide about a try that has passed while the application was quiet."""
        is_first = not wait.passed_s
        wait.passed_s = wait.tried_s
        if self._request.look_ahead_s and not is_first and not self._timing.expiry:
            self._timing.holds_s = wait.tried_s - self._traffic.armed_s
            self._repeated = self._late_writes()
        end_s = calm_s + self.length_s
        may_begin = self.is_last_check() and not self.has_looked_ahead
        if (is_first and not may_begin) or not self._needs_look():
            return self._accept(wait)
        if wait.tried_s >= end_s:
            self.harmless = self._reactions
            return self._accept(wait)
        if is_first:
            self.has_looked_ahead = True
            self._first_late_call = len(self._traffic.calls)
            if self._request.look_ahead_s:
                self._timing.holds_s = wait.tried_s - self._traffic.armed_s
            await self._observer.remember()
        self._traffic.begin_long_wait(is_work_done=True)
        self._schedule(wait, calm_s, end_s)
        if not self._request.look_ahead_s:  # only a call can change the result
            wait.next_s = end_s
        return False

    def _needs_look(self) -> bool:
        if self._request.look_ahead_s:
            return True
        traffic, is_control = self._traffic, self._request.schedule.control is not None
        is_covered_by_silence = self.length_s <= self._settings.period_s
        if (
            is_control
            or is_covered_by_silence
            or not (self._faults.struck and self._has_background)
        ):
            return False
        is_refused = not any(self._history.acknowledged)
        if is_refused and has_changed_nothing(traffic.calls, self._application.programs):
            return False  # a late first execution would be legitimate
        self._reactions |= pending.reactions_in(traffic.calls, self._timing)
        if pending.is_unfinished(traffic.calls, self._timing, traffic.calls_of_long_waits):
            return True
        harmless = set() if self._request.is_repetition else self._timing.harmless
        return not self._reactions <= harmless

    def ends_with_failure(self, wait: PendingCheck, calm_s: float) -> bool:
        """Decide about a try that has failed. The check may then still be accepted."""
        if self._request.look_ahead_s and wait.passed_s:
            return self._note_expiry(wait, calm_s)
        wait.failed_s = wait.tried_s
        patience_s = self.patience_s
        if wait.has_raised and self._faults.servers.has_ended_own_connection:
            patience_s = min(patience_s, self._settings.period_s)
        if wait.tried_s <= calm_s + patience_s:
            self._traffic.begin_long_wait()
            self._schedule(wait, calm_s, calm_s + patience_s)
            return False
        traffic = self._traffic
        is_expired = wait.tried_s - traffic.armed_s > self._timing.holds_s
        if is_expired and traffic.active_s < wait.passed_s:
            wait.failed_s = 0.0
            return self._accept(wait)
        self.note_failure()
        return True

    def _schedule(self, wait: PendingCheck, calm_s: float, end_s: float) -> None:
        pause_s = RECHECK_S
        if self._waits.can_skip:
            pause_s = max(pause_s, _GROWTH * (wait.tried_s - calm_s))
        wait.next_s = min(wait.tried_s + pause_s, end_s)

    def _accept(self, wait: PendingCheck) -> bool:
        wait.is_accepted = True
        if self._faults.struck:
            latest_s = max(self._traffic.active_s, wait.failed_s)
            self.recovered_s = max(self.recovered_s, latest_s - self._faults.healed_s)
        if (
            self._traffic.active_s > self._observer.remembered_s
            and not self._request.look_ahead_s
        ):
            self._observer.forget()
        return True

    def note_failure(self) -> None:
        """Record in the history why a failure does not count, if it does not."""
        if self._request.is_control or not self._has_background:
            return
        doubt = (
            self._doubt_after_fault() if self._faults.struck else self._doubt_without_fault()
        )
        if doubt:
            text, advice = doubt
            self._history.record_nemesis(TOO_EARLY, {"text": text, "advice": advice})

    def _doubt_without_fault(self) -> tuple[str, str] | None:
        """The sweep repeats a failure in real time with skipping, if that is possible."""
        if self._settings.recovery_s is not None or self._request.schedule.order:
            return None
        if obstacle := self._waits.obstacle or self._application.clock.obstacle:
            text = (
                f"work that takes over {SHORT_HORIZON_S:g} s could not be awaited ({obstacle})"
            )
            return text, _SET_BOUND
        is_working = self._traffic.active_s > time.monotonic() - self.length_s / 2
        if self._timing.is_skipping and is_working:
            text = f"the application was still working after {span(self.length_s / 2 * 1e9)}"
            return text, _SET_BOUND
        return None

    def _doubt_after_fault(self) -> tuple[str, str] | None:
        traffic, timing = self._traffic, self._timing
        is_short = self._settings.recovery_s is None and self.length_s <= SHORT_HORIZON_S
        if is_short and (missing := pending.missing_work(traffic.calls, timing)):
            obstacle = self._waits.obstacle or timing.obstacle
            text = (
                f"{missing[0]} was still missing after {SHORT_HORIZON_S:g} s, and a later recovery "
                f"could not be awaited by skipping idle time ({obstacle})"
            )
            return text, _SET_BOUND
        settled_s = traffic.active_s + self._settings.quiet_s - traffic.armed_s
        if settled_s <= timing.holds_s:
            return None
        self.unproven_s = 0.0 if timing.expiry else settled_s
        text = (
            f"the application was still working after {span(settled_s * 1e9)}, but even without "
            f"a fault the check is known to pass for only {span(timing.holds_s * 1e9)}"
        )
        return text, "check data that does not expire, or bound the recovery with recovery_s"

    # --- the long recording -----------------------------------------------------------------------

    def _late_writes(self) -> set[Name]:
        late = pending.work_in(self._traffic.calls[self._first_late_call :])
        own_initiative = self._timing.names - self._timing.work.keys()
        return {call.name for call in late} - own_initiative

    def _note_expiry(self, wait: PendingCheck, calm_s: float) -> bool:
        """The wait continues, because the routines must be known up to the horizon."""
        timing = self._timing
        if not timing.expiry:
            timing.expiry = wait.error
            timing.expired_s = wait.tried_s - self._traffic.armed_s
            timing.harmful_write = min(self._late_writes() - self._repeated, default=None)
        wait.next_s = calm_s + self.length_s
        return time.monotonic() >= wait.next_s and self._accept(wait)

    def learn_routines(self) -> None:
        """Move the late calls of the long recording from its traffic to the habits."""
        traffic = self._traffic
        if not (self._request.look_ahead_s and self.has_looked_ahead):
            return
        late = set(traffic.calls[self._first_late_call :])
        self._timing.routines |= {call.kind for call in late}
        writes = {call.name for call in late if call.has_effect}
        self._timing.late_writes |= writes - self._timing.names
        self._learn_periodic_writes(traffic.calls[self._first_late_call :])
        del traffic.calls[self._first_late_call :]
        traffic.all_calls[:] = (call for call in traffic.all_calls if call not in late)

    def _learn_periodic_writes(self, late: Sequence[Observed]) -> None:
        """Such a write is idle, although it is too slow for the studies to have seen it."""
        writes = [
            call
            for call in pending.work_in(late)
            if call.outcome and call.name not in self._timing.work
        ]
        counts = Counter(call.kind for call in writes)
        for call in writes:
            if counts[call.kind] >= _PERIODIC_COUNT:
                self._traffic.habits.idle.learn(call)
