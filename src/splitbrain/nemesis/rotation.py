"""The random fault schedules: turns, waves and storms. Below, I is the nemesis interval.

Each round contains one fault for every name in ``--nemesis``, in shuffled order, so that all of
them occur even in a short run. The random choices for the n-th fault depend only on the seed and n.
The schedule is therefore independent of the clients' random choices and of how often it is polled.
The user's options (``Overrides``) replace some choices without affecting the others.

*Turns.* A fault lasts between 0.5 I and I. It is followed by a quiet period between 0.2 I and 1.4
I, during which the system must recover. With probability 0.3, another fault starts halfway through.
In the first round, faults do not overlap and quiet periods last at most I, so that even a short run
tests each fault in isolation.

*Waves.* Most bugs need two things to happen together, such as a power loss during a vote. A wave
consists of five faults. Each starts 0.05 I to 0.3 I after the previous one, and lasts between 0.6 I
and 1.3 I. At most three are active at the same time, and the quiet period after a wave is 0.9 I to
1.4 I. The first fault uses its random targets, and later ones often target a node with the role
``busy``.

Slow faults take seconds to have an effect. In the first round they come last in their wave, so that
their effect can be observed in the quiet period. In the second round they come first, and the next
fault starts slightly later than usual so that it interrupts them halfway. Later rounds alternate
between the two orders. The first link fault waits until all other faults have ended, because its
effect can be measured only on otherwise healthy links.

*Storms* are waves in which no fault runs in isolation or waits for another's effect. A fault lasts
between 0.2 I and 2 I, and the quiet period is between 0.1 I and I. A storm gives less evidence
about each single fault, but covers more combinations.

*Events.* Each fault that waits for an event takes the next of the requested events. In turns, only
one fault waits at a time. Most events occur only after another fault, so by default a fault that
is still waiting after a quiet period is accompanied by faults that do not wait.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from splitbrain.contracts.fault import Fault, Injection
from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Offer
from splitbrain.contracts.option import NUMBER_MAX, Options, option
from splitbrain.env.random import Random, Stream
from splitbrain.harness.generator.lift import DONE
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.base import FaultInjector, checked_draw
from splitbrain.nemesis.faults.partition import MINORITY_SHAPES, PartitionOptions
from splitbrain.nemesis.ledger import HOLDS
from splitbrain.nemesis.targets import ROLES
from splitbrain.nemesis.triggers.events import RESTART, Event


class RotationOptions(Options, owner="nemesis"):
    rotation: Literal["turns", "waves", "storm", "chains"] | None = option(
        None,
        "How random faults are scheduled. With 'turns', faults mostly occur one at a time. "
        "With 'waves', several faults overlap, and a quiet period follows. 'storm' is like "
        "'waves', but with more overlap, and no fault is deliberately run alone. With "
        "'chains', each fault strikes during the recovery from the previous one. The default "
        "is 'turns', or 'waves' if you pass --nemesis all and the system supports waves.",
    )
    targets: tuple[str, ...] | None = option(
        None,
        "Comma-separated list of node roles. Random faults target each listed role in turn. "
        f"The roles are {', '.join(ROLES)}, and any that the system defines. 'store' is one "
        "node that serves clients, 'stores' is all such nodes, and 'busy' is a node in the "
        "middle of a change such as an election. Partitions follow the option shapes instead.",
    )
    quiet: float | None = option(
        None,
        "Seconds between the end of one fault and the start of the next. By default, the "
        "time is random.",
        between=(0.001, NUMBER_MAX),
    )
    required_faults: tuple[str, ...] | None = option(
        None,
        "Comma-separated list of the faults whose effect must be confirmed. If any of them "
        "is not confirmed, the verdict is unknown. With 'none', confirming any one fault is "
        "enough. By default, every fault named in --nemesis is required. Passing --nemesis "
        "all does not count as naming a fault.",
    )
    follow_leader: bool | None = option(
        None,
        "When replaying a fault schedule, redirect faults that originally targeted the "
        "leader to the current leader, even if it is a different node.",
    )

    @property
    def in_waves(self) -> bool:
        return self.rotation in ("waves", "storm")

    @property
    def required(self) -> tuple[str, ...] | None:
        """The faults that must each be proven effective. None means all requested faults.

        >>> RotationOptions().required, RotationOptions(required_faults="none").required
        (None, ())
        """
        if self.required_faults is None:
            return None
        return tuple(name for name in self.required_faults if name != "none")


OPTIONS = RotationOptions.declarations()

_OVERLAP_PROBABILITY = 0.3
_TRIGGER_COUNTS = (2, 8, 16)
"""The possible numbers of trigger points that a fault waits for. The first one reached wins."""
_LEADER_PROBABILITY = 0.3
"""The probability that a fault targets the leader, whichever node reached the trigger point."""
_ALL_TARGETS_PROBABILITY = 0.25
"""The probability that a multi-node fault keeps all its targets at a trigger point."""
_PREFERRED_FRACTION = 0.7
"""The fraction of faults that wait for their preferred trigger points, if they have any."""
_ENDING_FAULTS = frozenset({"kill", "power"})
_QUICK_RESTART_PROBABILITY = 0.5
"""The probability that a node killed at a trigger point is restarted almost immediately."""
_MULTI_NODE_ROLES = frozenset({"minority", "majority", "all"})
NEVER_NS = 1 << 62

WAVE_SIZE = 5
_LATER_TARGETS = ("busy", "busy", "busy", "leader")
"""The targets of later faults in a wave. They are live nodes, since dead ones are unaffected."""
_KEEP_TARGETS_PROBABILITY = 0.7
"""The probability that a later fault with several targets keeps them."""
_KEEP_CUT_PROBABILITY = 0.85
"""The probability that a later partition keeps its shape. Most shapes depose a leader anyway."""
_GAP, _LONG_GAP = (0.05, 0.3), (0.2, 0.6)
"""The time between starts in a wave, in nemesis intervals. Slow faults get the longer gap."""
_SLOW = 3
"""Faults with at least this ``slowness`` take seconds."""


class TriggerPointOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Controls which random faults wait for a trigger point.

    Attributes:
        share: the fraction of eligible faults that wait.
        moments: the trigger points from which each fault chooses a few.
        within_s: the maximum wait.
        are_events: whether the trigger points are events (see ``nemesis.triggers.events``).
        provokes: whether faults that do not wait are injected to cause an awaited event.
        needs_disk: whether any fault, random or scheduled, waits for a disk call.
        needs_calls: whether any such fault waits for a call between nodes.
    """

    share: float = 0.0
    moments: tuple[str, ...] = ()
    within_s: float = 0.0
    are_events: bool = False
    provokes: bool = False
    needs_disk: bool = False
    needs_calls: bool = False


