"""Chooses the attempts of a sweep, the most promising first. It does no I/O.

The attempts are ordered by their depth (see ``depths``), and within it as follows:

1. Lose the reply to each write, and kill its caller on both sides of it. Preempt each race once,
   and let the workers overtake each write.
2. Drop each request, answer each write with an error, and stop its caller gracefully.
   Restart the servers between actions, hold replicas and locks, and deliver old messages again.
   Exhaust the retries of a call.
3. Add a further fault at the new kinds of writes that a fault causes, which are in recovery code.
4. Delay or partition the calls that the application retries or polls with. Preempt races more often.
5. Kill or partition each program at the calls of its startup.
6. Try the remaining faults at writes, then at reads, and then at repetitions.

Two kinds of attempts wait longer than their depth requires (see ``Turn``): those at idle calls, and
those that have made the plan outgrow its estimate.

Guesses about a call determine this order and the choice of further faults. ``decisions`` selects
the calls that get faults, and the ``ledger`` accounts for the others.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from splitbrain.nemesis.triggers.call_actions import ERROR_FAULTS
from splitbrain.nemesis.triggers.call_points import AFTER, BEFORE, CallPoint, Name
from splitbrain.results.sweeps import DEPTHS, PlannedFault
from splitbrain.substrates.proxy.knowledge import RandomNames
from splitbrain.sweeps.calls import (
    CLIENT,
    DISK_FAULTS,
    FAULT_SIDES,
    GRACEFUL_STOP,
    OUTAGES,
    OVERTAKE,
    REDELIVERY,
    RESTARTS,
    SERVER_FAULTS,
    SERVER_RESTART,
    SQLITE_BUSY,
    UNPARSED,
    WEBHOOK_REDELIVERY,
    AttemptSchedule,
    FaultStep,
    Observed,
    RaceChoice,
)
from splitbrain.sweeps.planning import decisions, depths, file_kills
from splitbrain.sweeps.planning.growth import PlanGrowth
from splitbrain.sweeps.planning.ledger import CallEntry, CallLedger
from splitbrain.sweeps.planning.selection import (
    Recording,
    select_calls,
    select_startup_calls,
)
from splitbrain.sweeps.planning.treatments import CallOrigin, Treatment
from splitbrain.sweeps.settings import SweepSettings

_WRITES, _DROPS, _RECOVERY, _RETRIED, _STARTUP, _OTHER_WRITES, _READS, _REPETITIONS, _IDLE = (
    range(9)
)
"""The ranks, which order the attempts of one depth as the module's docstring describes."""
_PROTOCOL_ORDER: Final = {"http": 0, "grpc": 0, "redis": 2, "amqp": 2}
_OTHER_PROTOCOLS: Final = 1
_URGENCIES: Final = 12
"""Exceeds every result of ``_urgency``."""
_STARTUP_RANKS: Final = {
    "partition": _STARTUP,
    "kill": _STARTUP,
    "lost-reply": _READS,
    "late-request": _READS,
    "rejected-request": _READS,
}
"""The faults for a call during a startup that may write. Any other gets only the partition."""
_UNAVAILABLE: Final = ("error-reply", "rejected-request")
_WITHOUT_SECOND_FAULTS: Final = SERVER_FAULTS | {
    *(SQLITE_BUSY, REDELIVERY, WEBHOOK_REDELIVERY, OVERTAKE, *OUTAGES)
}
_SAMPLE_FAULTS: Final = ("lost-reply", "dropped-request")


def _urgency(fault: str, call: Observed) -> int:
    """Order the attempts of one rank. They follow the orders of races.

    No transaction can undo a call to another program, and a task queue makes many writes of its own.
    """
    if fault == OVERTAKE:  # it leaves no work pending, so it is quick
        return -1
    urgency = 2 * _PROTOCOL_ORDER.get(call.protocol, _OTHER_PROTOCOLS)
    if fault not in ("lost-reply", "late-request"):
        urgency += 1
    if not call.has_effect:  # it follows all calls that have one
        urgency += _URGENCIES // 2
    return urgency


