"""What a sweep knows about the application's use of time."""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from splitbrain.nemesis.triggers.call_points import Name
from splitbrain.sweeps.settings import PATIENCE, PERIOD_S, SweepSettings

HORIZON_S: Final = 4500.0
"""Covers the longest default timer of the common task queues, which is Celery's hour."""
SHORT_HORIZON_S: Final = PATIENCE * PERIOD_S
"""The horizon of a sweep that must wait in real time."""


class Reaction(NamedTuple):
    """Something that a fault has made a program go through, so that unusual code has run.

    Attributes:
        subject: the call that has failed, the write, or the service that was stopped.
        error: the injected error of a failure, if it had one.
    """

    kind: Literal["failure", "unusual write", "restart", "repetition"]
    subject: Name | str = ""
    error: str = ""


@dataclass
class Timing:
    """The *long recording*, which waits until the horizon without a fault, provides most of it.

    Attributes:
        is_skipping: whether attempts skip idle time.
        is_provisional: whether a recording that fails in real time will be repeated with skipping.
        obstacle: why the sweep cannot skip to the horizon, or "".
        work: the possible writes that the programs make in every recording.
        names: the calls that occur in any recording, including its startup.
        checks: how often the test calls ``eventually``.
        lasting_checks: the numbers of the earlier checks that still pass when the last one does.
        routines: the kinds of calls that programs make long after the test, such as heartbeats.
        late_writes: the writes among them that no other recording has.
        holds_s: for how long after the first action the checks are known to pass.
        expiry: how they have failed after that time, if they have.
        expired_s: when that failure was seen.
        harmful_write: a new or repeated write that has immediately preceded that failure.
        harmless: the reactions after which an attempt has passed until the horizon.
        look_ahead_s: the real time that a wait until the horizon takes.
    """

    is_skipping: bool = False
    is_provisional: bool = False
    obstacle: str = ""
    work: Counter[Name] = field(default_factory=Counter)
    names: set[Name] = field(default_factory=set)
    checks: int = 0
    lasting_checks: set[int] = field(default_factory=set)
    routines: set[tuple[Name, str]] = field(default_factory=set)
    late_writes: set[Name] = field(default_factory=set)
    holds_s: float = math.inf
    expiry: str = ""
    expired_s: float = 0.0
    harmful_write: Name | None = None
    harmless: set[Reaction] = field(default_factory=set)
    look_ahead_s: float = 0.0

    def horizon_s(self, settings: SweepSettings) -> float:
        """Return how long after a fault the application may still recover, or do damage."""
        if settings.recovery_s is not None:
            return settings.recovery_s
        return HORIZON_S if self.is_skipping and not self.obstacle else SHORT_HORIZON_S
