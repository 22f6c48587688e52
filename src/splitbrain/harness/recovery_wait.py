"""Times a run's wait for its cluster to recover, so that a hunt can react long before the limit."""

from __future__ import annotations

from typing import Final

from splitbrain.contracts.system import election_s_of
from splitbrain.harness.setup import Setup

_USUAL_MIN_S: Final = 10.0
_USUAL_T: Final = 5.0
_USUAL_STARTUPS: Final = 2.0


class RecoveryWait:
    """Create it when the system has just become ready.

    Attributes:
        usual_s: the time for a few elections and restarts. A longer recovery is slow, which is
            not a failure.
    """

    def __init__(self, setup: Setup) -> None:
        spec = setup.test.spec
        self._clock = setup.seconds
        self._began_s: float | None = None
        elections_s = _USUAL_T * election_s_of(setup.test.system, spec)
        restarts_s = _USUAL_STARTUPS * setup.seconds() + spec.traits.delays.slow_restart_s
        self.usual_s = max(_USUAL_MIN_S, elections_s + restarts_s)

    def begin(self) -> None:
        """Start the timer, unless it is running."""
        if self._began_s is None:
            self._began_s = self._clock()

    def end(self) -> None:
        self._began_s = None

    @property
    def slow_s(self) -> float:
        """The length of the current wait if it is slow, and otherwise 0."""
        waited_s = 0.0 if self._began_s is None else self._clock() - self._began_s
        return waited_s if waited_s > self.usual_s else 0.0
