"""What the search requests of an attempt."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from splitbrain.results.sweeps import Purpose
from splitbrain.sweeps.calls import AttemptSchedule, Observed
from splitbrain.sweeps.states.tables import Command


class Study(NamedTuple):
    """How an attempt without faults learns what the application does by itself.

    Attributes:
        idle_s: how long it watches the application before the test.
        pauses_s: how long it waits after each action, before the test can make a call.
    """

    idle_s: float
    pauses_s: Sequence[float] = ()


class NextAttempt(NamedTuple):
    """An attempt that the search has chosen.

    Attributes:
        extended: the services whose startup continues for some seconds after they are ready.
        is_traced: if false, the tracers are used only until the last fault at a file has struck.
        commands: examine the final state, for a starter check.
        choose_fault: gets each request of an action while it is held, until it returns the name of
            a fault for that call. It takes the place of the schedule's steps.
        compares: if false, the state is not read.
        look_ahead_s: for the long recording, how long it waits after the test's last check.
        reports_second: whether the test gets the result of the second of two submissions.
    """

    schedule: AttemptSchedule
    purpose: Purpose
    study: Study | None = None
    extended: frozenset[str] = frozenset()
    is_traced: bool = True
    commands: Sequence[Command] = ()
    choose_fault: Callable[[Observed], str] | None = None
    compares: bool = True
    look_ahead_s: float = 0.0
    reports_second: bool = False

    @property
    def is_control(self) -> bool:
        """Whether the test is expected to fail, so that it need not wait for a recovery."""
        return self.schedule.may_rightly_fail and not self.is_repetition

    @property
    def is_repetition(self) -> bool:
        """Whether it repeats an attempt that has not passed. It then takes no shortcuts."""
        return self.purpose in ("retry", "confirmation")