class Overrides(msgspec.Struct, frozen=True, kw_only=True):
    """The ``targets``, ``shapes`` and ``quiet`` options, which replace random choices.

    Targets and shapes rotate in shuffled order, as faults do. A value that is listed twice is used
    twice as often.

    Attributes:
        targets: the roles for faults that have targets. If empty, they are random.
        shapes: the partition shapes. If empty, they are random.
        quiet_ns: the time from the end of one fault to the start of the next. If None, it is
            random.
        moment_options: which faults wait for a trigger point.
        minority_kinds: the faults that the system withstands only on a minority of its nodes. They
            target no more nodes than that, and faults do not overlap.
    """

    targets: tuple[str, ...] = ()
    shapes: tuple[str, ...] = ()
    quiet_ns: int | None = None
    moment_options: TriggerPointOptions = TriggerPointOptions()
    minority_kinds: frozenset[Fault] = frozenset()

    def limits(self, injector: FaultInjector) -> bool:
        """Whether the fault may target only a minority."""
        return bool(self.minority_kinds) and injector.kind in self.minority_kinds

    @classmethod
    def from_options(
        cls,
        options: Mapping[str, Any],
        moment_options: TriggerPointOptions = TriggerPointOptions(),  # noqa: B008
    ) -> Overrides:
        """Read the overrides from a run's options."""
        given = RotationOptions.of(options)
        return cls(
            targets=given.targets or (),
            shapes=PartitionOptions.of(options).shapes or (),
            quiet_ns=None if given.quiet is None else int(given.quiet * 1e9),
            moment_options=moment_options,
        )


_NO_OVERRIDES = Overrides()


