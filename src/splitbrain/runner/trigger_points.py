"""Validates the trigger points that a test requests, and rejects those that are impossible here."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.services import service_of, services_of
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import RunsProcesses, provides
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import Substrate
from splitbrain.errors import RequestError, UnknownName, Unsupported
from splitbrain.nemesis.rotation import RotationOptions, TriggerPointOptions
from splitbrain.nemesis.triggers.call_faults import side_problem
from splitbrain.nemesis.triggers.call_patterns import CallPattern
from splitbrain.nemesis.triggers.events import (
    EVENTS,
    LEADER_CHANGE,
    Event,
    is_event,
    is_request,
)
from splitbrain.nemesis.triggers.points import (
    TriggerOptions,
    names_of,
    supports_trigger_points,
    trigger_point_names,
)
from splitbrain.substrates.local.testbed import LocalOptions

_OTHER_POINT = "Use another trigger point"


class TriggerSupport:
    """The trigger points that one test can use.

    Args:
        reasons: the kinds of faults that the test cannot use, each with the reason.
    """

    def __init__(
        self,
        spec: TestSpec,
        system: SystemUnderTest,
        substrate: Substrate,
        reasons: Mapping[Fault, str],
    ) -> None:
        self._spec = spec
        self._system = system
        self._reasons = reasons
        self.own_points = trigger_point_names(instruments_of(system).places)
        is_simulated_program = spec.is_simulated and capabilities_of(system).has_program
        self.has_own_points = not is_simulated_program and supports_trigger_points(
            system, substrate
        )
        has_real_nodes = (
            provides(substrate, RunsProcesses) and not RunOptions.of(spec).endpoints
        )
        self.repeats_misses = is_simulated_program or self.has_own_points
        self.has_events = is_simulated_program or has_real_nodes

    def event(self, point: str) -> Event | None:
        """Return the event that a trigger point names, or None for a point in the system's code.

        Raises:
            RequestError: the trigger point is unknown or malformed.
        """
        if point in self.own_points:
            return None
        if not is_event(point):
            known = (*self.own_points, *(() if self.has_own_points else EVENTS))
            raise UnknownName("trigger point", point, known)
        return Event.parse(point)

    def why_impossible(self, point: str) -> str | None:
        """Return why faults cannot wait for a trigger point and a remedy, or None if they can."""
        event, spec = self.event(point), self._spec
        if event is None:
            if self.has_own_points:
                return None
            return "only simulated nodes report this trigger point. Use --on sim"
        if event.is_request:
            return self._why_no_calls() or self._why_no_link(event.call_pattern)
        if not self.has_events:
            return (
                "this event can be observed only in simulated Python programs, and on real nodes "
                "that splitbrain controls. Use --on local, netns, docker or ssh, without "
                "--endpoints"
            )
        if event.name == LEADER_CHANGE and len(spec.nodes) < 2:
            return "the leader of a single node cannot change. Increase --nodes"
        if event.name == LEADER_CHANGE and not capabilities_of(self._system).has_leaders:
            return (
                f"{spec.system} does not report its leader. Define is_leader in its Deployment"
            )
        if event.is_disk_call and not capabilities_of(self._system).is_external:
            return (
                f"{spec.system} does not run on the file system that observes disk calls. Use "
                "another trigger point"
            )
        return self._reasons.get(Fault.DISK_SLOW) if event.is_disk_call else None

    def _why_no_calls(self) -> str | None:
        spec = self._spec
        if not spec.traits.has_link_proxies or RunOptions.of(spec).endpoints:
            return (
                "calls can be observed only by the proxies between the nodes of the local "
                "substrate. Use --on local, without --endpoints"
            )
        if len(spec.nodes) < 2:
            return (
                "a single node makes no calls to other nodes. Increase --nodes, or use a stack"
            )
        if not LocalOptions.of(spec).proxies:
            return "the proxies that observe calls are disabled. Remove --option proxies=false"
        if not capabilities_of(self._system).is_external:
            return f"the calls of {spec.system} cannot be recognized. {_OTHER_POINT}"
        if Fault.PARTITION in self._reasons:
            remedy = (
                "Give one service the address of another"
                if services_of(self._system, spec)
                else _OTHER_POINT
            )
            return (
                f"no calls between the nodes of {spec.system} go through the proxies. {remedy}"
            )
        return None

    def _why_no_link(self, pattern: CallPattern) -> str | None:
        services = services_of(self._system, self._spec)
        known = [*(each.name for each in services), *self._spec.nodes]
        for name in (pattern.caller, pattern.callee):
            if name == "client" and name not in known:
                return (
                    "the calls of splitbrain's clients are not events. Name a call between nodes, "
                    "or use lost-reply or late-request without a trigger point"
                )
            if name and name not in known:
                return str(UnknownName("service" if services else "node", name, known))
        caller, callee = (
            service_of(name, services) for name in (pattern.caller, pattern.callee)
        )
        if caller is None or callee is None or callee.name in caller.calls:
            return None
        if caller is not callee or not caller.is_replicated:
            return (
                f"{caller.name} does not receive the address of {callee.name}, so it cannot call "
                "it. Write the pattern as CALLER->CALLEE SIGNATURE"
            )
        if Fault.PARTITION in caller.impossible:
            return f"the nodes of {caller.name} bypass the proxies. {_OTHER_POINT}"
        return None

    def problems(self, parameters: Mapping[str, Any]) -> Iterator[str]:
        """Yield the reasons why the trigger parameters of a scheduled fault are malformed."""
        at = parameters["at"]
        points = names_of(at) if isinstance(at, str | list | tuple) else ()
        if not points or not all(isinstance(point, str) for point in points):
            yield f"parameter at is {at!r}; expected a trigger point, or a list of them"
            return
        events = []
        for point in points:
            try:
                events.append(self.event(point))
            except RequestError as error:
                # A point of another system is acceptable in a recording, which has its time.
                if self.own_points or is_event(point) or "struck_ns" not in parameters:
                    yield str(error)
        if not any(events):
            return
        if parameters.get("node") not in (None, *self._spec.nodes):
            yield str(UnknownName("node", str(parameters["node"]), self._spec.nodes))
        for name in ("within_s", "delay_s"):
            value = parameters.get(name, 0)
            if isinstance(value, bool) or not isinstance(value, int | float) or not value >= 0:
                yield f"parameter {name} is {value!r}; expected a number of at least 0"
        if parameters.get("delay_s") and any(event and event.is_disk_call for event in events):
            yield "parameter delay_s cannot be used with a disk call, which holds the node"
        if parameters.get("delay_s") and any(event and event.is_request for event in events):
            yield "parameter delay_s cannot be used with a request, which is held"


def reject_idle_triggers(spec: TestSpec) -> None:
    """Raise RequestError if a new test without a schedule names events, but has no faults."""
    points = TriggerOptions.of(spec).points
    if not spec.nemesis and (any(map(is_event, points)) if spec.is_simulated else points):
        raise RequestError(
            "option at sets the events that random faults wait for, but the test has no "
            "faults. Add some, as in --nemesis kill",
            option="at",
        )


def trigger_options(
    spec: TestSpec, system: SystemUnderTest, substrate: Substrate, reasons: Mapping[Fault, str]
) -> TriggerPointOptions:
    """Return the options that control which random faults wait for a trigger point.

    Args:
        reasons: the kinds of faults that the test cannot use, each with the reason.

    Raises:
        Unsupported: the system or substrate does not support a requested trigger point.
        RequestError: a trigger point is unknown or malformed.
    """
    options, support = TriggerOptions.of(spec), TriggerSupport(spec, system, substrate, reasons)
    if options.at is not None and not options.points:
        raise RequestError(
            "option at is empty. Choose a name from splitbrain list trigger-points", option="at"
        )
    if options.share and RotationOptions.of(spec).rotation == "chains":
        raise RequestError(
            "the faults of rotation=chains follow each other, so they cannot wait for trigger "
            "points. Choose another rotation, or remove the options at and trigger-points"
        )
    requested = list(options.points)
    waits = [(name, point) for name in spec.nemesis for point in options.points]
    for fault in spec.schedule:
        if "at" in fault.parameters and fault.f.startswith("start-"):
            for problem in support.problems(fault.parameters):
                raise RequestError(f"scheduled fault {fault.f}: {problem}", setting="faults")
            points = names_of(fault.parameters["at"])
            requested += points
            waits += ((fault.f.removeprefix("start-"), point) for point in points)
    for point in requested:
        if reason := support.why_impossible(point):
            raise Unsupported(f"cannot use the trigger point '{point}': {reason}")
    for name, point in waits:
        if reason := side_problem(name, point):
            raise RequestError(reason)
    if support.has_own_points:
        return TriggerPointOptions(
            share=options.trigger_points or 0.0, moments=options.points or support.own_points
        )
    if options.share and not options.points:
        reason = (
            f"{spec.system} has no default trigger points on {spec.substrate}. Name some with "
            "--option at"
            if support.has_events
            else f"{spec.system} does not define any trigger points"
        )
        raise Unsupported(f"cannot use the option trigger-points: {reason}")
    return TriggerPointOptions(
        share=options.share,
        moments=options.points,
        are_events=bool(requested),
        provokes=options.trigger_points != 1,
        needs_disk=any(Event.parse(point).is_disk_call for point in requested),
        needs_calls=any(map(is_request, requested)),
    )
