"""The random schedule of faults.

The rotation starts a fault, stops it after a while, leaves a quiet time in which the system must
recover, and starts the next one.  Sometimes a second fault starts while the first one lasts.  In each
round every package has one fault, in a shuffled order, so that each gets its share even in a short run.

With the interval I, a fault lasts between 1/2 I and I, the quiet time is uniform in (1/5 I, 7/5 I), and
with probability 0.3 another fault starts halfway through.  In the first round no faults overlap and
quiet times are at most 1 I, so that even a short run shows each fault by itself.

With ``--option rotation=waves`` several faults come at once: see :mod:`splitbrain.nemesis.rotation`.

The user's options (:class:`Overrides`) replace random choices; the other choices stay the same.

With ``--option moments=0.5`` half of the faults that can do so wait for a rare state of the protocol,
and strike there: see :mod:`splitbrain.nemesis.moments`.  From that moment on such a fault lasts as long
as any other.

Everything random about the n-th fault is a pure function of the seed and n.  So the schedule does not
depend on the clients' random choices, nor on how often it is asked.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

import msgspec

from splitbrain.contracts.generator import PENDING, Context, Emit, Generator, Pending
from splitbrain.contracts.option import MOST, Option, words_of
from splitbrain.env.random import Random, Stream
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.base import ROLES, Draft, Family
from splitbrain.nemesis.bundled import Description, descriptions
from splitbrain.nemesis.ledger import HOLDS

OVERLAPPING = frozenset({"waves", "storm"})
"""Values of the option ``rotation`` with several faults at once."""

OPTIONS: Mapping[str, Option] = {
    "rotation": Option(
        words="turns: one fault after the other; waves: several at once, then quiet (--nemesis all); "
        "storm: waves in which no fault has a time of its own",
        one_of=("turns", "waves", "storm"),
    ),
    "targets": Option(
        words=f"targets of node faults, by turns, separated by commas: {', '.join(ROLES)}",
        some_of=ROLES,
        kind="target",
    ),
    "quiet": Option(
        words="seconds from the end of a fault to the start of the next (random by default)",
        between=(0.001, MOST),
    ),
    "required-faults": Option(
        words="faults that must each be proven to take effect, separated by commas; none: one of all "
        "faults is enough (by default those that --nemesis names; of all, those named beside it)",
    ),
}


def required_faults(options: Mapping[str, Any]) -> tuple[str, ...] | None:
    """The faults that must each be proven to take effect; None: all that the test requests.

    >>> required_faults({}), required_faults({"required-faults": "none"})
    (None, ())
    """
    if "required-faults" not in options:
        return None
    return tuple(name for name in words_of(options["required-faults"]) if name != "none")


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
_ROLES = frozenset(ROLES)
NEVER_NS = 1 << 62


class MomentOptions(msgspec.Struct, frozen=True, kw_only=True):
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
    moment_options: MomentOptions = MomentOptions()

    @classmethod
    def from_options(
        cls,
        options: Mapping[str, Any],
        moment_options: MomentOptions = MomentOptions(),  # noqa: B008
    ) -> Overrides:
        """The overrides in a run's options."""
        quiet_s = options.get("quiet")
        return cls(
            targets=words_of(options.get("targets", "")),
            shapes=words_of(options.get("shapes", "")),
            quiet_ns=None if quiet_s is None else int(quiet_s * 1e9),
            moment_options=moment_options,
        )


_NO_OVERRIDES = Overrides()


class NoOperations(msgspec.Struct, frozen=True):
    """A generator without operations."""

    def op(self, test: Mapping[str, Any], ctx: Context) -> None:
        """Always None."""

    def update(self, test: Mapping[str, Any], ctx: Context, event: Op) -> Generator:
        return self


class PlannedFault(msgspec.Struct, frozen=True):
    """One fault of the plan.

    Attributes:
        package: the package that drew it.
        duration_ns: from its start to its stop.
        quiet_ns: from the stop of the last fault to the next start.
        overlaps_next: the next fault starts while this one lasts.
        next_gap_ns: from its start to that of the next one; 0: half of ``duration_ns``.
        starts_alone: it starts only when no other fault is in force.
        may_wait: it may wait for a moment.
    """

    package: str
    draft: Draft
    duration_ns: int
    quiet_ns: int
    overlaps_next: bool
    next_gap_ns: int = 0
    starts_alone: bool = False
    may_wait: bool = True