def _rank(fault: str, call: Observed) -> int:
    """Return the rank of a first fault at a call."""
    occurrence = call.point.occurrence
    is_after = FAULT_SIDES[fault] == AFTER
    if call.is_startup:
        if occurrence > 1:
            return _REPETITIONS
        return _STARTUP_RANKS[fault] if call.after and not call.is_idle else _READS
    if call.is_idle:
        return _OTHER_WRITES if call.is_in_action and call.writes else _IDLE
    if occurrence > depths.EARLY_OCCURRENCES:
        return _REPETITIONS
    if fault == OVERTAKE and call.is_possible_write:
        return _WRITES
    if fault in _WITHOUT_SECOND_FAULTS - RESTARTS:
        return _DROPS
    if call.name.caller == CLIENT and call.protocol == "http" and not is_after:
        return _READS  # the application sees no request, or an ordinary one
    if fault == "dropped-request" or (
        fault in (*_UNAVAILABLE, GRACEFUL_STOP) and call.has_effect
    ):
        return _DROPS if occurrence == 1 else _OTHER_WRITES
    if fault in ERROR_FAULTS and (call.has_effect or call.details.role == "change"):
        return _OTHER_WRITES
    if fault == "partition" and call.is_poll:  # the caller must reconnect by itself
        return _RETRIED
    if not call.has_effect:
        return _READS
    return _WRITES if occurrence == 1 and is_after else _OTHER_WRITES


class Turn(IntEnum):
    """The parts of a sweep, in the order in which they run."""

    WRITES = 0
    CALLS = 1
    IDLE_CALLS = 2
    FULL = 3
    GROWTH = 4


class Position(NamedTuple):
    """The place of an attempt in the order of the plan.

    Attributes:
        is_idle: whether it is a first fault at an idle call.
    """

    depth: int
    rank: int
    tie: int
    is_idle: bool = False

    @property
    def turn(self) -> Turn:
        if self.is_idle and self.depth < depths.FULL:
            return Turn.IDLE_CALLS
        return (Turn.WRITES, Turn.CALLS, Turn.FULL)[self.depth]


