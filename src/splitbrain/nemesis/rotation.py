"""The random schedules of faults: turns, waves and storms.  I is the nemesis interval.

In each round every name of ``--nemesis`` has one fault, in a shuffled order, so that each gets its
share even in a short run.  Everything random about the n-th fault is a pure function of the seed and
n, so the schedule depends neither on the clients' random choices nor on how often it is queried.  The
user's options (``Overrides``) replace some random choices and leave the others unchanged.

*Turns.*  A fault lasts between 1/2 I and I, and is followed by a quiet time between 1/5 I and 7/5 I, in
which the system must recover.  With probability 0.3 another fault starts halfway through.  In the first
round no faults overlap and quiet times are at most I, so that even a short run shows each fault by
itself.

*Waves.*  Most bugs need two things at once, such as a node that loses power while it votes.  A wave is
five faults, each of which starts 1/20 to 3/10 I after the last one and lasts between 6/10 and 13/10 I.
At most three are active at once, and the quiet time after a wave is 9/10 to 14/10 I.  The first fault
hits its random targets, and later ones often hit a node with the role ``busy``.

Slow faults take seconds.  In the first round they come last in their wave, so that the quiet time shows
their effect.  In the second round they come first, and the next fault starts a little later than
usual, so that it hits them halfway; then this alternates.  The first link fault waits until all others
are over, because its effect is counted on links without other faults.

*Storms* are waves in which no fault comes alone or waits for another one to show its effect.  A fault
lasts between 1/5 and 2 I, and the quiet time is between 1/10 and 1 I.  A storm shows less of each
single fault, and more of their combinations.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from splitbrain.contracts.fault import Injection
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.option import MOST, Options, option
from splitbrain.env.random import Random, Stream
from splitbrain.harness.generator.lift import DONE
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.base import FaultInjector, checked_draw
from splitbrain.nemesis.faults.partition import PartitionOptions
from splitbrain.nemesis.ledger import HOLDS
from splitbrain.nemesis.targets import ROLES


class RotationOptions(Options, owner="nemesis"):
    rotation: Literal["turns", "waves", "storm"] | None = option(
        None,
        "How random faults are scheduled: turns (one after the other), waves (several at once, then "
        "a quiet time) or storm (waves in which no fault comes alone). The default is turns, except "
        "that --nemesis all uses waves on systems that support them.",
    )
    targets: tuple[str, ...] | None = option(
        None,
        f"Roles that random faults hit in turn, separated by commas: {', '.join(ROLES)}, or a role "
        "that the system defines.",
    )
    quiet: float | None = option(
        None,
        "Seconds from the end of a fault to the start of the next one. By default this is random.",
        between=(0.001, MOST),
    )
    required_faults: tuple[str, ...] | None = option(
        None,
        "Faults that must each be proven to take effect, separated by commas; with none, any one "
        "fault is enough. By default these are the faults that --nemesis names, except for all.",
    )
    follow_leader: bool | None = option(
        None,
        "Replayed faults that hit the leader when they were recorded hit the current leader.",
    )

    @property
    def in_waves(self) -> bool:
        return self.rotation in ("waves", "storm")

    @property
    def required(self) -> tuple[str, ...] | None:
        """The faults that must each be proven to take effect; None: all that the test requests.

        >>> RotationOptions().required, RotationOptions(required_faults="none").required
        (None, ())
        """
        if self.required_faults is None:
            return None
        return tuple(name for name in self.required_faults if name != "none")


OPTIONS = RotationOptions.declarations()

_OVERLAP_PROBABILITY = 0.3
_MOMENT_COUNTS = (2, 8, 16)
"""For how many different moments a fault waits; it strikes at the first one that comes."""
_LEADER_PROBABILITY = 0.3
"""The probability that a fault hits the leader, whichever node has reached the moment."""
_ALL_TARGETS_PROBABILITY = 0.25
"""The probability that a fault of many nodes hits all of them at a moment, and not only one."""
_PREFERRED_SHARE = 0.7
"""The share of faults that wait for their preferred moments, if they have any."""
_ENDING_FAULTS = frozenset({"kill", "power"})
_QUICK_RESTART_PROBABILITY = 0.5
"""The probability that a node that is killed at a moment is restarted at once."""
_MULTI_NODE_ROLES = frozenset({"minority", "majority", "all"})
NEVER_NS = 1 << 62

WAVE_SIZE = 5
_LATER_TARGETS = ("busy", "busy", "busy", "leader")
"""Targets of the later faults of a wave: live nodes, because a fault has no effect on a dead one."""
_KEEP_TARGETS_PROBABILITY = 0.7
"""The probability that such a fault keeps its targets if it has several."""
_KEEP_CUT_PROBABILITY = 0.85
"""The probability that a partition keeps its shape: most shapes depose a leader anyway."""
_GAP, _LONG_GAP = (0.05, 0.3), (0.2, 0.6)
"""From one start in a wave to the next, in intervals; the longer one after faults that take seconds."""
_SLOW = 3
"""Faults with at least this ``slowness`` take seconds."""


class TriggerPointOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Which random faults wait for a moment.

    Attributes:
        share: the share of the faults that can wait.
        moments: the moments among which each fault chooses a few.
        within_s: the longest wait.
    """

    share: float = 0.0
    moments: tuple[str, ...] = ()
    within_s: float = 0.0


