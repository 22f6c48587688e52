"""Faults that wait for a *trigger point*: a rare state of the protocol, or an event in any program.

Some bugs require a fault within a window of a millisecond, for example during a leader transfer or
a membership change. A fault with the parameter ``at`` waits until a simulated node reaches one of
the named trigger points (see ``splitbrain list trigger-points``). It is then injected on that node,
before the messages that the node has just sent are delivered:

    {"time_ns":3000000000,"f":"start-power","parameters":{"at":"vote-granted"},"id":"p1"}

The completion records the trigger point (``at``), the node (``node``) and the time (``struck_ns``),
so a replay injects the fault on the same node at the same time. If no trigger point is reached
within ``within_s``, or before the fault is stopped, nothing is injected and the proof records the
miss.

On real nodes and in simulated Python programs, the trigger points are the events in
``nemesis.triggers.events``, and the completion also describes the event (``event``). A replay
waits for the same event again. Elections are not repeatable on real nodes, so a fault that followed
any node there (``any_node``) also does so in the replay.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from splitbrain.checkers.bands import NO_TRIGGER
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import (
    AwaitsTriggerPoints,
    HasRunFiles,
    HasTriggerPoints,
    ObservesPrograms,
    provides,
)
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.test import RunContext
from splitbrain.contracts.testbed import Substrate
from splitbrain.env.coverage import CoveragePoint
from splitbrain.nemesis.targets import LEADER_ROLES, SystemFaults, exchange_names, resolve_roles
from splitbrain.nemesis.triggers.call_actions import CALL_FAULTS
from splitbrain.nemesis.triggers.call_faults import is_targeted
from splitbrain.nemesis.triggers.events import (
    LEADER_POLL_S,
    Event,
    is_event,
    is_request,
    split_points,
)

if TYPE_CHECKING:
    from splitbrain.nemesis.triggers.call_events import CallGates, CallWait, Hold
    from splitbrain.nemesis.triggers.event_watch import EventWatch
    from splitbrain.nemesis.triggers.simulated_events import SimulatedEvents


class TriggerOptions(Options, owner="nemesis"):
    trigger_points: float | None = option(
        None,
        "Fraction of random faults whose injection is postponed until a node reaches a "
        "trigger point. The default is 1 if the option at names events, and otherwise 0.",
        between=(0, 1),
    )
    at: tuple[str, ...] | None = option(
        None,
        "Comma-separated list of the trigger points that random faults wait for. On real "
        "nodes and in simulated Python programs, these are events such as log(PATTERN), "
        "leader-change, restart, disk-call and after-request(PATTERN). In a simulation of "
        "minitikv, they are rare protocol states, and by default a few are chosen at random "
        "for each fault. See splitbrain list trigger-points for the names.",
    )

    @property
    def points(self) -> tuple[str, ...]:
        """The trigger points in ``at``, whose patterns may contain commas."""
        at = self._values.get("at")
        return at if isinstance(at, tuple) else split_points("" if at is None else str(at))

    @property
    def share(self) -> float:
        """The fraction of random faults that wait for an event."""
        return float(bool(self.points)) if self.trigger_points is None else self.trigger_points


OPTIONS = TriggerOptions.declarations()

WITHIN_T = 10.0
"""The default wait for a trigger point, in election timeouts."""

WITHIN_S_MAX = 90.0
"""The longest wait for an event. The harness cancels a nemesis operation soon after this."""

_CALL_HOLD_S, _BRIEF_CALL_HOLD_S = 15.0, 0.25
"""The longest hold of a request for a fault that is instant, and for one that may need progress."""

TRIGGER_PARAMETERS = frozenset(
    {"at", "node", "within_s", "struck_ns", "proof", "event", "delay_s", "any_node"}
) | {"polls_leader", "except"}
"""The parameters of triggered faults. ``proof`` disables probes, which would take too long."""


def names_of(at: Any) -> tuple[str, ...]:
    """Return the trigger points in the ``at`` parameter, which is one name or a list.

    >>> names_of("elected"), names_of(["elected"])
    (('elected',), ('elected',))
    """
    return (at,) if isinstance(at, str) else tuple(at)


def trigger_point_names(places: Mapping[str, CoveragePoint]) -> tuple[str, ...]:
    """Return the names of the coverage points that are also trigger points."""
    return tuple(name for name, place in places.items() if place.trigger)


def supports_trigger_points(system: SystemUnderTest, substrate: Substrate) -> bool:
    """Whether this system's faults can wait for trigger points on this substrate."""
    if not trigger_point_names(instruments_of(system).places):
        return False
    return provides(substrate, HasTriggerPoints) and substrate.has_moments


