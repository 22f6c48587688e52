"""Partitions, lost replies and late requests between two services."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from typing import Final, cast

from splitbrain.checkers.result_text import counted
from splitbrain.contracts.capabilities import client_nodes_of
from splitbrain.contracts.clients import Call
from splitbrain.contracts.fault import Cut, Injection, Proof
from splitbrain.contracts.services import service_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Stream
from splitbrain.history.op import Op
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.faults.clients import ActiveFault, LateRequest, LostReply, MessageFault
from splitbrain.nemesis.faults.partition import (
    FOUR_NODE_SHAPES,
    ONE_WAY_SHAPES,
    Partition,
    cut_between,
    shaped_cut,
    undialled,
)
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.stacks.targets import StackTargets, calls_matching, narrowed
from splitbrain.substrates.local.links import LocalNet
from splitbrain.substrates.local.testbed import LocalOptions
from splitbrain.substrates.proxy import TrapSpec

_CLIENTS: Final = "clients"
_POLL_S: Final = 0.05
_CATCH_S: Final = 0.2
"""How long a trap has to catch a reply, besides the time for which it withholds it."""
_HOLD_T: Final = 2.5
"""For how many election timeouts a request is held, so that its caller may give up."""
_SKIP_MAX: Final = 12
"""A trap lets up to this many exchanges pass, so that it reaches each step of a transaction."""


class _BetweenServices(FaultInjector):
    @property
    def _targets(self) -> StackTargets:
        return cast("StackTargets", self.context.system)

    async def _calls(self, fault: str, targets: Collection[str]) -> dict[str, Cut]:
        """Return the links of each ``caller/callee`` that matches the targets, if any are given.

        A shared environment gives every command every address, so unused links are omitted.
        """
        spec = self.run.spec
        services = self._targets.services(spec)
        nodes = {service.name: service.nodes for service in services}
        callers = (
            service for service in self._targets.eligible(spec, fault) if not service.is_spared
        )
        if targets:
            pairs = calls_matching(targets, services)
        else:
            pairs = [(caller.name, callee) for caller in callers for callee in caller.calls]
        calls = {
            f"{caller}/{callee}": cut_between(nodes[caller], nodes[callee], both_ways=False)
            for caller, callee in pairs
        }
        all_links = tuple(link for links in calls.values() for link in links)
        unused = set(await undialled(self.run.testbed.net, all_links))
        return {name: links for name, links in calls.items() if set(links) - unused} or calls

    def _named_targets(self, injection: Injection) -> list[str]:
        services = self._targets.services(self.run.spec)
        return [
            target
            for target in self._targets.requested(self.run, injection)
            if service_of(target, services)
        ]


class StackPartition(Partition, _BetweenServices):
    """Separates a caller from a service, a target from all other nodes, or a service's replicas."""

    def draw(self, stream: Stream) -> Injection:
        injection = super().draw(stream)
        injection.targets = ("one",)  # so that the option ``targets`` applies
        return injection

    def aim(self, injection: Injection, node: str) -> None:
        FaultInjector.aim(self, injection, node)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        if injection.parameters.keys().isdisjoint(("cut", "grudge")):
            shape = injection.parameters.pop("shape", "random-halves")
            if targets := self._named_targets(injection):
                cut = await self._around(injection, targets)
            else:
                cut = await self._next_cut(injection, shape)
            injection.parameters["cut"] = cut
        proofs = await super().start(injection)
        if any(proof.effective or proof.masked for proof in proofs):
            return proofs
        links = tuple((a, b) for a, b in injection.parameters["cut"])
        if links and len(await undialled(self.run.testbed.net, links)) == len(set(links)):
            a, b = links[0]
            observed = f"{a} and {b} had never connected to each other"
            return [Proof(target=f"{a}->{b}", effective=False, observed=observed)]
        return proofs

    async def _around(self, injection: Injection, targets: Sequence[str]) -> Cut:
        pairs = [target for target in targets if "/" in target]
        links: list[tuple[str, str]] = []
        for pair in pairs:
            calls = await self._calls(self.name, [pair])
            for cut in calls.values():
                links += cut
        group: list[str] = []
        for target in targets:
            if target not in pairs:
                group += await self._targets.nodes(self.run, injection, target)
        rest = [node for node in self.run.spec.nodes if node not in group]
        return (*links, *((b, a) for a, b in links), *cut_between(group, rest))

    async def _next_cut(self, injection: Injection, shape: str) -> Cut:
        calls = await self._calls(self.name, ())
        eligible = self._targets.eligible(self.run.spec, self.name)
        clusters = {service.name: service for service in eligible if service.is_replicated}
        name = self._targets.in_turn(self.run, injection, [*calls, *clusters])
        if links := calls.get(name):
            return links if shape in ONE_WAY_SHAPES else (*links, *((b, a) for a, b in links))
        run = narrowed(self.run, clusters[name])
        if shape in FOUR_NODE_SHAPES and len(run.spec.nodes) < 4:
            shape = "isolate-leader"
        return shaped_cut(run, injection, shape, await run.running.primaries())