class Plan:
    """The endless list of faults; each is drawn when it is first needed.

    Args:
        families: package name -> its family, in the order of ``--nemesis``.
        interval_ns: the interval I.
        random: the n-th fault uses its stream ``fault, n``.
        overrides: the user's options.
    """

    def __init__(
        self,
        families: Mapping[str, Family],
        interval_ns: int,
        random: Random,
        overrides: Overrides = _NO_OVERRIDES,
    ) -> None:
        self.names = tuple(families)
        self._families = families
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
        round_number, position = divmod(number, len(self.names))
        order = self._random.stream("turn", round_number).sample(self.names, len(self.names))
        stream = self._random.stream("fault", number)
        fault = PlannedFault(
            package=order[position],
            draft=self._families[order[position]].draft(order[position], stream),
            duration_ns=int(self._interval_ns * stream.uniform(0.5, 1.0)),
            quiet_ns=int(self._interval_ns * stream.uniform(0.2, 1.4 if round_number else 1.0)),
            overlaps_next=bool(round_number) and stream.random() < _OVERLAP_PROBABILITY,
        )
        return self.with_overrides(fault, round_number)

    def with_overrides(self, fault: PlannedFault, round_number: int) -> PlannedFault:
        """The fault that a package has drawn in that round, with the user's options applied."""
        draft, overrides = fault.draft, self._overrides
        if (
            overrides.targets
            and draft.targets
            and not draft.aimed
            and set(draft.targets) <= _ROLES
        ):
            target = self._choose_in_turn(
                "targets", overrides.targets, fault.package, round_number
            )
            draft = msgspec.structs.replace(draft, targets=(target,))
        if overrides.shapes and draft.fault == "partition" and "shape" in draft.parameters:
            shape = self._choose_in_turn(
                "shapes", overrides.shapes, fault.package, round_number
            )
            parameters = {**draft.parameters, "shape": shape}
            draft = msgspec.structs.replace(draft, parameters=parameters)
        quiet_ns = fault.quiet_ns if overrides.quiet_ns is None else overrides.quiet_ns
        if overrides.moment_options.share and draft.fault == "partition":
            # It is proven by counts, so the next faults need not wait for its probes.
            draft = msgspec.structs.replace(
                draft, parameters={**draft.parameters, "proof": False}
            )
        if overrides.moment_options.share and fault.may_wait:
            stream = self._random.stream("moment", fault.package, round_number)
            draft = self._with_moment(draft, stream)
            if (
                "at" in draft.parameters
                and draft.fault in _ENDING_FAULTS
                and stream.random() < _QUICK_RESTART_PROBABILITY
            ):
                # The node is back before the others have reacted.
                lasts_ns = int(self._interval_ns * stream.uniform(0.0, 0.05))
                fault = msgspec.structs.replace(fault, duration_ns=lasts_ns)
        return msgspec.structs.replace(fault, draft=draft, quiet_ns=quiet_ns)

    def _with_moment(self, draft: Draft, stream: Stream) -> Draft:
        """The fault, perhaps changed into one that waits for one of a few moments.

        If there are many moments, a frequent one mostly comes first; with few, a rare one has a chance.
        No fault waits for moments that it causes itself, unless it prefers them.
        """
        description = descriptions().get(draft.fault)
        will_wait, may_hit_all = (
            stream.random() < self._overrides.moment_options.share,
            stream.random() < _ALL_TARGETS_PROBABILITY,
        )
        if description is None or not description.is_instant or not will_wait:
            return draft
        possible_moments = self._overrides.moment_options.moments
        moments = tuple(
            name for name in possible_moments if name not in description.caused_moments
        )
        preferred_moments = tuple(
            name for name in description.preferred_moments if name in possible_moments
        )
        if preferred_moments and stream.random() < _PREFERRED_SHARE:
            moments = preferred_moments
        if not moments:
            return draft
        count = min(stream.choice(_MOMENT_COUNTS), len(moments))
        parameters = {
            **draft.parameters,
            "at": sorted(stream.sample(moments, count)),
            "within_s": round(
                self._overrides.moment_options.within_s * stream.uniform(0.4, 1.0), 3
            ),
        }
        hits_all = may_hit_all and not _MULTI_NODE_ROLES.isdisjoint(draft.targets)
        hits_leader = draft.targets and stream.random() < _LEADER_PROBABILITY
        targets = draft.targets if hits_all else ("leader",) if hits_leader else ()
        return msgspec.structs.replace(draft, targets=targets, parameters=parameters)

    def _choose_in_turn(
        self, stream_name: str, values: tuple[str, ...], package: str, round_number: int
    ) -> str:
        """The value for that round: every value is used once, in random order, before any repeats."""
        shuffle, position = divmod(round_number, len(values))
        return self._random.stream(stream_name, package, shuffle).sample(values, len(values))[
            position
        ]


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
    """The schedule: an immutable generator of nemesis operations, for ever.

    Attributes:
        plan: the faults.
        count: how many faults have started; the next one is ``plan.fault(count)``.
        due_ns: when the next one starts.
        quiet_ns: the quiet time after the last one that started.
        active: the faults that need a stop, the next one to end first.
        max_active: how many faults may be in force at once.
    """

    plan: Plan
    due_ns: int
    count: int = 0
    quiet_ns: int = 0
    active: tuple[Active, ...] = ()
    max_active: int = 2

    def op(
        self, test: Mapping[str, Any], ctx: Context
    ) -> Emit | Literal[Pending.PENDING] | None:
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
        next_rotation = msgspec.structs.replace(self, active=tuple(remaining), due_ns=due_ns)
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
        if draft.lasting:
            until_ns = now_ns + fault.duration_ns
            new_active = Active(until_ns, draft.fault, id_)
            if "at" in draft.parameters:
                until_ns += int(draft.parameters["within_s"] * 1e9)
                new_active = Active(until_ns, draft.fault, id_, True, fault.duration_ns)
            active = _by_end(*active, new_active)
        due_ns = self._due_after_start(fault, now_ns, sum(not fault.idle for fault in active))
        next_rotation = msgspec.structs.replace(
            self, count=self.count + 1, quiet_ns=fault.quiet_ns, due_ns=due_ns, active=active
        )
        return Emit(_op(now_ns, f"start-{draft.fault}", value), next_rotation)

    def _due_after_start(self, fault: PlannedFault, now_ns: int, active_count: int) -> int:
        """When the next fault starts; NEVER_NS: a stop decides that.  ``active_count`` are in force."""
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
        waiting_fault = next(
            (
                fault
                for fault in self.active
                if fault.idle and fault.id == event.value.get("id")
            ),
            None,
        )
        if waiting_fault is None or event.f != f"start-{waiting_fault.fault}":
            return self
        was_missed = parameters["struck_ns"] is None
        until_ns = event.time_ns + (0 if was_missed else waiting_fault.duration_ns)
        other_faults = (fault for fault in self.active if fault is not waiting_fault)
        active = _by_end(
            *other_faults, Active(until_ns, waiting_fault.fault, waiting_fault.id, was_missed)
        )
        return msgspec.structs.replace(self, active=active)