class Overrides(msgspec.Struct, frozen=True, kw_only=True):
    """The options ``targets``, ``shapes`` and ``quiet``, which replace random choices.

    Targets and shapes take turns in a shuffled order, as packages do; one that is named twice is used
    twice as often.

    Attributes:
        targets: roles for faults that have targets; empty: random.
        shapes: partition shapes; empty: random.
        quiet_ns: from the end of the last fault to the next start; None: random.
        moment_options: which faults wait for a moment.
    """

    targets: tuple[str, ...] = ()
    shapes: tuple[str, ...] = ()
    quiet_ns: int | None = None
    moment_options: TriggerPointOptions = TriggerPointOptions()

    @classmethod
    def from_options(
        cls,
        options: Mapping[str, Any],
        moment_options: TriggerPointOptions = TriggerPointOptions(),  # noqa: B008
    ) -> Overrides:
        """The overrides in a run's options."""
        given = RotationOptions.of(options)
        return cls(
            targets=given.targets or (),
            shapes=PartitionOptions.of(options).shapes or (),
            quiet_ns=None if given.quiet is None else int(given.quiet * 1e9),
            moment_options=moment_options,
        )


_NO_OVERRIDES = Overrides()


class PlannedFault(msgspec.Struct, frozen=True):
    """One fault of the plan.

    Attributes:
        package: the name of ``--nemesis`` under which it was drawn.
        duration_ns: from its start to its stop.
        quiet_ns: from the stop of the last fault to the next start.
        overlaps_next: the next fault starts while this one lasts.
        next_gap_ns: from its start to that of the next one; 0: half of ``duration_ns``.
        starts_alone: it starts only when no other fault is active.
        may_wait: it may wait for a moment.
        one_shot: it has no stop.
    """

    package: str
    draft: Injection
    duration_ns: int
    quiet_ns: int
    overlaps_next: bool
    next_gap_ns: int = 0
    starts_alone: bool = False
    may_wait: bool = True
    one_shot: bool = False


