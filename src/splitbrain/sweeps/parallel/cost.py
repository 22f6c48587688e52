"""Measures the recordings of a sweep, and projects the time of its plan."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from splitbrain.results.sweeps import DEPTHS
from splitbrain.results.text import and_list, count, plural
from splitbrain.results.verdict_layout import Label
from splitbrain.runner.pool import cpu_usage, free_memory
from splitbrain.sweeps.applications.clock import real_time_s
from splitbrain.sweeps.attempts.trace import AttemptTimes
from splitbrain.sweeps.calls import (
    CLIENT,
    GRACEFUL_STOP,
    OUTAGES,
    OVERTAKE,
    REDELIVERY,
    REPLICA_LAG,
    RESTARTS,
    SQLITE_BUSY,
    UNPARSED,
    AttemptSchedule,
    FaultStep,
)
from splitbrain.sweeps.parallel.machine import BUSY_MAX, Neighbors, automatic_jobs
from splitbrain.sweeps.planning.encryption import encryption_remarks
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.searching.trials import SweepTrials
from splitbrain.sweeps.settings import AUTO, SweepSettings

_STALLS: Final = (
    "late-request",
    "pause",
    "partition",
    "silent-partition",
    *OUTAGES,
    OVERTAKE,
    REPLICA_LAG,
    SQLITE_BUSY,
    "disk-full",
    "disk-error",
)
_PROCESS_START_S: Final = 3.0
"""How long a copy's process takes to reach its test."""
_LOOKING_SHARE: Final = 0.4
"""The share of the horizon that a fault at a program's call takes on average."""
_SAVING_MIN: Final = 0.1
"""The share of the time that a setting must save to be suggested."""


class Phases(NamedTuple):
    """The seconds of one attempt. ``checks`` includes the wait until the application is quiet."""

    reset: float = 0.0
    start: float = 0.0
    actions: float = 0.0
    checks: float = 0.0
    teardown: float = 0.0


class Meter:
    """Measures the attempts without faults.

    Attributes:
        phases: those of the shortest such attempt.
        cpu_share: the share of the machine's CPU time that was used during that attempt.
        copy_start_s: an estimate of the time until a new copy can make a planned attempt.
        look_ahead_s: the time of a wait until the horizon.
        used_bytes: how much the free memory has fallen since the sweep began.
    """

    def __init__(self, settings: SweepSettings) -> None:
        self._settings = settings
        self._free_bytes = free_memory()
        self._began_s = real_time_s()
        self._usage = cpu_usage()
        self.phases = Phases()
        self.cpu_share = 0.0
        self.copy_start_s = 0.0
        self.look_ahead_s = 0.0
        self.used_bytes = 0

    def note_memory(self) -> None:
        """Call this while the programs are running."""
        self.used_bytes = max(self.used_bytes, self._free_bytes - free_memory())

    def add(self, times: AttemptTimes, *, is_skipped: bool) -> None:
        """Measure the time since the previous call. The attempt's programs must have stopped."""
        if is_skipped and not any(self.phases):  # only the times before its first wait are real
            self.phases = Phases(
                times.launched_ns / 1e9, (times.ready_ns - times.launched_ns) / 1e9
            )
        now_s = real_time_s()
        busy_s, total_s = cpu_usage()
        seconds = now_s - self._began_s
        if not self.copy_start_s:
            self.copy_start_s = _PROCESS_START_S + seconds
        if not is_skipped and (not any(self.phases) or seconds < sum(self.phases)):
            self.phases = Phases(
                reset=times.launched_ns / 1e9,
                start=(times.ready_ns - times.launched_ns) / 1e9,
                actions=(times.ended_ns - times.ready_ns - times.checking_ns) / 1e9,
                checks=times.checking_ns / 1e9,
                teardown=seconds - times.ended_ns / 1e9,
            )
            busy_before_s, total_before_s = self._usage
            self.cpu_share = (busy_s - busy_before_s) / max(total_s - total_before_s, 1e-3)
        self._began_s = now_s
        self._usage = (busy_s, total_s)

    def serial_s(self, schedules: Iterable[AttemptSchedule]) -> float:
        """Estimate the time of these attempts with one job."""
        usual_s = sum(self.phases)
        return sum(usual_s + sum(map(self._fault_s, schedule.steps)) for schedule in schedules)

    def _fault_s(self, step: FaultStep) -> float:
        seconds = self._settings.short_stall_s if step.fault in _STALLS else 0.0
        if step.point.name.caller != CLIENT:
            seconds += _LOOKING_SHARE * self.look_ahead_s
        kills_caller = step.fault == "kill" and step.point.name.caller != CLIENT
        if kills_caller or step.fault in ("callee-kill", "power", GRACEFUL_STOP, REDELIVERY):
            seconds += self.phases.start
        if step.fault in RESTARTS:
            seconds += self._settings.period_s
        if step.point.is_startup:
            seconds += self._settings.period_s
        return seconds

    def projected_s(self, schedules: Sequence[AttemptSchedule], jobs: int) -> float:
        """Estimate the time with copies, which need both time and CPU to start."""
        serial_s = self.serial_s(schedules)
        cpu_s = self.cpu_share * sum(self.phases) / BUSY_MAX
        times_s = [serial_s]
        for copies in range(1, jobs):
            waiting_s = (serial_s + copies * self.copy_start_s) / (copies + 1)
            computing_s = len(schedules) * cpu_s + copies * (cpu_s + _PROCESS_START_S)
            times_s.append(max(waiting_s, computing_s))
        return min(times_s)