def _by_end(*active: Active) -> tuple[Active, ...]:
    return tuple(sorted(active, key=lambda ending: ending.until_ns))


def _op(time_ns: int, f: str, value: Mapping[str, Any]) -> Op:
    return Op(time_ns=time_ns, process=NEMESIS, type="invoke", f=f, value=value)


def rotation(
    families: Mapping[str, Family],
    interval_ns: int,
    now_ns: int,
    random: Random,
    *,
    overrides: Overrides = _NO_OVERRIDES,
) -> Generator:
    """The rotation of these packages from now on; no operations without packages."""
    if not families:
        return NoOperations()
    plan = Plan(families, interval_ns, random, overrides)
    return Rotation(plan=plan, due_ns=plan.first_ns(now_ns))


WAVE_SIZE = 5
"""Faults in a wave."""

_LATER_TARGETS = ("busy", "busy", "busy", "leader")
"""Targets of the later faults of a wave: live nodes, because a fault has no effect on a dead one..."""
_MULTI_NODE_ROLES = frozenset({"minority", "majority", "all"})
_KEEP_TARGETS_PROBABILITY = 0.7
"""... unless the fault has several targets: with this probability it keeps them."""
_KEEP_CUT_PROBABILITY = 0.85
"""The probability that a partition keeps its shape: most shapes depose a leader anyway."""
_ROLES = frozenset(ROLES)
_GAP = (0.05, 0.3)
_LONG_GAP = (0.2, 0.6)
"""From one start to the next, in intervals; the longer one after faults that take seconds."""
_SLOW = 3
"""Faults with at least this ``Description.slowness`` take seconds."""


def _description(name: str) -> Description:
    return descriptions().get(name) or Description(name)