class TurnPlan:
    """The endless list of faults; each is drawn when it is first needed.

    Args:
        nemeses: the faults and groups of ``--nemesis``, by name and in that order.
        interval_ns: the interval I.
        random: the n-th fault uses its stream ``fault, n``.
    """

    first_round = 0

    def __init__(
        self,
        nemeses: Mapping[str, FaultInjector],
        interval_ns: int,
        random: Random,
        overrides: Overrides = _NO_OVERRIDES,
    ) -> None:
        self.names = tuple(nemeses)
        self._nemeses = nemeses
        self._overrides = overrides
        self._interval_ns = interval_ns
        self._random = random
        self._faults: dict[int, PlannedFault] = {}

    def first_ns(self, now_ns: int) -> int:
        """When the first fault starts: after 0.3 to 1 intervals."""
        return now_ns + int(self._interval_ns * self._random.stream("first").uniform(0.3, 1.0))

    def fault(self, number: int) -> PlannedFault:
        planned_fault = self._faults.get(number)
        if planned_fault is None:
            planned_fault = self._faults[number] = self._draw(number)
        return planned_fault

    def _draw(self, number: int) -> PlannedFault:
        round_number, package = self._package_at(number)
        stream = self._random.stream("fault", number)
        draft, injector = self._draw_from(package, stream)
        fault = PlannedFault(
            package=package,
            draft=draft,
            duration_ns=int(self._interval_ns * stream.uniform(0.5, 1.0)),
            quiet_ns=int(self._interval_ns * stream.uniform(0.2, 1.4 if round_number else 1.0)),
            overlaps_next=bool(round_number) and stream.random() < _OVERLAP_PROBABILITY,
        )
        return self._with_overrides(fault, injector, round_number)

    def _package_at(self, number: int) -> tuple[int, str]:
        """The round and the package of the fault with that number."""
        round_number, position = divmod(number, len(self.names))
        order = self._random.stream("turn", round_number).shuffled(self.names)
        return self.first_round + round_number, order[position]

    def _draw_from(self, package: str, stream: Stream) -> tuple[Injection, FaultInjector]:
        """A random fault, and its injector, which is one of the members if the package is a group."""
        nemesis = self._nemeses[package]
        draft = checked_draw(nemesis, stream)
        members = {member.name: member for member in nemesis.members}
        return draft, nemesis.context.instance(members[draft.fault]) if members else nemesis

    def _with_overrides(
        self, fault: PlannedFault, injector: FaultInjector, round_number: int
    ) -> PlannedFault:
        """The fault that a package has drawn in that round, with the user's options applied."""
        draft, overrides = fault.draft, self._overrides
        if overrides.targets and draft.targets and _can_retarget(draft, injector):
            target = self._choose_in_turn(
                "targets", overrides.targets, fault.package, round_number
            )
            draft = replace(draft, targets=(target,))
        if overrides.shapes and draft.fault == "partition" and "shape" in draft.parameters:
            shape = self._choose_in_turn(
                "shapes", overrides.shapes, fault.package, round_number
            )
            parameters = {**draft.parameters, "shape": shape}
            draft = replace(draft, parameters=parameters)
        quiet_ns = fault.quiet_ns if overrides.quiet_ns is None else overrides.quiet_ns
        if overrides.moment_options.share and draft.fault == "partition":
            # It is proven by counts, so the next faults need not wait for its probes.
            draft = replace(draft, parameters={**draft.parameters, "proof": False})
        if overrides.moment_options.share and fault.may_wait:
            stream = self._random.stream("moment", fault.package, round_number)
            draft = self._with_moment(draft, injector, stream)
            if (
                "at" in draft.parameters
                and draft.fault in _ENDING_FAULTS
                and stream.random() < _QUICK_RESTART_PROBABILITY
            ):
                # The node is back before the others have reacted.
                lasts_ns = int(self._interval_ns * stream.uniform(0.0, 0.05))
                fault = replace(fault, duration_ns=lasts_ns)
        return replace(fault, draft=draft, quiet_ns=quiet_ns, one_shot=injector.one_shot)

    def _with_moment(
        self, draft: Injection, injector: FaultInjector, stream: Stream
    ) -> Injection:
        """The fault, perhaps changed into one that waits for one of a few moments.

        If there are many moments, a frequent one mostly comes first; with few, a rare one has a chance.
        No fault waits for moments that it causes itself, unless it prefers them.
        """
        waiting = self._overrides.moment_options
        will_wait = stream.random() < waiting.share
        may_hit_all = stream.random() < _ALL_TARGETS_PROBABILITY
        if not injector.is_instant or not will_wait:
            return draft
        moments = [name for name in waiting.moments if name not in injector.caused_moments]
        preferred_moments = [
            name for name in injector.preferred_moments if name in waiting.moments
        ]
        if preferred_moments and stream.random() < _PREFERRED_SHARE:
            moments = preferred_moments
        if not moments:
            return draft
        count = min(stream.choice(_MOMENT_COUNTS), len(moments))
        parameters = {
            **draft.parameters,
            "at": sorted(stream.sample(moments, count)),
            "within_s": round(waiting.within_s * stream.uniform(0.4, 1.0), 3),
        }
        hits_all = may_hit_all and not _MULTI_NODE_ROLES.isdisjoint(draft.targets)
        hits_leader = draft.targets and stream.random() < _LEADER_PROBABILITY
        targets = draft.targets if hits_all else ("leader",) if hits_leader else ()
        return replace(draft, targets=targets, parameters=parameters)

    def _choose_in_turn(
        self, stream_name: str, values: tuple[str, ...], package: str, round_number: int
    ) -> str:
        """The value for that round: every value is used once, in random order, before any repeats."""
        shuffle, position = divmod(round_number, len(values))
        return self._random.stream(stream_name, package, shuffle).shuffled(values)[position]