class _Saving(NamedTuple):
    seconds: float
    setting: str


class Estimate:
    """The cost of a plan that has not begun."""

    def __init__(self, trials: SweepTrials, meter: Meter, neighbors: Neighbors) -> None:
        self._trials = trials
        self._plan = trials.plan
        self._meter = meter
        self._automatic = automatic_jobs(meter.used_bytes, neighbors)
        jobs = trials.settings.jobs
        self._jobs = jobs if isinstance(jobs, int) else self._automatic

    def remarks(self, elapsed_s: float) -> Iterator[Remark]:
        plan, phases = self._plan, self._meter.phases
        for depth, name in enumerate(DEPTHS):
            attempts = plural(plan.count(depth), "attempt")
            total_s = elapsed_s + self._time_s(self._within(depth))
            text = f"{attempts}, about {duration(total_s)}"
            unknown = ["further orders of the race"] if self._trials.findings.has_race else []
            if name == "full" and self._trials.settings.max_faults > 1:
                unknown.append("second faults")
            if unknown:
                text += f", and more for {and_list(unknown)}"
            if depth == plan.depth:
                text += " (selected)"
            yield Remark("" if depth else Label.DETAIL, f"depth {name}: {text}")
        parts = [f"{name} {seconds:.1f} s" for name, seconds in phases._asdict().items()]
        yield Remark(
            Label.DETAIL,
            f"an attempt takes {sum(phases):.1f} s without a fault: {and_list(parts)}",
        )
        if look_ahead_s := self._meter.look_ahead_s:
            text = f"each attempt that must wait for timers takes up to {duration(look_ahead_s)} more"
            yield Remark("", text)
        time_s = self._time_s(self._within(plan.depth))
        minutes = self._trials.settings.minutes
        if elapsed_s + time_s > 60 * minutes:
            yield Remark(
                Label.WARNING,
                f"the estimate exceeds the limit of {duration(60 * minutes)} (minutes)",
            )
        yield from encryption_remarks(plan.ledger, self._trials.settings.faults)
        # Excluding such a link is never suggested, because a write can resemble an idle call.
        for link, idle in self._at_idle_calls(self._within(plan.depth)).items():
            if len(idle) > _SAVING_MIN * plan.count(plan.depth):
                yield Remark(
                    Label.DETAIL,
                    f"{plural(len(idle), 'attempt')} at calls that seem idle ({link})",
                )
        savings = sorted(self._savings(time_s), reverse=True)
        for position, saving in enumerate(savings):
            keeps_coverage = saving.setting.startswith("jobs")
            if (position == 0 or keeps_coverage) and saving.seconds > _SAVING_MIN * time_s:
                yield Remark(
                    Label.NEXT, f"{saving.setting} would save about {duration(saving.seconds)}"
                )

    def _within(self, depth: int) -> list[AttemptSchedule]:
        return self._plan.remaining[: self._plan.count(depth)]

    def _time_s(self, schedules: Sequence[AttemptSchedule]) -> float:
        return self._meter.projected_s(schedules, self._jobs)

    def _savings(self, time_s: float) -> Iterator[_Saving]:
        plan, application = self._plan, self._trials.application
        schedules = self._within(plan.depth)
        if self._trials.settings.jobs != AUTO:
            parallel_s = self._meter.projected_s(schedules, self._automatic)
            yield _Saving(time_s - parallel_s, 'jobs="auto"')
        for depth in range(plan.depth):
            if plan.count(depth):
                shallow_s = self._time_s(self._within(depth))
                yield _Saving(time_s - shallow_s, f'depth="{DEPTHS[depth]}"')
        callers = {entry.call.name.caller for entry in plan.ledger.entries}
        active = [
            name
            for name, nodes in application.services.items()
            if name not in application.passive and nodes[0] in application.programs
        ]
        if active and callers.isdisjoint(active) and schedules:
            waiting_s = self._meter.phases.checks * len(schedules)
            share = waiting_s / self._meter.serial_s(schedules)
            yield _Saving(share * time_s, f"declaring {and_list(active)} passive")

    def _at_idle_calls(
        self, schedules: Sequence[AttemptSchedule]
    ) -> dict[str, set[AttemptSchedule]]:
        """Return the attempts on each parsed link that has only idle calls."""
        ledger = self._plan.ledger
        needed = {
            (entry.call.name.caller, entry.call.name.callee)
            for entry in ledger.entries
            if entry.call.protocol in UNPARSED
            or (
                entry.treatment.gets_faults
                and not (entry.call.is_idle or entry.call.is_startup)
            )
        }
        by_link = defaultdict(set)
        for schedule in schedules:
            if schedule.is_startup or schedule.is_between_actions:
                continue
            links = {
                (step.point.name.caller, step.point.name.callee) for step in schedule.steps
            }
            for caller, callee in links - needed:
                by_link[f"{caller} -> {callee}"].add(schedule)
        return by_link


def duration(seconds: float) -> str:
    """Format an estimate.

    >>> duration(0.2), duration(95), duration(1810), duration(40_000)
    ('1 s', '95 s', '30 min', '11.1 h')
    """
    if seconds < 120:
        return f"{math.ceil(seconds)} s"
    if seconds < 7200:
        return f"{count(round(seconds / 60))} min"
    return f"{seconds / 3600:.1f} h"
