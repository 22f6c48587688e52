"""What the attempts of a sweep have shown, from which ``verdicts`` derives the verdict."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from splitbrain.results.sweeps import AttemptRecord, ControlRecord, Lead
from splitbrain.results.verdict_layout import Entry
from splitbrain.sweeps.calls import AttemptSchedule
from splitbrain.sweeps.observing.timing import Reaction, Timing
from splitbrain.sweeps.planning.failed_starts import FailedStart, FailedStartLead
from splitbrain.sweeps.remarks import Reason, Remark


@dataclass
class Finished:
    """A finished attempt, with the text of its verdict.

    Attributes:
        directory: is relative to the sweep's.
        ignored_error: how the last request of an acknowledged action has failed, if it has.
        recovered_s: how long after its last fault the application was still working or failing.
        harmless: the reactions after which it has passed until the horizon.
        doubt: why time, and no bug, may have caused its failure.
        unproven_s: how long the test must pass without a fault to remove that doubt, or 0.
    """

    record: AttemptRecord
    schedule: AttemptSchedule
    sentence: str
    evidence: tuple[Entry, ...]
    waited_s: float = 0.0
    directory: str = ""
    failed_start: FailedStart | None = None
    has_repeated_action: bool = False
    ignored_error: str = ""
    recovered_s: float = 0.0
    harmless: set[Reaction] = field(default_factory=set)
    doubt: Reason | None = None
    unproven_s: float = 0.0


@dataclass
class SweepFindings:
    """The results so far.

    Attributes:
        failure: a failure that has recurred.
        repetitions: how often it was repeated until it recurred.
        passed: the schedules with a fault or an order under which the test has passed.
        doubts: the reasons for an unknown verdict, each with its attempt.
        escapes: the traffic that has left the stack (see ``gaps``). It precedes all other reasons.
        advice: what has stopped the sweep, and how to continue.
        tracer_remarks: what a tracer has caused, or may have.
        obstacle: why the sweep could not begin or continue.
        gaps: each possible write that got no fault, although the sweep was completed.
        complete_depth: for an unfinished sweep, the greatest depth at which it would be valid.
        passed_alone: the parallel attempts that have not passed until they were repeated alone.
        parallel: how many attempts ran beside others, at most ``jobs`` at once.
        missing: describes the usual writes that the attempt ``shown`` has not made.
        remarks: further lines of the verdict.
        killable: the programs that are not protected. Faults have killed those in ``killed``.
        spared: why a fault does not strike a server, by the names of both.
        limits: what the faults have left untested, as phrases.
        has_disks: whether the application can get disk faults.
        has_active_programs: whether any program is not declared passive.
        unrepeated: how many faults were dropped, because their call varies and did not recur.
        unsettled: in how many attempts the application never became quiet.
        retried: how many attempts ended with an error, but passed when they were repeated.
        swallowed: in how many attempts an assertion failed inside an action.
        ignoring: the attempts with an ``ignored_error``, apart from controls.
        is_inspected: whether the test has a check, or makes a call after its last action.
        has_check: false for a command without ``--check``.
        controls: what the check has noticed.
        failed_starts: the programs that have stayed down. They precede the other ``leads`` at the end.
        confirmed_lead: the schedule of a lead that has recurred, if ``fail_on`` makes it a failure.
        states: what the comparison of states has covered.
        has_visible_effect: whether the test changes any data that is compared.
        double_orders: in how many orders actions have raced with themselves, or None if none has.
        timing: how far the attempts could look ahead.
        slowest: the attempt that has passed with the longest recovery.
        cut_short: how many attempts have given up skipping idle time, for each reason.
        estimate: the projected cost of the plan.
        attempts: how many have run, apart from controls. The sweep has taken ``elapsed_s``.
    """

    failure: Finished | None = None
    repetitions: int = 0
    passed: list[AttemptSchedule] = field(default_factory=list)
    doubts: list[tuple[str, Finished]] = field(default_factory=list)
    escapes: list[Reason] = field(default_factory=list)
    advice: list[Remark] = field(default_factory=list)
    tracer_remarks: list[Remark] = field(default_factory=list)
    obstacle: Reason | None = None
    gaps: list[Reason] = field(default_factory=list)
    remarks: list[Remark] = field(default_factory=list)
    complete_depth: int | None = None
    passed_alone: list[AttemptRecord] = field(default_factory=list)
    parallel: int = 0
    jobs: int = 1
    missing: str = ""
    has_race: bool = False
    killable: set[str] = field(default_factory=set)
    killed: set[str] = field(default_factory=set)
    spared: dict[tuple[str, str], str] = field(default_factory=dict)
    limits: set[str] = field(default_factory=set)
    has_programs: bool = False
    has_disks: bool = False
    has_active_programs: bool = False
    is_single: bool = False
    unrepeated: int = 0
    unsettled: int = 0
    retried: int = 0
    swallowed: int = 0
    ignoring: list[Finished] = field(default_factory=list)
    is_inspected: bool = True
    has_check: bool = True
    controls: list[ControlRecord] = field(default_factory=list)
    leads: list[Lead] = field(default_factory=list)
    failed_starts: list[FailedStartLead] = field(default_factory=list)
    confirmed_lead: AttemptSchedule | None = None
    states: list[Remark] = field(default_factory=list)
    has_visible_effect: bool = True
    double_orders: int | None = None
    timing: Timing = field(default_factory=Timing)
    slowest: Finished | None = None
    cut_short: Counter[str] = field(default_factory=Counter)
    estimate: list[Remark] = field(default_factory=list)
    attempts: int = 0
    elapsed_s: float = 0.0

    @property
    def shown(self) -> Finished | None:
        """The attempt that the verdict describes."""
        if self.failure:
            return self.failure
        return next((attempt for _, attempt in self.doubts), None)
