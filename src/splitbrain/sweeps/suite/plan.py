"""Names the calls of a test suite after their call sites, and enters them in a ``SweepPlan``.

That chooses their faults, depths and order, as for any sweep. This module adds the tests in which
each fault can strike. It does no I/O.
"""

from __future__ import annotations

import bisect
import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

from splitbrain.nemesis.triggers.call_points import AFTER, BEFORE, CallPoint, Name
from splitbrain.sweeps.calls import CLIENT, AttemptSchedule, Observed
from splitbrain.sweeps.planning.depths import WRITES
from splitbrain.sweeps.planning.ledger import CallEntry
from splitbrain.sweeps.planning.plan import SweepPlan
from splitbrain.sweeps.settings import SweepSettings
from splitbrain.sweeps.suite.messages import Caller, Site

FAULTS: Final = (
    "lost-reply",
    "dropped-request",
    "deadlock",
    "serialization-failure",
    "read-only",
)
"""The faults that take no time, so that the timers of a test do not expire."""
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

    def __str__(self) -> str:
        return f"{self.fault} at {self.target.place.site}"


class Sighting(NamedTuple):
    """A call at a target, with the attributes of ``Observed`` that determine its faults."""

    target: Target
    protocol: str
    writes: bool
    outcome: str
    errors: tuple[str, ...]


class SuitePlan:
    """The targets that the recordings have shown, and their remaining faults.

    Args:
        exclusion: returns why the user has left out the calls of some code, or "".

    Attributes:
        reaches: the quickest tests of each target, in that order.
        sightings: the distinct calls that have been planned, in their order.
        excluded: the reason for each target that has been left out in some test.
        omitted: the number of calls that get no faults, by the role of their caller, or ``unknown``.
        unknown_writes: a test for each kind of write whose caller is unknown.
    """

    def __init__(self, exclusion: Callable[[Caller], str]) -> None:
        self._exclusion = exclusion
        self.reaches: dict[Target, list[Reach]] = {}
        self.sightings: dict[Sighting, None] = {}
        self.excluded: dict[Target, str] = {}
        self.omitted = Counter[str]()
        self.unknown_writes: dict[str, str] = {}
        self._plan = SweepPlan(SweepSettings(faults=FAULTS), (), {CLIENT})
        self._points: dict[Target, CallPoint] = {}
        self._targets_at_line = Counter[tuple[Site, bool]]()
        self._jobs: dict[AttemptSchedule, Job] = {}
        self._schedules: dict[Job, AttemptSchedule] = {}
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
            sighting = Sighting(target, call.protocol, call.writes, call.outcome, call.errors)
            if sighting not in self.sightings:
                self.enter(sighting)
        if reached:
            return "swept"
        return "unselected" if has_excluded_call else "callless"

    def enter(self, sighting: Sighting) -> None:
        """Plan the faults at a call. The further targets of a line count as its repetitions."""
        target = sighting.target
        self.sightings[sighting] = None
        if target not in self._points:
            site, server, command = target.place
            self._targets_at_line[site, target.is_write] += 1
            name = Name(f"{site} ({len(self._points)})", server, command)
            occurrence = self._targets_at_line[site, target.is_write]
            self._points[target] = CallPoint(BEFORE, name, "", occurrence)
        before = self._points[target]
        call = Observed(
            name=before.name,
            node=CLIENT,
            target=before.name.callee,
            protocol=sighting.protocol,
            writes=sighting.writes and target.is_write,
            may_write=target.is_write,
            outcome=sighting.outcome,
            errors=sighting.errors,
            sent_ns=0,
            before=before,
            after=before._replace(side=AFTER),
        )
        entry = CallEntry(call, is_minor=target.variant is not None)
        for schedule in self._plan.add_entry(entry):
            job = Job(target, schedule.steps[0].fault)
            self._jobs[schedule], self._schedules[job] = job, schedule

    def is_urgent(self, job: Job) -> bool:
        """Whether it belongs to the depth ``writes``."""
        return self._plan.depth_of(self._schedules[job]) == WRITES

    def remaining(self) -> Iterator[Job]:
        """Yield the jobs in their order, without the variants that would repeat an attempt."""
        attempts = set(self._attempts)
        for job in map(self._jobs.__getitem__, self._plan.remaining):
            if job.target.variant is None or self._attempt_of(job) not in attempts:
                attempts.add(self._attempt_of(job))
                yield job

    def finish(self, job: Job) -> None:
        self._plan.remove(self._schedules[job])
        self._attempts.add(self._attempt_of(job))

    def _attempt_of(self, job: Job) -> tuple[Place, str, Reach]:
        """A variant is often the same call as another target."""
        return job.target.place, job.fault, self.reaches[job.target][0]