class _WavePlan(Plan):
    """The endless list of faults, five in each wave; all but the last have ``overlaps_next``."""

    first_round = 0
    quiet_range = 0.9, 1.4

    def _draw(self, number: int) -> PlannedFault:
        wave, position_in_wave = divmod(number, WAVE_SIZE)
        members = [
            self._package_at(wave * WAVE_SIZE + position) for position in range(WAVE_SIZE)
        ]
        round_number, package = sorted(members, key=_order_in_wave)[position_in_wave]
        stream = self._random.stream("fault", number)
        draft = self._families[package].draft(package, stream)
        starts_alone = _starts_alone(round_number, package)
        gap = _LONG_GAP if _description(package).slowness >= _SLOW else _GAP
        fault = PlannedFault(
            package=package,
            draft=_adapt_targets(draft, stream, position_in_wave),
            duration_ns=int(self._interval_ns * self._draw_duration(stream, starts_alone)),
            quiet_ns=int(self._interval_ns * stream.uniform(*self.quiet_range)),
            overlaps_next=position_in_wave < WAVE_SIZE - 1,
            next_gap_ns=int(self._interval_ns * stream.uniform(*gap)),
            starts_alone=starts_alone,
            may_wait=position_in_wave > 0
            and not starts_alone,  # the first fault of a wave causes the moments for the others
        )
        return self.with_overrides(fault, round_number)

    def _draw_duration(self, stream: Stream, starts_alone: bool) -> float:
        return stream.uniform(0.6, 0.7 if starts_alone else 1.3)

    def _package_at(self, number: int) -> tuple[int, str]:
        """The round and the package of the fault with that number."""
        round_number, position = divmod(number, len(self.names))
        order = self._random.stream("turn", round_number).sample(self.names, len(self.names))
        return self.first_round + round_number, order[position]


class _StormPlan(_WavePlan):
    """A plan of waves without its special first round.

    Some faults end before any node notices them, and others last longer than two elections.
    """

    first_round = 1
    quiet_range = 0.1, 1.0

    def _draw_duration(self, stream: Stream, starts_alone: bool) -> float:
        return 0.2 * 10 ** stream.random()


def _starts_alone(round_number: int, package: str) -> bool:
    """Whether the package's fault starts alone, because others would hide its effect: in round 0."""
    description = _description(package)
    return not round_number and (description.first_alone or description.slowness > 0)


def _order_in_wave(member: tuple[int, str]) -> int:
    """The sort key within a wave: slow faults are last in the first round, first in the second, ...

    The slowest fault is the very last, so that no other fault interrupts it: a new leader of the
    placement driver would know nothing of a merge.
    """
    round_number, package = member
    slowness = _description(package).slowness
    if slowness:
        return 0 if round_number % 2 else 2 + slowness
    return 2 if _starts_alone(round_number, package) else 1


def _adapt_targets(draft: Draft, stream: Stream, position_in_wave: int) -> Draft:
    """The fault, with targets that fit its position in the wave."""
    role, draw = stream.choice(_LATER_TARGETS), stream.random()
    if draft.aimed or (draft.targets and not set(draft.targets) <= _ROLES):
        return draft
    if _description(draft.fault).harm & HOLDS and "all" in draft.targets:
        # Otherwise the next faults of the wave would have no target.
        draft = msgspec.structs.replace(draft, targets=("majority",))
    if not position_in_wave or _description(draft.fault).first_alone:
        return draft
    if draft.fault == "partition":
        if draw < _KEEP_CUT_PROBABILITY:
            return draft
        return msgspec.structs.replace(draft, targets=("busy",), parameters={})
    if draw < _KEEP_TARGETS_PROBABILITY and not _MULTI_NODE_ROLES.isdisjoint(draft.targets):
        return draft
    return msgspec.structs.replace(draft, targets=(role,)) if draft.targets else draft


class Waves(Rotation, frozen=True, kw_only=True):
    """The schedule: an immutable generator of nemesis operations, for ever."""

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


def waves(
    families: Mapping[str, Family],
    interval_ns: int,
    now_ns: int,
    random: Random,
    *,
    overrides: Overrides,
    storm: bool = False,
) -> Generator:
    """Waves of these packages from now on; no operations without packages."""
    if not families:
        return NoOperations()
    plan = (_StormPlan if storm else _WavePlan)(families, interval_ns, random, overrides)
    return Waves(plan=plan, due_ns=plan.first_ns(now_ns))