def _can_retarget(draft: Injection, injector: FaultInjector) -> bool:
    """Whether the schedule may replace the targets: they are roles, and not part of the fault."""
    return not draft.aimed and set(draft.targets) <= {*ROLES, *injector.context.system.roles}


class Active(msgspec.Struct, frozen=True):
    """A fault that has started and needs a stop.

    Attributes:
        until_ns: when its stop is due.
        idle: it does no harm, because it waits for its moment, or that never came.
        duration_ns: how long it will last after its moment; 0: it does not wait.
    """

    until_ns: int
    fault: str
    id: str
    idle: bool = False
    duration_ns: int = 0


class Rotation(msgspec.Struct, frozen=True, kw_only=True):
    """The schedule: an immutable generator of nemesis operations, forever.

    Attributes:
        count: how many faults have started; the next one is ``plan.fault(count)``.
        due_ns: when the next one starts.
        quiet_ns: the quiet time after the last one that started.
        active: the faults that need a stop, the next one to end first.
        max_active: how many faults may be active at once.
    """

    plan: TurnPlan
    due_ns: int
    count: int = 0
    quiet_ns: int = 0
    active: tuple[Active, ...] = ()
    max_active: int = 2

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """The next start or stop, at its time."""
        if not ctx.free_mask:
            return PENDING
        if self.active and self.active[0].until_ns <= self.due_ns:
            return self._stop(ctx)
        return self._start(ctx)

    def _stop(self, ctx: Context) -> Emit:
        ending, *remaining = self.active
        now_ns = max(ctx.time_ns, ending.until_ns)
        value = {"id": ending.id, "fault": ending.fault}
        in_force = any(not fault.idle for fault in remaining)
        due_ns = self.due_ns
        if not ending.idle or due_ns == NEVER_NS:
            due_ns = self._due_after_stop(now_ns, in_force)
        next_rotation = replace(self, active=tuple(remaining), due_ns=due_ns)
        return Emit(_op(now_ns, f"stop-{ending.fault}", value), next_rotation)

    def _start(self, ctx: Context) -> Emit:
        fault = self.plan.fault(self.count)
        draft = fault.draft
        now_ns = max(ctx.time_ns, self.due_ns)
        id_ = f"{draft.fault}-{self.count + 1}"
        value = {
            "id": id_,
            "fault": draft.fault,
            "targets": list(draft.targets),
            "parameters": dict(draft.parameters),
        }
        active = self.active
        if not fault.one_shot:
            until_ns = now_ns + fault.duration_ns
            new_active = Active(until_ns, draft.fault, id_)
            if "at" in draft.parameters:
                until_ns += int(draft.parameters["within_s"] * 1e9)
                new_active = Active(until_ns, draft.fault, id_, True, fault.duration_ns)
            active = _by_end(*active, new_active)
        due_ns = self._due_after_start(fault, now_ns, sum(not fault.idle for fault in active))
        next_rotation = replace(
            self, count=self.count + 1, quiet_ns=fault.quiet_ns, due_ns=due_ns, active=active
        )
        return Emit(_op(now_ns, f"start-{draft.fault}", value), next_rotation)

    def _due_after_start(self, fault: PlannedFault, now_ns: int, active_count: int) -> int:
        """When the next fault starts; NEVER_NS: a stop decides that.  ``active_count`` are active."""
        if not active_count:
            return now_ns + fault.quiet_ns
        if fault.overlaps_next and active_count < self.max_active:
            return now_ns + fault.duration_ns // 2
        return NEVER_NS  # the last stop sets it

    def _due_after_stop(self, now_ns: int, is_any_active: bool) -> int:
        return self.due_ns if is_any_active else now_ns + self.quiet_ns

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Set the end of a fault whose wait has ended; if its moment never came, its stop is due."""
        parameters = event.value.get("parameters") if isinstance(event.value, Mapping) else None
        if not parameters or "struck_ns" not in parameters:  # only completions have it
            return self
        id_ = event.value.get("id")
        waiting_fault = next(
            (each for each in self.active if each.idle and each.id == id_), None
        )
        if waiting_fault is None or event.f != f"start-{waiting_fault.fault}":
            return self
        was_missed = parameters["struck_ns"] is None
        until_ns = event.time_ns + (0 if was_missed else waiting_fault.duration_ns)
        other_faults = (fault for fault in self.active if fault is not waiting_fault)
        active = _by_end(*other_faults, Active(until_ns, waiting_fault.fault, id_, was_missed))
        return replace(self, active=active)


def _by_end(*active: Active) -> tuple[Active, ...]:
    return tuple(sorted(active, key=lambda ending: ending.until_ns))


def _op(time_ns: int, f: str, value: Mapping[str, Any]) -> Op:
    return Op(time_ns=time_ns, process=NEMESIS, type="invoke", f=f, value=value)


# --- waves and storms -------------------------------------------------------------------------------


class _WavePlan(TurnPlan):
    """The endless list of faults, five in each wave; all but the last have ``overlaps_next``."""

    quiet_range = 0.9, 1.4

    def _draw(self, number: int) -> PlannedFault:
        wave, position_in_wave = divmod(number, WAVE_SIZE)
        members = [
            self._package_at(wave * WAVE_SIZE + position) for position in range(WAVE_SIZE)
        ]
        round_number, package = sorted(members, key=self._order_in_wave)[position_in_wave]
        stream = self._random.stream("fault", number)
        draft, injector = self._draw_from(package, stream)
        starts_alone = self._starts_alone(round_number, package)
        gap = _LONG_GAP if self._nemeses[package].slowness >= _SLOW else _GAP
        fault = PlannedFault(
            package=package,
            draft=_adapt_targets(draft, injector, stream, position_in_wave),
            duration_ns=int(self._interval_ns * self._draw_duration(stream, starts_alone)),
            quiet_ns=int(self._interval_ns * stream.uniform(*self.quiet_range)),
            overlaps_next=position_in_wave < WAVE_SIZE - 1,
            next_gap_ns=int(self._interval_ns * stream.uniform(*gap)),
            starts_alone=starts_alone,
            # The first fault of a wave causes the moments for the others.
            may_wait=position_in_wave > 0 and not starts_alone,
        )
        return self._with_overrides(fault, injector, round_number)

    def _draw_duration(self, stream: Stream, starts_alone: bool) -> float:
        return stream.uniform(0.6, 0.7 if starts_alone else 1.3)

    def _starts_alone(self, round_number: int, package: str) -> bool:
        """Whether the fault starts alone, as it does in round 0 if others would hide its effect."""
        nemesis = self._nemeses[package]
        return not round_number and (nemesis.first_alone or nemesis.slowness > 0)

    def _order_in_wave(self, member: tuple[int, str]) -> int:
        """The sort key within a wave: slow faults are last in the first round, first in the second, ...

        The slowest fault is the very last, so that no other fault interrupts it.
        """
        round_number, package = member
        if slowness := self._nemeses[package].slowness:
            return 0 if round_number % 2 else 2 + slowness
        return 2 if self._starts_alone(round_number, package) else 1


class _StormPlan(_WavePlan):
    """A plan of waves without its special first round.

    Some faults end before any node notices them, and others last longer than two elections.
    """

    first_round = 1
    quiet_range = 0.1, 1.0

    def _draw_duration(self, stream: Stream, starts_alone: bool) -> float:
        return 0.2 * 10 ** stream.random()


def _adapt_targets(
    draft: Injection, injector: FaultInjector, stream: Stream, position_in_wave: int
) -> Injection:
    """The fault, with targets that fit its position in the wave."""
    role, draw = stream.choice(_LATER_TARGETS), stream.random()
    if not _can_retarget(draft, injector):
        return draft
    if injector.harm & HOLDS and "all" in draft.targets:
        # Otherwise the next faults of the wave would have no target.
        draft = replace(draft, targets=("majority",))
    if not position_in_wave or injector.first_alone:
        return draft
    if draft.fault == "partition":
        if draw < _KEEP_CUT_PROBABILITY:
            return draft
        return replace(draft, targets=("busy",), parameters={})
    if draw < _KEEP_TARGETS_PROBABILITY and not _MULTI_NODE_ROLES.isdisjoint(draft.targets):
        return draft
    return replace(draft, targets=(role,)) if draft.targets else draft


class Waves(Rotation, frozen=True, kw_only=True):
    """The schedule of waves and storms."""

    max_active: int = 3

    def _due_after_start(self, fault: PlannedFault, now_ns: int, active_count: int) -> int:
        if not fault.overlaps_next:
            return NEVER_NS if active_count else now_ns + fault.quiet_ns
        must_wait = active_count >= self.max_active or (
            active_count and self.plan.fault(self.count + 1).starts_alone
        )
        return NEVER_NS if must_wait else now_ns + fault.next_gap_ns

    def _due_after_stop(self, now_ns: int, is_any_active: bool) -> int:
        if self.due_ns != NEVER_NS:
            return self.due_ns
        last = self.plan.fault(self.count - 1)
        if last.overlaps_next and not (
            is_any_active and self.plan.fault(self.count).starts_alone
        ):
            return now_ns  # the next fault had to wait until others were over
        return NEVER_NS if is_any_active else now_ns + self.quiet_ns


def random_schedule(
    nemeses: Mapping[str, FaultInjector],
    interval_ns: int,
    now_ns: int,
    random: Random,
    *,
    kind: Literal["turns", "waves", "storm"] = "turns",
    overrides: Overrides = _NO_OVERRIDES,
) -> Generator:
    """The operations of these faults and groups from now on."""
    if not nemeses:
        return DONE
    plan_type = {"waves": _WavePlan, "storm": _StormPlan}.get(kind, TurnPlan)
    schedule_type = Rotation if plan_type is TurnPlan else Waves
    plan = plan_type(nemeses, interval_ns, random, overrides)
    return schedule_type(plan=plan, due_ns=plan.first_ns(now_ns))