def required_triggers(spec: TestSpec) -> tuple[tuple[str, ...], ...]:
    """Return groups of trigger points. In a valid run, one point of each group triggered a fault.

    Only events are required. A simulation also repeats the misses of a recorded schedule.
    """
    options = TriggerOptions.of(spec)
    points = options.points if spec.nemesis and options.share else ()
    scheduled = (
        names_of(fault.parameters["at"])
        for fault in spec.schedule
        if fault.f.startswith("start-") and "at" in fault.parameters
        if not spec.is_simulated or "struck_ns" not in fault.parameters
    )
    groups = dict.fromkeys([*((point,) for point in points), *scheduled])
    return tuple(group for group in groups if all(map(is_event, group)))


class WaitingFaults:
    """The faults of a run that are waiting for a trigger point."""

    def __init__(self, run: RunContext, system: SystemFaults | None = None) -> None:
        self._system = system or SystemFaults()
        self._run = run
        self._end_ns = run.testbed.time_ns() + round(run.spec.time_limit_s * 1e9)
        self._timeouts: dict[tuple[str, str], asyncio.Timeout] = {}
        self._watches: dict[tuple[str, str], EventWatch] = {}
        self._gates: CallGates | None = None
        self._call_waits: dict[tuple[str, str], CallWait] = {}
        self._own_points: AwaitsTriggerPoints | None = None
        self._simulated_events: SimulatedEvents | None = None
        if provides(run.testbed, ObservesPrograms):
            from splitbrain.nemesis.triggers import (
                simulated_events,  # minitikv does not need it
            )

            self._simulated_events = simulated_events.SimulatedEvents(run)
        elif provides(run.testbed, AwaitsTriggerPoints):
            self._own_points = run.testbed

    @property
    def waits_for_events(self) -> bool:
        """Whether the trigger points are events, as opposed to points in the system's code."""
        return self._own_points is None

    async def count_disk_calls(self) -> None:
        """Count the nodes' disk calls from now on, to find out which calls are rare."""
        if self._simulated_events is not None:
            self._simulated_events.count_disk_calls()
        else:
            from splitbrain.nemesis.triggers.real_events import count_disk_calls

            await count_disk_calls(self._run)

    def watch_calls(self) -> None:
        """Allow faults to wait for calls. The run's proxies must recognize them."""
        from splitbrain.nemesis.triggers.call_events import (
            CallGates,  # most runs do not need it
        )

        self._gates = CallGates(self._run, self._system.services_by_node(self._run.spec))

    def probing(self) -> contextlib.AbstractContextManager[None]:
        """Return a context in which probes of the links do not trigger faults."""
        return self._gates.probing() if self._gates else contextlib.nullcontext()

    async def wait_for(
        self, injection: Injection, *, kills: bool, is_instant: bool = True
    ) -> str | None:
        """Wait for a trigger point, record it in the parameters, and return its node or None.

        A disk call or a request may be held until ``release`` is called. ``kills`` is whether the
        fault kills its targets, and ``is_instant`` whether it can be injected during a hold.
        """
        run, parameters = self._run, injection.parameters
        points, node = names_of(parameters["at"]), parameters.get("node")
        within_s = float(parameters.get("within_s", WITHIN_T * run.election_s))
        within_s = max(0.0, min(within_s, (self._end_ns - run.testbed.time_ns()) / 1e9))
        if self._own_points is not None:
            async with self._time_limit(injection, within_s):
                name, reached = await self._own_points.moment(points, (node,) if node else ())
                parameters.update(at=name, node=reached, struck_ns=run.testbed.time_ns())
                return reached
        elif self._simulated_events is None and not provides(run.testbed, HasRunFiles):
            # A dry run, which shows the fault's commands
            parameters.update(struck_ns=run.testbed.time_ns())
            return str(node or run.spec.nodes[0])
        else:
            within_s = min(within_s, WITHIN_S_MAX)
            async with self._time_limit(injection, within_s):
                return await self._wait_for_event(injection, within_s, kills, is_instant)
        return None

    @contextlib.asynccontextmanager
    async def _time_limit(self, injection: Injection, seconds: float) -> AsyncIterator[None]:
        """Leave the block silently after ``seconds``, or when the fault is stopped."""
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds) as timeout:
                    self._timeouts[injection.fault, injection.id] = timeout
                    yield
        finally:
            self._timeouts.pop((injection.fault, injection.id), None)

    async def _wait_for_event(
        self, injection: Injection, within_s: float, kills: bool, is_instant: bool
    ) -> str:
        run, parameters = self._run, injection.parameters
        recorded_node = parameters.get("node")
        is_any_node = not recorded_node or bool(parameters.get("any_node"))
        nodes = (
            self._system.trigger_nodes(run.spec, injection)
            if is_any_node
            else (str(recorded_node),)
        )
        self._prepare_call_wait(injection, nodes, is_instant)
        watch = self._watch(injection, nodes, within_s, kills)
        self._watches[injection.fault, injection.id] = watch
        async with self._following_leaders(injection):
            point, node, text = await watch.first()
            if delay_s := parameters.get("delay_s"):
                await asyncio.sleep(delay_s)
            if recorded_node:
                injection.targets = tuple(
                    exchange_names(injection.targets, recorded_node, node)
                )
                parameters.update(exchange_names(parameters, recorded_node, node))
        parameters.update(at=point, node=node, struck_ns=run.testbed.time_ns(), event=text)
        parameters.pop("except", None)
        is_repeatable = self._simulated_events is not None or Event.parse(point).is_disk_call
        if is_any_node and not is_repeatable:
            parameters["any_node"] = True
        return node

    def _prepare_call_wait(
        self, injection: Injection, nodes: Sequence[str], is_instant: bool
    ) -> None:
        points, gates = (
            list(filter(is_request, names_of(injection.parameters["at"]))),
            self._gates,
        )
        if not points or gates is None:
            return
        from splitbrain.nemesis.triggers.call_events import CallWait

        targets = injection.targets if injection.fault in CALL_FAULTS else ()
        known = [name for node in self._run.spec.nodes for name in gates.names(node)]
        self._call_waits[injection.fault, injection.id] = CallWait(
            gates,
            [Event.parse(point) for point in points],
            nodes,
            accepts=lambda a, b: is_targeted(targets, gates.names(a), gates.names(b), known),
            hold_s=_CALL_HOLD_S if is_instant else _BRIEF_CALL_HOLD_S,
        )

    def _watch(
        self, injection: Injection, nodes: Sequence[str], within_s: float, kills: bool
    ) -> EventWatch:
        name, points = f"{injection.fault} {injection.id}", names_of(injection.parameters["at"])
        skipped = injection.parameters.get("except")
        if source := self._simulated_events:
            from splitbrain.nemesis.triggers.simulated_events import SimulatedEventWatch

            return SimulatedEventWatch(
                source, name, points, nodes, within_s=within_s, skipped=skipped
            )
        from splitbrain.nemesis.triggers.real_events import (
            RealEventWatch,  # simulations do not need it
        )

        watch = RealEventWatch(
            self._run, name, points, nodes, within_s=within_s, kills=kills, skipped=skipped
        )
        watch.calls = self._call_waits.get((injection.fault, injection.id))
        return watch

    @contextlib.asynccontextmanager
    async def _following_leaders(self, injection: Injection) -> AsyncIterator[None]:
        """In a simulation, poll the leaders during the block, and then resolve the targets.

        A query takes virtual time, so it cannot be made while a node is held at an event. The
        queries also affect the nodes, so the parameter ``polls_leader`` repeats them in a replay.
        """
        run, parameters = self._run, injection.parameters
        needs_leader = not LEADER_ROLES.isdisjoint(injection.targets)
        if not self._simulated_events or not (needs_leader or parameters.get("polls_leader")):
            yield
            return
        leaders: Sequence[str] = ()

        async def poll() -> None:
            nonlocal leaders
            while True:
                leaders = await run.running.primaries()
                await asyncio.sleep(LEADER_POLL_S)

        parameters["polls_leader"] = True
        polling = asyncio.create_task(poll())
        try:
            yield
        finally:
            polling.cancel()
        if polling.done():
            polling.result()  # raises the error of a query
        if needs_leader:
            injection.targets = resolve_roles(run, injection, leaders)

    def hold(self, injection: Injection) -> Hold | None:
        """Return the hold on the request or reply that has triggered a fault, if one has."""
        wait, at = (
            self._call_waits.get((injection.fault, injection.id)),
            injection.parameters["at"],
        )
        return wait.hold if wait and isinstance(at, str) and is_request(at) else None

    async def release(self, injection: Injection, *, keeps_hold: bool = False) -> bool:
        """Let a held call continue. Return False if it had continued already.

        With ``keeps_hold``, the caller of this method ends the ``hold`` later.
        """
        key, hold = (injection.fault, injection.id), self.hold(injection)
        was_held = hold is None or hold.is_active
        if wait := self._call_waits.pop(key, None):
            await wait.close(keeps_hold=keeps_hold)
        watch = self._watches.pop(key, None)
        return (watch is None or await watch.close()) and was_held

    def give_up(self, injection: Injection) -> bool:
        """Cancel the wait of a fault that is being stopped, and return whether it was waiting."""
        timeout = self._timeouts.get((injection.fault, injection.id))
        if timeout is not None and not timeout.expired():
            timeout.reschedule(0)
        return timeout is not None

    def give_up_all(self) -> None:
        for timeout in self._timeouts.values():
            if not timeout.expired():
                timeout.reschedule(0)


def missed(injection: Injection) -> Proof:
    """Mark a fault whose trigger point was never reached, and return its proof."""
    injection.targets = ()
    injection.parameters["struck_ns"] = None
    injection.parameters.pop("event", None)  # of a recorded run
    names = ", ".join(names_of(injection.parameters["at"]))
    return Proof(
        target="cluster", masked=NO_TRIGGER, observed=f"no node reached {names} in time"
    )