class SweepPlan:
    """The attempts that a sweep has not made yet.

    Args:
        protected: the callers whose calls get no faults.
        unkillable: the callers that cannot be killed or paused.

    Attributes:
        ledger: the calls that the sweep has seen.
        depth: the greatest depth whose attempts are to be made. The plan's length counts only those.
        storing: the unprotected programs that keep data in files.
        targets: what else the faults can strike.
        long_stalls: for each service, the fault that outlasts the leases of its background work.
        unrealistic: the faults that would need an outsider, each with the caller that it spares.
        has_more_orders: whether a race has orders beyond the limit on preemptions.
        growth: what has been added up to ``depth``, since ``announce``.
    """

    def __init__(
        self, settings: SweepSettings, protected: Collection[str], unkillable: Collection[str]
    ) -> None:
        self._settings = settings
        self._protected = protected
        self.ledger = CallLedger()
        self.depth = DEPTHS.index(settings.depth)
        self.storing = frozenset[str]()
        self.targets = decisions.FaultTargets(
            unkillable=unkillable, named=settings.named_faults
        )
        self.long_stalls: dict[str, str] = {}
        self.unrealistic: set[tuple[str, str]] = set()
        self.has_more_orders = False
        self.growth = PlanGrowth()
        self._skipped: dict[CallPoint, Treatment] = {}
        self._recorded: set[CallPoint | None] = set()
        self._recorded_names: set[Name] = set()
        self._recorded_kinds: set[tuple[Name, str]] = set()
        self._startup_kinds: set[tuple[Name, str]] = set()
        self._fingerprints: dict[Name, set[tuple[Name, str]]] = {}
        """The fingerprints of each name that has the same ones in all recordings."""
        self._recoveries: dict[CallPoint, set[frozenset[str]]] = {}
        """For each call that only a fault causes, the sets of services written to before it."""
        self._one_way_callers: set[str] = set()
        self._early_kills: set[CallPoint] = set()
        self._warm_restarts: set[CallPoint] = set()
        self._redundant_kills: set[CallPoint] = set()
        self._between_actions: set[str] = set()
        """The faults that could strike between actions, whether or not they have been chosen."""
        self._partitioned: set[tuple[str, str]] = set()
        self._positions: dict[AttemptSchedule, Position] = {}
        """Every schedule that has been planned."""
        self._queues: list[dict[AttemptSchedule, None]] = [{} for _ in DEPTHS]
        """The remaining schedules of each depth."""

    def pop(self) -> AttemptSchedule:
        """Remove and return the next schedule. The plan must not be empty."""
        turns = self._turns()
        schedule = min(turns, key=lambda each: (turns[each], self.position(each)))
        del self._queues[self.depth_of(schedule)][schedule]
        return schedule

    def _turns(self) -> dict[AttemptSchedule, Turn]:
        """Return the turn of each attempt that is still to be made."""
        postponed = self.growth.postponed()
        return {
            schedule: Turn.GROWTH if schedule in postponed else self.position(schedule).turn
            for queue in self._queues[: self.depth + 1]
            for schedule in queue
        }

    def count_until(self, last: Turn) -> int:
        """Return how many attempts remain until the end of a turn."""
        if last is Turn.GROWTH:
            return len(self)
        return sum(turn <= last for turn in self._turns().values())

    def announce(self) -> None:
        """Take the current number of attempts as the estimate, against which growth is measured."""
        self.growth.estimate = len(self)

    def put_back(self, schedule: AttemptSchedule) -> None:
        self._queues[self.depth_of(schedule)][schedule] = None

    @property
    def remaining(self) -> list[AttemptSchedule]:
        """The schedules of all depths, ordered by their positions."""
        return [
            schedule for queue in self._queues for schedule in sorted(queue, key=self.position)
        ]

    def count(self, depth: int) -> int:
        """Return how many attempts remain up to a depth."""
        return sum(map(len, self._queues[: depth + 1]))

    def __len__(self) -> int:
        return self.count(self.depth)

    def __contains__(self, schedule: AttemptSchedule) -> bool:
        """Whether it has ever been planned."""
        return schedule in self._positions

    def position(self, schedule: AttemptSchedule) -> Position:
        return self._positions[schedule]

    def depth_of(self, schedule: AttemptSchedule) -> int:
        return self._positions[schedule].depth

    def deepen_if_empty(self) -> None:
        """A test that only reads has no attempts at the first depth, and would pass without a fault."""
        first = self._queues[depths.WRITES]
        if self.depth == depths.WRITES and all(each.is_between_actions for each in first):
            self.depth = depths.CALLS

    def describe(self, step: FaultStep) -> PlannedFault:
        rows = self.ledger.rows_at(step.point)
        return PlannedFault(fault=step.fault, at=str(step.point), calls=rows)

    def add_recordings(self, recordings: Sequence[Recording]) -> None:
        """Plan the faults at the calls of the test."""
        calls = [call for recording in recordings for call in recording]
        self._one_way_callers = {call.name.caller for call in calls if depths.is_one_way(call)}
        for recording in recordings:
            self._early_kills |= depths.points_around_one_way_writes(recording)
        self._redundant_kills |= file_kills.redundant_kills(recordings)
        self.targets.followed = decisions.followed_messages(recordings[-1])
        self.targets.interruptible = decisions.writes_beside_workers(recordings[-1])
        self._warm_restarts = decisions.warm_restarts(recordings[-1])
        for entry in select_calls(recordings, self._settings.occurrences):
            self.add_entry(entry)
        self._recorded_names |= {call.name for call in calls}
        self._recorded_kinds |= {call.kind for call in calls}
        self._recorded |= {point for call in calls for point in (call.before, call.after)}
        first, *others = map(_fingerprints_by_name, recordings)
        self._fingerprints = {
            name: fingerprints
            for name, fingerprints in first.items()
            if all(other.get(name) == fingerprints for other in others)
        }

    def add_steps(self, steps: Iterable[FaultStep]) -> None:
        """Plan faults between actions."""
        for step in steps:
            self._between_actions.add(step.fault)
            if step.fault in self._settings.faults:
                is_early = step.point.occurrence <= self._settings.occurrences
                depth = depths.WRITES if is_early else depths.CALLS
                self._push(AttemptSchedule((step,)), Position(depth, _DROPS, 0))

    def withdraw_at_server(self, given_up: FaultStep) -> None:
        """Withdraw the attempts with the same fault at the same server."""
        kind = given_up.fault, given_up.point.name.callee
        for schedule in self.remaining:
            if any((step.fault, step.point.name.callee) == kind for step in schedule.steps):
                self.remove(schedule)
        others = [fault for fault in self._settings.faults if fault != given_up.fault]
        for entry in self.ledger.open_entries:
            if entry.call.name.callee == kind[1] and not (
                others and self._steps(entry, others)
            ):
                entry.treatment = Treatment.NO_FAULT

    def applicable_faults(self) -> set[str]:
        """Return the faults that could strike the test, whether or not they have been chosen."""
        faults = set(self._between_actions)
        for entry in self.ledger.entries:
            if entry.treatment.gets_faults or entry.treatment is Treatment.NO_FAULT:
                faults.update(step.fault for step in self._steps(entry, FAULT_SIDES))
        return faults

    def add_first_calls(self, calls: Sequence[Observed]) -> None:
        """Plan faults at the writes that the recordings have missed, perhaps by ending too early."""
        for call in calls:
            if call.needs_fault and not self.ledger.rows_at(call.point):
                entry = CallEntry(call, origin=CallOrigin.FIRST_ATTEMPT, is_optional=True)
                self.add_entry(entry)

    def add_startups(self, startups: Sequence[Recording]) -> None:
        """Plan the faults at the calls and connections with which the programs start."""
        self._redundant_kills |= file_kills.redundant_kills(startups)
        for entry in select_startup_calls(startups, self._settings.occurrences):
            self._startup_kinds.add(entry.call.kind)
            self.add_entry(entry)

    def add_late_writes(self, calls: Recording) -> None:
        """Plan the faults of a startup at the writes that only an extended one includes."""
        for entry in select_startup_calls([calls], self._settings.occurrences):
            entry.origin = CallOrigin.LATE_STARTUP
            entry.is_optional = True
            self._startup_kinds.add(entry.call.kind)
            self.add_entry(entry)

    def account(
        self, schedule: AttemptSchedule, calls: Sequence[Observed], *, is_parallel: bool = False
    ) -> None:
        """Enter all calls of an attempt in the ledger. A new one that may write gets faults."""
        with_reasons = [
            (call, self._reason(call, schedule, is_parallel=is_parallel)) for call in calls
        ]
        self.ledger.tally((call, reason) for call, reason in with_reasons if reason)

    def scope_reason(self, call: Observed) -> Treatment | None:
        """Return why the settings or the test leave a call without faults, if they do."""
        return decisions.out_of_scope(
            call,
            is_protected=call.name.caller in self._protected,
            sweeps_startup=self._settings.startup,
            has_applicable_fault=bool(self._steps(CallEntry(call))),
        )

    def _reason(
        self, call: Observed, schedule: AttemptSchedule, *, is_parallel: bool
    ) -> Treatment | None:
        """Return why a call gets no faults, or None if it gets some.

        If the call is new and no reason applies, this also plans its faults.
        """
        if reason := self.scope_reason(call):
            return reason
        entries = self.ledger.entries_at(call.point)
        for entry in entries:
            if entry.is_parallel and not is_parallel:
                self._rule_out_load(entry)
        if call.fault or any(decisions.covers(entry, call) for entry in entries):
            return None
        treatment = decisions.unplanned(
            call,
            self._novelty(call),
            is_other_order=bool(schedule.order),
            is_parallel=is_parallel,
        )
        if not treatment.gets_faults:
            return treatment
        origin = CallOrigin.OTHER_ORDER if schedule.order else CallOrigin.TEST
        entry = CallEntry(
            call,
            treatment,
            origin,
            is_optional=True,
            is_parallel=is_parallel,
            order=schedule.order,
        )
        self.add_entry(entry)
        return None

    def _rule_out_load(self, entry: CallEntry) -> None:
        """Give a call all its faults, now that an attempt has made it while running alone."""
        entry.is_parallel = False
        if entry.treatment is Treatment.PARALLEL_ONLY:
            entry.treatment = Treatment.SWEPT
            self._add_faults(entry)

    def record_miss(self, schedule: AttemptSchedule) -> bool:
        """Record that a fault has not found its call. Return whether that was to be expected."""
        entries = self.ledger.targets_of(schedule)
        for entry in entries:
            if decisions.is_abandoned(entry):
                self._withdraw(entry)
        return bool(entries) and all(entry.is_optional for entry in entries)

    def record_deferral(self, schedule: AttemptSchedule, *, has_namesakes: bool) -> None:
        """Record that a fault has missed its call, because that preceded the first action.

        Args:
            has_namesakes: whether the test still made calls with that name. Each other fault must
                then show for itself that it has struck those.
        """
        for entry in self.ledger.targets_of(schedule):
            if entry.is_open:
                entry.treatment = Treatment.DEFERRED
            if not has_namesakes:
                self._withdraw(entry)

    def _withdraw(self, entry: CallEntry) -> None:
        for schedule in self.remaining:
            if self.ledger.targets_of(schedule) == [entry]:
                self.remove(schedule)

    def remove(self, schedule: AttemptSchedule) -> None:
        self._queues[self.depth_of(schedule)].pop(schedule, None)
        self.growth.added.pop(schedule, None)

    def withdraw_renamed(self, names: RandomNames) -> list[AttemptSchedule]:
        """Withdraw the faults at calls whose names the proxy now masks.

        Return the attempts that have revealed those calls. Repeating them plans the faults again,
        under the new names.
        """
        renamed = set[CallPoint]()
        for entry in self.ledger.open_entries:
            signature = entry.call.name.signature
            if names.mask(signature) != signature:
                entry.treatment = Treatment.RENAMED
                renamed.update(entry.points.values())
        causes: dict[AttemptSchedule, None] = {}
        for schedule in self._positions:
            if schedule.steps and schedule.steps[-1].point in renamed:
                self.remove(schedule)
                causes[schedule._replace(steps=schedule.steps[:-1])] = None
        return [schedule for schedule in causes if schedule in self]

    def add_recovery(
        self, schedule: AttemptSchedule, calls: Sequence[Observed], *, is_parallel: bool = False
    ) -> None:
        """Plan the attempts that the application's reaction to a schedule suggests."""
        if not schedule.steps or schedule.steps[-1].fault in _WITHOUT_SECOND_FAULTS:
            return
        known_entries = len(self.ledger.entries)
        struck = (position for position, call in enumerate(calls) if call.fault)
        # A late request may outlast the startup, and is then not among these calls.
        last_struck = max(struck, default=len(calls))
        written = frozenset[str]()
        fingerprints = set[tuple[Name, str]]()
        for position, call in enumerate(calls):
            if position > last_struck and not call.is_idle:
                struck_call = calls[last_struck]
                is_retry = call.name == struck_call.name and call.before not in self._recorded
                if is_retry and not (call.is_poll or call.is_startup):
                    self._prefer_stalls(struck_call)
                    self._add_outage(struck_call, calls[last_struck + 1 : position])
                if len(schedule.steps) < self._settings.max_faults:
                    is_new = call.fingerprint not in fingerprints and self._is_new_request(call)
                    self._add_further_faults(schedule, call, written, is_new_request=is_new)
            fingerprints.add(call.fingerprint)
            if call.has_effect and call.name.caller != CLIENT:
                written |= {call.name.callee}
        for entry in self.ledger.entries[known_entries:]:
            entry.is_parallel = is_parallel

    def _is_new_request(self, call: Observed) -> bool:
        """Whether a call may write something new, although a recorded one has its signature."""
        usual = self._fingerprints.get(call.name)
        if usual is None or call.is_startup or call.protocol in UNPARSED:
            return False
        return call.needs_fault and call.fingerprint not in usual

    def _prefer_stalls(self, call: Observed) -> None:
        """A retry can overtake a late request, and a partition can exhaust the retries."""
        faults = ["late-request"] if call.writes else []
        link = call.name.caller, call.name.callee
        if link not in self._partitioned:
            self._partitioned.add(link)
            faults.append("partition")
        if call.before is None:
            return
        for fault in faults:
            schedule = AttemptSchedule((FaultStep(fault, call.before),))
            if schedule in self:
                self._positions[schedule] = self.position(schedule)._replace(rank=_RETRIED)

    def _add_outage(self, call: Observed, before_retry: Sequence[Observed]) -> None:
        """Exhaust the retries of a call, unless they go through a queue or another store.

        A driver's retries are the same for all its statements, so a server's link gets one outage.
        """
        retried = self.targets.retried
        if call.before is None or call.fault not in _SAMPLE_FAULTS:
            return
        if any(each.node == call.node and each.has_effect for each in before_retry):
            return
        is_known_link = any(point.name[:2] == call.name[:2] for point in retried)
        if call.protocol in ("http", "grpc") or not is_known_link:
            retried.add(call.before)
            for entry in self.ledger.entries_at(call.before):
                if entry.treatment.gets_faults and not entry.origin.follows_fault:
                    self._add_faults(entry)

    def _add_further_faults(
        self,
        schedule: AttemptSchedule,
        call: Observed,
        written: frozenset[str],
        *,
        is_new_request: bool,
    ) -> None:
        """Plan faults at a call that only a fault causes, once for each stage of the work.

        A recovery that loses a job does no harm if the job has already had its effect. The services
        that have been written to distinguish such cases. A mere retry gets further faults after only
        one of the faults that cause it, and only if it is the second call of its kind.
        """
        if self.scope_reason(call):
            return
        known = self._novelty(call, is_new_request=is_new_request)
        origin = decisions.after_fault(call, known)
        if origin is None:
            return
        is_recovery_code = decisions.is_recovery_code(call, known)
        entry = CallEntry(call, origin=origin, is_optional=True)
        stages = self._recoveries.setdefault(call.point, set())
        if not stages:
            self.ledger.enter(entry)
        elif written in stages or not is_recovery_code:
            self._add_second_kill(schedule, entry)
            return
        stages.add(written)
        rank = _OTHER_WRITES if call.has_effect and not known.has_startup_kind else _READS
        for step in self._steps(entry):
            if step.fault not in _further_faults(call, is_recovery_code=is_recovery_code):
                continue
            further = schedule._replace(steps=(*schedule.steps, step))
            if is_recovery_code and call.has_effect and step.fault == "lost-reply":
                self._push(further, Position(depths.FULL, _RECOVERY, len(written)))
            else:
                tie = _urgency(step.fault, call) + _URGENCIES
                self._push(further, Position(depths.FULL, rank, tie))

    def _add_second_kill(self, schedule: AttemptSchedule, entry: CallEntry) -> None:
        """Kill a worker again at the same call, as a job does that exhausts its memory."""
        first, call = schedule.steps[-1], entry.call
        if first.fault != "kill" or first.point.name != call.name or not call.is_background:
            return
        for step in self._steps(entry):
            if step.fault == "kill" and step.point.side == first.point.side:
                further = schedule._replace(steps=(*schedule.steps, step))
                self._push(further, Position(depths.FULL, _OTHER_WRITES, _URGENCIES))

    def _novelty(self, call: Observed, *, is_new_request: bool = False) -> decisions.Novelty:
        return decisions.Novelty(
            has_recorded_name=call.name in self._recorded_names,
            has_recorded_kind=call.kind in self._recorded_kinds,
            has_recorded_point=call.point in self._recorded,
            has_startup_kind=call.kind in self._startup_kinds,
            is_new_request=is_new_request,
            skipped_as=self._skipped.get(call.point),
        )

    def add_orders(self, order: str, choices: Sequence[RaceChoice]) -> None:
        """Plan the orders that differ from an attempt's in one choice after its own ``order``.

        The alternatives to its earlier choices were planned together with ``order`` itself.
        """
        taken = ""
        preemptions = 0
        for number, choice in enumerate(choices):
            if number >= len(order):
                alternatives = choice.enabled.replace(choice.chosen, "")
                for letter in alternatives:
                    total = preemptions + 1 if _preempts(choice, letter) else preemptions
                    self._add_order(taken + letter, total)
            taken += choice.chosen
            if _preempts(choice, choice.chosen):
                preemptions += 1

    def _add_order(self, order: str, preemptions: int) -> None:
        if preemptions > self._settings.preemptions:
            self.has_more_orders = True
            return
        tie = preemptions - _IDLE  # a negative tie precedes all faults of the same rank
        if preemptions <= 1:
            position = Position(depths.WRITES, _WRITES, tie)
        else:  # each preemption beyond the second costs one rank
            rank = min(_RETRIED + preemptions - 2, _IDLE)
            position = Position(depths.CALLS, rank, tie)
        self._push(AttemptSchedule(order=order), position)

    def _push(self, schedule: AttemptSchedule, position: Position) -> None:
        """Calls with different replies share the point before them, and the earlier one decides."""
        if known := self._positions.get(schedule):
            if schedule not in self._queues[known.depth]:
                return
            earlier = position if position.turn < known.turn else known
            position = earlier._replace(depth=min(position.depth, known.depth))
            if position.depth != known.depth:
                del self._queues[known.depth][schedule]
        is_new_work = position.depth <= self.depth and not (known and known.depth <= self.depth)
        if is_new_work:
            self.growth.add(schedule)
        self._positions[schedule] = position
        self.put_back(schedule)

    def add_entry(self, entry: CallEntry) -> list[AttemptSchedule]:
        """Plan the faults at a call, and return them. ``account`` counts a call that gets none."""
        call = entry.call
        if not entry.treatment.gets_faults:
            self._skipped[call.point] = entry.treatment
            return []
        if self.scope_reason(call):
            return []
        self.ledger.enter(entry)
        return self._add_faults(entry)

    def _add_faults(self, entry: CallEntry) -> list[AttemptSchedule]:
        call = entry.call
        steps = self._steps(entry)
        step_depths = depths.depths_of(
            steps,
            call,
            early_kills=self._early_kills,
            warm_restarts=self._warm_restarts,
            long_stall=self.long_stalls.get(call.name.caller, ""),
        )
        if entry.is_minor:
            step_depths = [max(depth, depths.CALLS) for depth in step_depths]
        entry.depth = min(step_depths, default=depths.FULL)
        schedules = []
        for step, depth in zip(steps, step_depths, strict=True):
            tie = int(call.has_effect) if call.is_startup else _urgency(step.fault, call)
            position = Position(depth, _rank(step.fault, call), tie, call.is_idle)
            schedules.append(AttemptSchedule((step,), entry.order))
            self._push(schedules[-1], position)
        return schedules

    def _steps(self, entry: CallEntry, faults: Iterable[str] = ()) -> list[FaultStep]:
        points = entry.points
        steps = [
            FaultStep(fault, points[side])
            for fault in faults or self._settings.faults
            if self._applies(fault, entry.call)
            for side in self._sides(fault, entry)
            if side in points
        ]
        if not entry.treatment.is_sampled:
            return steps
        preferred = [step for step in steps if step.fault in _SAMPLE_FAULTS]
        return preferred or steps[: len(_SAMPLE_FAULTS)]

    def _sides(self, fault: str, entry: CallEntry) -> list[str]:
        if fault in DISK_FAULTS:
            return decisions.disk_fault_sides(
                fault,
                entry.call,
                self.storing,
                is_near_one_way_write=entry.points.get(BEFORE) in self._early_kills,
                equals_next_kill=entry.call.after in self._redundant_kills,
            )
        if fault == GRACEFUL_STOP:
            return decisions.graceful_stop_sides(entry.call)
        if fault == SERVER_RESTART:
            return decisions.shutdown_sides(entry.call)
        if fault != "kill":
            return [FAULT_SIDES[fault]]
        call = entry.call
        return decisions.kill_sides(
            call,
            is_caller_one_way=call.name.caller in self._one_way_callers,
            equals_next_kill=call.after in self._redundant_kills,
        )

    def _applies(self, fault: str, call: Observed) -> bool:
        if call.is_startup and fault != "partition":
            writes_in_startup = (call.writes or call.may_write) and not call.is_idle
            if not (writes_in_startup and fault in _STARTUP_RANKS):
                return False
        if fault == "callee-kill":
            return decisions.is_acknowledgment(call, self.storing)
        if not decisions.can_strike(fault, call, self.targets):
            return False
        if decisions.needs_outsider(fault, call, self.targets):
            self.unrealistic.add((fault, call.name.caller))
            return False
        return True


def _preempts(choice: RaceChoice, letter: str) -> bool:
    """Whether choosing a request interrupts another one that could have continued."""
    return choice.previous not in ("", letter)


def _further_faults(call: Observed, *, is_recovery_code: bool) -> list[str]:
    faults = ["partition" if call.is_startup else "dropped-request"]
    if call.has_effect or (is_recovery_code and call.needs_fault):
        faults += ["lost-reply", "kill"]
    if is_recovery_code and call.needs_fault:
        faults += _UNAVAILABLE
    return faults


def _fingerprints_by_name(calls: Recording) -> dict[Name, set[tuple[Name, str]]]:
    fingerprints = defaultdict(set)
    for call in calls:
        if not call.is_idle:
            fingerprints[call.name].add(call.fingerprint)
    return dict(fingerprints)
