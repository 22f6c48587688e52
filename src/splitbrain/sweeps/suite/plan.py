"""Chooses the faults of a test suite, and the test in which each one strikes. It does no I/O."""

from __future__ import annotations

import bisect
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

from splitbrain.sweeps.calls import CLIENT, Observed
from splitbrain.sweeps.planning import decisions
from splitbrain.sweeps.suite.messages import Caller, Site

_RESETS: Final = ("lost-reply", "dropped-request")
FAULTS: Final = (*_RESETS, "deadlock", "serialization-failure", "read-only")
"""The faults that take no time, so that the timers of a test do not expire."""
_TARGETS: Final = decisions.FaultTargets(unkillable={CLIENT})
_REACHES_MAX: Final = 21
_REDIS_COMMAND: Final = re.compile(r"(?:^|\[|, )([A-Z][A-Z_.]+)")


class Place(NamedTuple):
    """A line that sends one kind of request to a server."""

    site: Site
    server: str
    command: str

    @classmethod
    def of(cls, call: Observed, site: Site) -> Place:
        return cls(site, call.name.callee, command_of(call))


def command_of(call: Observed) -> str:
    """Return a call's signature without Redis's keys, which each test chooses."""
    signature = call.name.signature
    if call.protocol != "redis":
        return signature
    return " ".join(dict.fromkeys(_REDIS_COMMAND.findall(signature))) or signature


class Target(NamedTuple):
    """A place at which an empty poll and one that removes a job each get their own faults.

    Attributes:
        variant: None for the first call in any test. The project may treat an error differently if
            it comes by another route, or late in a loop, so those calls are further targets.
        handlers: the callers that could catch an error. Each set of them has its own first call.
    """

    place: Place
    is_write: bool
    variant: tuple[Site, ...] | Literal["last"] | None = None
    handlers: tuple[Site, ...] = ()

    @property
    def is_main_write(self) -> bool:
        return self.is_write and self.variant is None


class Reach(NamedTuple):
    """A test that reaches a target, as its call with that ``ordinal`` at the place."""

    seconds: float
    test: str
    ordinal: int
    route: tuple[Site, ...]


class Job(NamedTuple):
    target: Target
    fault: str

    @property
    def is_urgent(self) -> bool:
        """Whether it belongs to the depth ``writes``."""
        return self.target.is_main_write and self.fault in _RESETS

    def __str__(self) -> str:
        return f"{self.fault} at {self.target.place.site}"


class SuitePlan:
    """The targets that the recordings have shown, and their remaining faults.

    Args:
        exclusion: returns why the user has left out the calls of some code, or "".

    Attributes:
        reaches: the quickest tests of each target, in that order.
        jobs: whether each is still to be done.
        excluded: the reason for each target that has been left out in some test.
        omitted: the number of calls that get no faults, by the role of their caller, or ``unknown``.
        unknown_writes: a test for each kind of write whose caller is unknown.
    """

    def __init__(self, exclusion: Callable[[Caller], str]) -> None:
        self._exclusion = exclusion
        self.reaches: dict[Target, list[Reach]] = {}
        self.jobs: dict[Job, bool] = {}
        self.excluded: dict[Target, str] = {}
        self.omitted = Counter[str]()
        self.unknown_writes: dict[str, str] = {}
        self._attempts: set[tuple[Place, str, Reach]] = set()

    def add(
        self, test: str, seconds: float, calls: Sequence[tuple[Observed, Caller | None]]
    ) -> Literal["swept", "unselected", "callless"]:
        """Enter the recording of a test, and return whether any of its calls gets a fault."""
        has_excluded_call = False
        counts = Counter[Place]()
        reached: dict[Target, tuple[Observed, Reach]] = {}
        for call, caller in calls:
            is_write = call.is_possible_write or call.details.role == "change"
            if caller is None or not caller.gets_faults:
                self.omitted[caller.role if caller else "unknown"] += 1
                if caller is None and is_write and call.name.caller == CLIENT:
                    self.unknown_writes.setdefault(command_of(call), test)
                continue
            place = Place.of(call, caller.site)
            counts[place] += 1
            if caller.role == "assertion" and not is_write:  # it is part of the test's check
                self.omitted[caller.role] += 1
                continue
            if reason := self._exclusion(caller):
                has_excluded_call = True
                self.excluded[Target(place, is_write)] = reason
                continue
            entry = call, Reach(seconds, test, counts[place], caller.route)
            reached.setdefault(Target(place, is_write, handlers=caller.handlers), entry)
            reached.setdefault(Target(place, is_write, caller.route), entry)
            if counts[place] > 1:
                reached[Target(place, is_write, "last")] = entry
        for target, (call, reach) in reached.items():
            reaches = self.reaches.setdefault(target, [])
            bisect.insort(reaches, reach)
            del reaches[_REACHES_MAX:]
            for fault in FAULTS:
                if decisions.can_strike(fault, call, _TARGETS):
                    self.jobs.setdefault(Job(target, fault), True)
        if reached:
            return "swept"
        return "unselected" if has_excluded_call else "callless"

    def remaining(self) -> Iterator[Job]:
        """Yield the jobs at writes first. Each line gets a fault before any gets it again."""
        counts = Counter[tuple[Site, str, bool]]()
        ranks = {}
        for job, is_open in self.jobs.items():
            target = job.target
            line = target.place.site, job.fault, target.is_write
            counts[line] += 1
            if is_open:
                is_variant = target.variant is not None
                urgency = not job.is_urgent, not target.is_write, is_variant, counts[line] > 1
                ranks[job] = *urgency, FAULTS.index(job.fault), self.reaches[target][0].seconds
        attempts = set(self._attempts)
        for job in sorted(ranks, key=ranks.__getitem__):
            if job.target.variant is None or self._attempt_of(job) not in attempts:
                attempts.add(self._attempt_of(job))
                yield job

    def finish(self, job: Job) -> None:
        self.jobs[job] = False
        self._attempts.add(self._attempt_of(job))

    def _attempt_of(self, job: Job) -> tuple[Place, str, Reach]:
        """A variant is often the same call as another target."""
        return job.target.place, job.fault, self.reaches[job.target][0]
