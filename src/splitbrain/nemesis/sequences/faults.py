"""Starts and stops the faults of sequences through the nemesis, within the fault model.

A fault is checked together with those that are still active, because two faults on different
minorities can affect a majority. A play that would exceed the fault model is abandoned, since an
anomaly would then be no evidence of a bug.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.checkers.bands import reaches_no_majority
from splitbrain.checkers.runs.plays import with_particulars
from splitbrain.contracts.director import Controls
from splitbrain.contracts.fault import Cut, Fault, Injection
from splitbrain.history.op import NEMESIS, Op
from splitbrain.nemesis.base import FaultContext, FaultInjector, Urgent, checked_draw, down
from splitbrain.nemesis.faults.partition import affects_only_minority
from splitbrain.nemesis.faults.pods import DeletePod
from splitbrain.nemesis.ledger import HOLDS
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.sequences.definition import PlayAbandoned

_LEADERS_FRESH_T = 0.5
"""For how many election timeouts a query of the leaders is considered current."""


class Started(msgspec.Struct, frozen=True, eq=False):
    """A fault that a sequence has started.

    Attributes:
        struck: resolved if the fault is active before its start has completed.
    """

    injection: Injection
    struck: asyncio.Future[None]
    completion: asyncio.Future[Op]


class SequenceFaults:
    """The faults of all plays in a run.

    Attributes:
        give_up: ends the wait of a fault for its trigger point.
        injected: the faults of the current play.
        active: the faults that have not been stopped yet, oldest first.
        leaders: the result of the latest query for the leaders.
    """

    def __init__(
        self,
        context: FaultContext,
        injectors: Mapping[str, type[FaultInjector]],
        controls: Controls,
        give_up: Callable[[Injection], object],
        minority_kinds: frozenset[Fault],
    ) -> None:
        self.give_up = give_up
        self.injected: list[Injection] = []
        self.context = context
        self.injectors = injectors
        self.active: list[Started] = []
        self.leaders: Sequence[str] = ()
        self._run = context.run
        self._controls = controls
        self._minority_kinds = minority_kinds
        self._numbers = itertools.count(1)
        self._reached: Mapping[tuple[str, str], bool | None] = {}
        self._leaders_until_ns = -1

    async def query_leaders(self) -> Sequence[str]:
        self.leaders = await self._run.running.primaries()
        fresh_ns = round(_LEADERS_FRESH_T * self._run.election_s * 1e9)
        self._leaders_until_ns = self._run.testbed.time_ns() + fresh_ns
        return self.leaders

    async def probe_links(self) -> None:
        """Probe all links while no fault is active, as the control for later partitions."""
        nodes = [node for node in self._run.spec.nodes if not down(self._run, node)]
        links = tuple(itertools.permutations(nodes, 2))
        self._reached = await self._run.testbed.net.reach(links, timeout_s=self._run.election_s)

    def is_available(self, node: str) -> bool:
        """Whether a node is running, and not cut off from the majority."""
        is_cut_off = reaches_no_majority(node, self._active_cut(), self._run.client_nodes)
        return not is_cut_off and not down(self._run, node)

    def _active_cut(self) -> Cut:
        cuts = (fault.injection.parameters.get("cut", ()) for fault in self.active)
        return tuple(itertools.chain.from_iterable(cuts))

    def draw(self, name: str) -> Injection:
        stream = self._run.random.stream("sequence-draws", next(self._numbers))
        return checked_draw(self.context.instance(self.injectors[name]), stream)

    def start(self, injection: Injection) -> Started:
        """Begin to inject a fault, or raise PlayAbandoned if the fault model does not allow it."""
        self._check_fault_model(injection)
        injection.id = f"{injection.fault}-{next(self._numbers)}"
        is_fresh = self._run.testbed.time_ns() <= self._leaders_until_ns
        delays = (fault.injection.parameters.get("delay_ms", 0) for fault in self.active)
        urgent = self.context.urgent[injection.id] = Urgent(
            leaders=self.leaders if is_fresh and "at" not in injection.parameters else None,
            reached=self._reached,
            delay_s=max(delays, default=0) / 1000,
            struck=asyncio.get_running_loop().create_future(),
        )
        completion = self._invoke("start", injection)
        completion.add_done_callback(lambda _: self.context.urgent.pop(injection.id))
        self.active.append(Started(injection, urgent.struck, completion))
        self.injected.append(injection)
        return self.active[-1]

    def may_stop(self, fault: str, nodes: Iterable[str]) -> bool:
        """Whether the fault model allows a fault on the nodes, besides those that are down."""
        if self.injectors[fault].kind not in self._minority_kinds:
            return True
        held = set(nodes)
        for started in self.active:
            injector = self.injectors[started.injection.fault]
            is_replaced = issubclass(injector, DeletePod) and started.completion.done()
            if is_replaced:
                held.update(node for node in started.injection.targets if down(self._run, node))
            elif injector.harm & HOLDS:
                held.update(started.injection.targets)
        return 2 * len(held) < len(self._run.client_nodes)

    def may_cut(self, cut: Cut) -> bool:
        """Whether the fault model allows cutting these links, besides those that are cut."""
        if Fault.PARTITION not in self._minority_kinds:
            return True
        return affects_only_minority((*self._active_cut(), *cut), self._run.client_nodes)

    def _check_fault_model(self, injection: Injection) -> None:
        run, fault = self._run, self.injectors[injection.fault]
        for node in self.context.system.spared_nodes(run.spec):
            if node in injection.targets:
                raise PlayAbandoned(f"the service of {node} has faults=False")
        cut = injection.parameters.get("cut", ())
        is_allowed = (
            self.may_cut(cut) if cut else self.may_stop(injection.fault, injection.targets)
        )
        if not is_allowed:
            raise PlayAbandoned(f"the fault model allows {fault.name} only on a minority")
        if fault.kind and RotationOptions.of(run.spec).targets:
            for leader in self.leaders:
                is_target = leader in injection.targets
                if is_target or reaches_no_majority(leader, cut, run.client_nodes):
                    raise PlayAbandoned(
                        f"targets=follower does not allow {fault.name} on a leader"
                    )

    async def await_effect(self, faults: Iterable[Started]) -> None:
        """Wait until the faults are active. Their proofs may still be running."""
        for fault in faults:
            events: list[asyncio.Future[Any]] = [fault.struck, fault.completion]
            await asyncio.wait(events, return_when=asyncio.FIRST_COMPLETED)
            if fault.completion.done() and (error := fault.completion.result().error):
                raise PlayAbandoned(
                    with_particulars(f"its {fault.injection.fault} fault failed", error)
                )

    async def stop(self, faults: Iterable[Started]) -> None:
        """Stop the faults together. Those that end on their own are awaited."""
        endings = []
        still_active = [fault for fault in dict.fromkeys(faults) if fault in self.active]
        for fault in still_active:
            self.active.remove(fault)
            endings.append(fault.completion)
            if not self.context.instance(self.injectors[fault.injection.fault]).one_shot:
                endings.append(self._invoke("stop", fault.injection))
        if endings:
            await asyncio.wait(endings)

    def _invoke(self, verb: str, injection: Injection) -> asyncio.Future[Op]:
        value = {
            "id": injection.id,
            "fault": injection.fault,
            "targets": list(injection.targets),
            "parameters": dict(injection.parameters),
        }
        op = Op(process=NEMESIS, type="info", f=f"{verb}-{injection.fault}", value=value)
        return self._controls.invoke_fault(op)