class _CallTraps(ActiveFault):
    """Catches one exchange after another on the links between two services."""

    def __init__(self, fault: MessageFault, injection: Injection, links: Cut) -> None:
        super().__init__(injection, fault.ledger.event_count)
        self.target = ", ".join(injection.targets)
        self._fault = fault
        self._links = links
        self._count = 0
        self.tasks.append(asyncio.create_task(self._catch()))

    async def execute(self, worker: int, op: Op, call: Call) -> Op:
        return await call()

    async def _catch(self) -> None:
        run, holds, parameters = self._fault.run, self._fault.holds, self.injection.parameters
        net = cast("LocalNet", run.testbed.net)
        stream = run.random.stream("calls", self.injection.id)
        after_ms = parameters["after_ms"]
        ending = parameters.get("ending", "mixed")
        skip_max = _SKIP_MAX
        while not self.is_stopping:
            stalls = ending == "stall" or (ending == "mixed" and stream.random() < 0.25)
            is_long = stalls or holds == "request"
            spec = TrapSpec(
                holds=holds, skip=stream.randint(0, skip_max), after_ms=after_ms, stalls=stalls
            )
            disarm = await net.arm(self._links, spec)
            try:
                await asyncio.sleep(
                    _HOLD_T * run.election_s if is_long else _CATCH_S + after_ms / 1000
                )
            finally:
                report = await disarm()
            while not report.is_over:
                await asyncio.sleep(_POLL_S)
                report = await disarm()
            if report.answered or report.rejected:
                self._count += 1
            # A trap that caught nothing has skipped too many exchanges for this link's traffic.
            skip_max = min(_SKIP_MAX, skip_max + 1 if report.caught else report.exchanges // 2)

    def observation(self) -> tuple[bool | None, str]:
        if not self._count:
            return None, "no call that the fault could catch got a response"
        calls = counted(self._count, "call")
        if self._fault.holds == "reply":
            return True, f"the server's response to {calls} was dropped"
        return True, f"the server received the request of {calls} late"


class _CallFault(MessageFault, _BetweenServices):
    """Affects the calls of each service, and those of splitbrain's clients, in turn."""

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        starts = (fault for fault in spec.schedule if fault.f == f"start-{cls.name}")
        targets = {
            *(RotationOptions.of(spec).targets or ()),
            *(target for start in starts for target in start.targets),
        }
        named = targets.intersection(system.targets) - {*client_nodes_of(system, spec)}  # type: ignore[attr-defined]
        if named and not _has_link_proxies(spec):
            return f"can target {min(named)} only with the proxies of --on local"
        return super().missing(spec, system)

    def draw(self, stream: Stream) -> Injection:
        return Injection(self.name, ("one",), super().draw(stream).parameters)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Without targets, or with the entry's nodes, the fault affects the clients as usual."""
        if not set(injection.targets) <= set(self.run.client_nodes):
            targets = self._named_targets(injection)
            calls = {}
            if _has_link_proxies(self.run.spec):
                calls = await self._calls("partition", targets)
            names = [*calls] if targets and calls else [*calls, _CLIENTS]
            name = self._targets.in_turn(self.run, injection, names)
            injection.targets = () if name == _CLIENTS else (name,)
        return await super().start(injection)

    async def resolve_targets(
        self, injection: Injection, *, record_leader: bool = False
    ) -> tuple[str, ...]:
        return injection.targets

    def _activate(self, injection: Injection) -> ActiveFault:
        if not any("/" in target for target in injection.targets):
            return super()._activate(injection)
        injection.parameters.pop("share", None)  # a recorded schedule must not claim one
        ends = (
            self._targets.named_nodes(self.run.spec, service)
            for service in injection.targets[0].split("/")
        )
        return _CallTraps(self, injection, cut_between(*ends, both_ways=False))


def _has_link_proxies(spec: TestSpec) -> bool:
    return spec.traits.has_link_proxies and LocalOptions.of(spec).proxies


class StackLostReply(_CallFault, LostReply):
    legend = "replies lost"


class StackLateRequest(_CallFault, LateRequest):
    legend = "requests delivered late"