class RotationFault(msgspec.Struct, frozen=True):
    """One fault in the plan.

    Attributes:
        package: the ``--nemesis`` name under which it was drawn.
        duration_ns: the time from its start to its stop.
        quiet_ns: the time from the stop of the last active fault to the next start.
        overlaps_next: whether the next fault starts while this one is active.
        next_gap_ns: the time from its start to the next start (0: half of ``duration_ns``).
        starts_alone: whether it starts only when no other fault is active.
        may_wait: whether it may wait for a trigger point.
        one_shot: whether it has no stop.
        may_retarget: whether its targets are random roles, which a trigger point may replace.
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
    may_retarget: bool = False


def _confined_to_minority(draft: Injection) -> Injection:
    if {"majority", "all"} & {*draft.targets}:
        return replace(draft, targets=("minority",))
    shape = draft.parameters.get("shape")
    if draft.fault == "partition" and shape and shape not in MINORITY_SHAPES:
        return replace(draft, parameters={**draft.parameters, "shape": "leader-in-minority"})
    return draft


class TurnPlan:
    """An infinite list of faults, each of which is drawn on first use.

    Args:
        nemeses: the faults and groups in ``--nemesis``, by name and in order.
        interval_ns: the nemesis interval.
        random: the source of randomness. The n-th fault uses the stream ``("fault", n)``.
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
        self._faults: dict[int, RotationFault] = {}

    def first_ns(self, now_ns: int) -> int:
        """Return the start time of the first fault, which is 0.3 to 1 intervals from now."""
        return now_ns + int(self._interval_ns * self._random.stream("first").uniform(0.3, 1.0))

    def fault(self, number: int) -> RotationFault:
        planned_fault = self._faults.get(number)
        if planned_fault is None:
            planned_fault = self._faults[number] = self._draw(number)
        return planned_fault

    def _draw(self, number: int) -> RotationFault:
        round_number, package = self._package_at(number)
        stream = self._random.stream("fault", number)
        draft, injector = self._draw_from(package, stream)
        fault = RotationFault(
            package=package,
            draft=draft,
            duration_ns=int(self._interval_ns * stream.uniform(0.5, 1.0)),
            quiet_ns=int(self._interval_ns * stream.uniform(0.2, 1.4 if round_number else 1.0)),
            overlaps_next=bool(round_number) and stream.random() < _OVERLAP_PROBABILITY,
        )
        return self._with_overrides(fault, injector, round_number)

    def _package_at(self, number: int) -> tuple[int, str]:
        """Return the round and the ``--nemesis`` name of the fault with this number."""
        round_number, position = divmod(number, len(self.names))
        order = self._random.stream("turn", round_number).shuffled(self.names)
        return self.first_round + round_number, order[position]

    def _draw_from(self, package: str, stream: Stream) -> tuple[Injection, FaultInjector]:
        """Draw an injection, and return it with its injector (a member, for a group)."""
        nemesis = self._nemeses[package]
        draft = checked_draw(nemesis, stream)
        members = {member.name: member for member in nemesis.members}
        return draft, nemesis.context.instance(members[draft.fault]) if members else nemesis

    def _with_overrides(
        self, fault: RotationFault, injector: FaultInjector, round_number: int
    ) -> RotationFault:
        """Apply the user's options to a fault that was drawn in the given round."""
        draft, overrides = fault.draft, self._overrides
        if overrides.limits(injector):
            draft = _confined_to_minority(draft)
        if overrides.targets and draft.targets and can_retarget(draft, injector):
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
        if overrides.moment_options.are_events:  # the schedule decides which faults wait
            return replace(
                fault,
                draft=draft,
                quiet_ns=quiet_ns,
                one_shot=injector.one_shot,
                may_retarget=not overrides.targets and can_retarget(draft, injector),
            )
        if overrides.moment_options.share and draft.fault == "partition":
            # Prove the partition by message counts, so that later faults need not wait for probes.
            draft = replace(draft, parameters={**draft.parameters, "proof": False})
        if overrides.moment_options.share and fault.may_wait:
            stream = self._random.stream("moment", fault.package, round_number)
            draft = self._with_trigger(draft, injector, stream)
            if (
                "at" in draft.parameters
                and draft.fault in _ENDING_FAULTS
                and stream.random() < _QUICK_RESTART_PROBABILITY
            ):
                # Restart the node before the others have reacted.
                lasts_ns = int(self._interval_ns * stream.uniform(0.0, 0.05))
                fault = replace(fault, duration_ns=lasts_ns)
        return replace(fault, draft=draft, quiet_ns=quiet_ns, one_shot=injector.one_shot)

    def _with_trigger(
        self, draft: Injection, injector: FaultInjector, stream: Stream
    ) -> Injection:
        """Randomly decide whether the fault waits for a trigger point, and choose a few.

        With many trigger points a frequent one usually fires first, whereas a short list gives rare
        ones a chance. A fault never waits for a trigger point that it causes, unless it prefers
        that trigger point.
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
        if preferred_moments and stream.random() < _PREFERRED_FRACTION:
            moments = preferred_moments
        if not moments:
            return draft
        count = min(stream.choice(_TRIGGER_COUNTS), len(moments))
        parameters = {
            **draft.parameters,
            "at": sorted(stream.sample(moments, count)),
            "within_s": round(waiting.within_s * stream.uniform(0.4, 1.0), 3),
        }
        hits_all = may_hit_all and not _MULTI_NODE_ROLES.isdisjoint(draft.targets)
        hits_leader = draft.targets and stream.random() < _LEADER_PROBABILITY
        targets = draft.targets if hits_all else ("leader",) if hits_leader else ()
        return replace(draft, targets=targets, parameters=parameters)

    def at_event(self, number: int, wait_number: int) -> RotationFault:
        """Return a fault, which may wait for an event. ``wait_number`` faults have waited so far."""
        fault, waiting = self.fault(number), self.waiting
        stream = self._random.stream("event", number)
        if not fault.may_wait or stream.random() >= waiting.share:
            return fault
        point = self._choose_in_turn("events", waiting.moments, "", wait_number)
        parameters = {**fault.draft.parameters, "at": point, "within_s": waiting.within_s}
        if Event.parse(point).name == RESTART:
            # Recovery takes from milliseconds to seconds, and starts only once the program is loaded.
            parameters["delay_s"] = round(self._interval_ns / 5e9 * 30 ** -stream.random(), 3)
        targets = fault.draft.targets
        if fault.may_retarget and targets != ("all",):
            targets = ()
        return replace(
            fault, draft=replace(fault.draft, targets=targets, parameters=parameters)
        )

    @property
    def waiting(self) -> TriggerPointOptions:
        return self._overrides.moment_options

    def _choose_in_turn(
        self, stream_name: str, values: tuple[str, ...], package: str, round_number: int
    ) -> str:
        """Return this round's value. All values are used, in random order, before any repeats."""
        shuffle, position = divmod(round_number, len(values))
        return self._random.stream(stream_name, package, shuffle).shuffled(values)[position]


def can_retarget(draft: Injection, injector: FaultInjector) -> bool:
    """Whether the targets are roles that the schedule may replace."""
    return not draft.aimed and set(draft.targets) <= {*ROLES, *injector.context.system.roles}


class Active(msgspec.Struct, frozen=True):
    """A fault that has started and still needs a stop.

    Attributes:
        until_ns: when its stop is due.
        idle: whether it has no effect, because its trigger point has not been reached.
        duration_ns: how long it will last after its trigger point, or 0 if it is not waiting.
    """

    until_ns: int
    fault: str
    id: str
    idle: bool = False
    duration_ns: int = 0


class Rotation(msgspec.Struct, frozen=True, kw_only=True):
    """The schedule, as an infinite, immutable generator of nemesis operations.

    Attributes:
        count: the number of faults started. The next one is ``plan.fault(count)``.
        wait_count: the number of those faults that waited for an event.
        due_ns: when the next fault starts.
        quiet_ns: the quiet period after the most recently started fault.
        active: the faults that need a stop, sorted by end time.
        max_active: the maximum number of faults that are active at the same time.
    """

    plan: TurnPlan
    due_ns: int
    count: int = 0
    wait_count: int = 0
    quiet_ns: int = 0
    active: tuple[Active, ...] = ()
    max_active: int = 2

    def op(self, test: Mapping[str, Any], ctx: Context) -> Offer:
        """Return the next start or stop, with its scheduled time."""
        if not ctx.free_mask:
            return PENDING
        if self.active and self.active[0].until_ns <= self.due_ns:
            return self._stop(ctx)
        return self._start(ctx)

    def _stop(self, ctx: Context) -> Emit:
        ending, *remaining = self.active
        now_ns = max(ctx.time_ns, ending.until_ns)
        value = {"id": ending.id, "fault": ending.fault}
        any_active = any(not fault.idle for fault in remaining)
        due_ns = self.due_ns
        if not ending.idle or due_ns == NEVER_NS:
            due_ns = self._due_after_stop(now_ns, any_active)
        next_rotation = replace(self, active=tuple(remaining), due_ns=due_ns)
        return Emit(_op(now_ns, f"stop-{ending.fault}", value), next_rotation)

    def _start(self, ctx: Context) -> Emit:
        fault = self._next_fault()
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
            self,
            count=self.count + 1,
            wait_count=self.wait_count + ("at" in draft.parameters),
            quiet_ns=fault.quiet_ns,
            due_ns=due_ns,
            active=active,
        )
        return Emit(_op(now_ns, f"start-{draft.fault}", value), next_rotation)

    def _next_fault(self) -> RotationFault:
        if self.plan.waiting.are_events:
            return self.plan.at_event(self.count, self.wait_count)
        return self.plan.fault(self.count)

    def _due_after_start(self, fault: RotationFault, now_ns: int, active_count: int) -> int:
        """Return the start time of the next fault, or NEVER_NS if a later stop will set it."""
        if not active_count:
            return now_ns + fault.quiet_ns
        if fault.overlaps_next and active_count < self.max_active:
            return now_ns + fault.duration_ns // 2
        return NEVER_NS  # set by the last stop

    def _due_after_stop(self, now_ns: int, is_any_active: bool) -> int:
        return self.due_ns if is_any_active else now_ns + self.quiet_ns

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Schedule the stop of a fault that has finished waiting, immediately if it missed."""
        parameters = event.value.get("parameters") if isinstance(event.value, Mapping) else None
        # Only completions have this parameter
        if not parameters or "struck_ns" not in parameters:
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


class EventTurns(Rotation, frozen=True, kw_only=True):
    """The schedule for turns in which faults wait for events, one at a time.

    Attributes:
        waiting_id: the id of the fault that is waiting, or "" if there is none.
        event: the event that it is waiting for.
    """

    waiting_id: str = ""
    event: Event | None = None

    def _start(self, ctx: Context) -> Emit:
        offer = super()._start(ctx)
        value, after = offer.op.value, offer.next
        assert isinstance(after, EventTurns)
        if "at" not in value["parameters"]:
            return offer
        event = Event.parse(value["parameters"]["at"])
        after = replace(after, waiting_id=value["id"], event=event)
        return Emit(offer.op, after if after._may_start else replace(after, due_ns=NEVER_NS))

    @property
    def _may_start(self) -> bool:
        """Whether another fault may start. A call needs no other fault to cause it."""
        return self.event is None or (self.plan.waiting.provokes and not self.event.is_held)

    def _next_fault(self) -> RotationFault:
        if self.event is None:
            return super()._next_fault()
        fault = self.plan.fault(self.count)
        if self.event.name != RESTART and fault.may_retarget and fault.draft.targets:
            # The loss of the leader causes an election, and with it the widest range of log lines.
            return replace(fault, draft=replace(fault.draft, targets=("leader",)))
        return fault

    def _due_after_stop(self, now_ns: int, is_any_active: bool) -> int:
        return super()._due_after_stop(now_ns, is_any_active) if self._may_start else NEVER_NS

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        """Resume the schedule when the waiting fault has been injected, or has missed its event."""
        value = event.value if isinstance(event.value, Mapping) else {}
        is_completion = "proof" in value or event.error is not None
        if not (
            is_completion
            and event.f.startswith("start-")
            and value.get("id") == self.waiting_id
        ):
            return self
        after = super().update(test, ctx, event)
        assert isinstance(after, EventTurns)
        was_missed = value.get("parameters", {}).get("struck_ns", 0) is None
        due_ns = event.time_ns + (0 if was_missed else self.quiet_ns)
        if any(not fault.idle for fault in after.active):
            due_ns = NEVER_NS  # set by the last stop
        return replace(after, waiting_id="", event=None, due_ns=due_ns)


def _by_end(*active: Active) -> tuple[Active, ...]:
    return tuple(sorted(active, key=lambda ending: ending.until_ns))


def _op(time_ns: int, f: str, value: Mapping[str, Any]) -> Op:
    return Op(time_ns=time_ns, process=NEMESIS, type="invoke", f=f, value=value)


# --- waves and storms -------------------------------------------------------------------------------


class _WavePlan(TurnPlan):
    """An infinite list of faults in waves of five. Each overlaps the next, except the fifth."""

    quiet_range = 0.9, 1.4

    def _draw(self, number: int) -> RotationFault:
        wave, position_in_wave = divmod(number, WAVE_SIZE)
        members = [
            self._package_at(wave * WAVE_SIZE + position) for position in range(WAVE_SIZE)
        ]
        round_number, package = sorted(members, key=self._order_in_wave)[position_in_wave]
        stream = self._random.stream("fault", number)
        draft, injector = self._draw_from(package, stream)
        starts_alone = self._starts_alone(round_number, package)
        gap = _LONG_GAP if self._nemeses[package].slowness >= _SLOW else _GAP
        fault = RotationFault(
            package=package,
            draft=_adapt_targets(draft, injector, stream, position_in_wave),
            duration_ns=int(self._interval_ns * self._draw_duration(stream, starts_alone)),
            quiet_ns=int(self._interval_ns * stream.uniform(*self.quiet_range)),
            overlaps_next=position_in_wave < WAVE_SIZE - 1,
            next_gap_ns=int(self._interval_ns * stream.uniform(*gap)),
            starts_alone=starts_alone,
            # The first fault of a wave causes the trigger points that the others wait for.
            may_wait=position_in_wave > 0 and not starts_alone,
        )
        return self._with_overrides(fault, injector, round_number)

    def _draw_duration(self, stream: Stream, starts_alone: bool) -> float:
        return stream.uniform(0.6, 0.7 if starts_alone else 1.3)

    def _starts_alone(self, round_number: int, package: str) -> bool:
        """Whether the fault starts in isolation, as it does in round 0 if it is easily masked."""
        nemesis = self._nemeses[package]
        return not round_number and (nemesis.first_alone or nemesis.slowness > 0)

    def _order_in_wave(self, member: tuple[int, str]) -> int:
        """The sort key within a wave. Slow faults are last in even rounds and first in odd ones.

        In even rounds the slowest fault is the very last, so that no other fault interrupts it.
        """
        round_number, package = member
        if slowness := self._nemeses[package].slowness:
            return 0 if round_number % 2 else 2 + slowness
        return 2 if self._starts_alone(round_number, package) else 1


class _StormPlan(_WavePlan):
    """A wave plan without the special first round.

    Some faults end before any node notices them, and others outlast two elections.
    """

    first_round = 1
    quiet_range = 0.1, 1.0

    def _draw_duration(self, stream: Stream, starts_alone: bool) -> float:
        return 0.2 * 10 ** stream.random()


def _adapt_targets(
    draft: Injection, injector: FaultInjector, stream: Stream, position_in_wave: int
) -> Injection:
    """Adapt a fault's targets to its position in the wave."""
    role, draw = stream.choice(_LATER_TARGETS), stream.random()
    if not can_retarget(draft, injector):
        return draft
    if injector.harm & HOLDS and "all" in draft.targets:
        # Leave some nodes up as targets for the wave's later faults.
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
    """The schedule for waves and storms."""

    max_active: int = 3

    def _due_after_start(self, fault: RotationFault, now_ns: int, active_count: int) -> int:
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
            return now_ns  # the next fault was waiting for others to end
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
    """Return a generator of random operations for these faults and groups, from ``now_ns``."""
    if not nemeses:
        return DONE
    plan_type = {"waves": _WavePlan, "storm": _StormPlan}.get(kind, TurnPlan)
    turns_type = EventTurns if overrides.moment_options.are_events else Rotation
    schedule_type = turns_type if plan_type is TurnPlan else Waves
    plan = plan_type(nemeses, interval_ns, random, overrides)
    schedule = schedule_type(plan=plan, due_ns=plan.first_ns(now_ns))
    return replace(schedule, max_active=1) if overrides.minority_kinds else schedule
