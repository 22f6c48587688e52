"""The simulated testbed: its nodes, links and clocks."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from splitbrain.contracts.option_values import milliseconds_by_node
from splitbrain.contracts.shared_options import OutsideOptions, TestbedOptions
from splitbrain.contracts.substrate_capabilities import AwaitsTriggerPoints
from splitbrain.contracts.testbed import (
    UNCAUGHT,
    Links,
    NodeCrash,
    Program,
    RunInfo,
    distance_ms,
    jitter_ms,
)
from splitbrain.env import Env, Shell
from splitbrain.env.coverage import watch
from splitbrain.errors import Definite, HarnessError, Undetermined, error_with_origin
from splitbrain.substrates.sim.disk import SimDisk
from splitbrain.substrates.sim.knobs import (
    Knobs,
    clocks_ahead_ms,
    permanent_client_shape,
    permanent_shape,
)
from splitbrain.substrates.sim.loop import SimLoop
from splitbrain.substrates.sim.network import SimCaller, SimNet
from splitbrain.substrates.sim.node import Logbook, SimClock, SimNode

_GRID_NS = 1_000_000
_FAILED_CALL = (Definite, Undetermined, OSError, EOFError)
"""Errors that an abandoned call can raise. They are not reported as uncaught exceptions."""


class SimClocks:
    """Simulated clock faults. See :class:`splitbrain.contracts.testbed.ClockFaults`.

    The node applies each fault itself, as if through a control socket. Methods therefore raise
    ConnectionError for a dead node and TimeoutError for a paused one. A restarted node has correct
    clocks.
    """

    def __init__(self, loop: SimLoop, nodes: Mapping[str, SimNode]) -> None:
        self._loop = loop
        self._nodes = nodes

    async def jump(self, node: str, delta_ms: float) -> None:
        await self._nodes[node].run_callback(
            lambda _, clock: clock.skew.jump(round(delta_ms * 1e6))
        )

    async def strobe(self, node: str, delta_ms: float, period_ms: float) -> None:
        def inject(_: Shell, clock: SimClock) -> None:
            delta_ns, period_ns = round(delta_ms * 1e6), round(period_ms * 1e6)
            clock.skew.strobe(self._loop.now_ns, delta_ns, period_ns)

        await self._nodes[node].run_callback(inject)

    async def drift(self, node: str, rate: float) -> None:
        def inject(_: Shell, clock: SimClock) -> None:
            clock.skew.drift(self._loop.now_ns, rate)
            clock.rearm()

        await self._nodes[node].run_callback(inject)

    async def reset(self, node: str) -> None:
        def inject(_: Shell, clock: SimClock) -> None:
            clock.skew.reset(self._loop.now_ns)
            clock.rearm()

        await self._nodes[node].run_callback(inject)


class NodeWithClock(SimNode):
    """A node whose wall clock is ahead from each start until a clock fault is healed."""

    def __init__(self, name: str, *, ahead_ns: int, **settings: Any) -> None:
        super().__init__(name, **settings)
        self._ahead_ns = ahead_ns

    def _start_incarnation(self, program: Program) -> BaseException | None:
        build = program.build
        if build is None or not self._ahead_ns:
            return super()._start_incarnation(program)

        def build_ahead(env: Env) -> Shell:
            assert self._clock is not None, "a starting node must have a clock"
            self._clock.skew.jump(self._ahead_ns)
            return build(env)

        return super()._start_incarnation(msgspec.structs.replace(program, build=build_ahead))


class SimTestbed(AwaitsTriggerPoints):
    """A simulated :class:`splitbrain.contracts.testbed.Testbed`.

    Attributes:
        knobs: the simulator's timing settings for this run.
    """

    node_class = NodeWithClock

    def __init__(self, loop: SimLoop, run: RunInfo, knobs: Knobs) -> None:
        self.knobs = knobs
        self._loop = loop
        self._spec = spec = run.spec
        self._opened_ns = loop.now_ns
        self._visits = run.visits
        self._events = run.events
        self._logbook = Logbook(spec.nodes, self.time_ns, run.events, run.directory)
        self._callers: dict[str, SimCaller] = {}
        random = run.random.child("substrate")
        grid_ns = _GRID_NS if knobs.order == "shuffled" else 0
        fsync_ns = round(knobs.fsync_ms * 1e6)
        slow_disks = milliseconds_by_node(
            "slow-disks", TestbedOptions.of(spec).slow_disks, spec.nodes
        )
        self.net = net = SimNet(
            loop,
            random,
            delay_ns=round(knobs.delay_ms * 1e6),
            jitter_ns=round(knobs.jitter_ms * 1e6),
            grid_ns=grid_ns,
        )
        clocks = clocks_ahead_ms(spec)
        self.nodes = {
            name: self.node_class(
                name,
                loop=loop,
                net=net,
                disk=SimDisk(
                    loop,
                    random.child("disk", name),
                    fsync_ns=fsync_ns + round(slow_disks.get(name, 0.0) * 1e6),
                    jitter_ns=fsync_ns,
                    grid_ns=grid_ns,
                ),
                random=random.child("node", name),
                logbook=self._logbook,
                visits=run.visits,
                grid_ns=grid_ns,
                ahead_ns=round(clocks.get(name, 0.0) * 1e6),
            )
            for name in spec.nodes
        }
        net.nodes = self.nodes
        for source, sender in self.nodes.items():
            for target, receiver in self.nodes.items():
                sender.links[target] = net.open(
                    source,
                    target,
                    receiver,
                    distance_ns=self._distance_ns(source, target),
                    jitter_ns=round(jitter_ms(spec, source, target) * 1e6),
                    permanent_shape=permanent_shape(spec, source, target),
                )
        self.clock = SimClocks(loop, self.nodes)
        watch(None if OutsideOptions.of(spec).outside else run.visits)
        loop.set_exception_handler(self._record_exception)

    def _record_exception(self, loop: SimLoop, context: dict[str, Any]) -> None:
        """Record an uncaught exception from a callback or unawaited task, and log its traceback."""
        error = context.get("exception")
        is_abandoned_call = "future" in context and isinstance(error, _FAILED_CALL)
        if error is not None and not is_abandoned_call:
            text = error_with_origin(error)
            self._events(
                {"time_ns": self.time_ns(), "node": None, "kind": UNCAUGHT, "text": text}
            )
        loop.default_exception_handler(context)

    def node(self, name: str) -> SimNode:
        node = self.nodes.get(name)
        if node is None:
            raise HarnessError(
                f"unknown node {name!r}: expected one of {', '.join(self.nodes)}"
            )
        return node

    def links(self, node: str) -> Links:
        """Return the peers' addresses, which in a simulation are their names."""
        return Links({name: name for name in self.nodes if name != node})

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        return self.node(node).address

    def _distance_ns(self, node: str, other: str) -> int:
        """Return the extra delay between two nodes, relative to nodes at the same site."""
        return round(distance_ms(self._spec, node, other) * 1e6)

    def caller(self, client: str, *, near: str = "") -> SimCaller:
        """Return a client's caller. The client's name seeds the random behavior of its links."""
        caller = self._callers.get(client)
        if caller is None:
            distance_ns = partial(self._distance_ns, near) if near else lambda _: 0
            shape_of = partial(permanent_client_shape, self._spec)
            caller = SimCaller(client, self._loop, self.net, self.nodes, distance_ns, shape_of)
            self._callers[client] = caller
        return caller

    def time_ns(self) -> int:
        """Return the virtual nanoseconds since the testbed was opened."""
        return self._loop.now_ns - self._opened_ns

    async def moment(self, names: Collection[str], nodes: Collection[str]) -> tuple[str, str]:
        """Wait until a node reaches one of the trigger points. See ``nemesis.triggers.points``."""
        visited: asyncio.Future[tuple[str, str]] = self._loop.create_future()

        def on_visit(name: str, node: str) -> None:
            if not visited.done() and (not nodes or node in nodes):
                self._visits.struck_ns = self._loop.now_ns
                visited.set_result((name, node))

        for name in names:
            self._visits.waiting.setdefault(name, []).append(on_visit)
        try:
            return await visited
        finally:
            for name in names:
                self._visits.waiting[name].remove(on_visit)

    async def slow_disk(self, node: str, extra_ms: float) -> None:
        """Add ``extra_ms`` to each of the node's future syncs. 0 heals the fault."""
        self.node(node).disk.extra_ns = max(0, round(extra_ms * 1e6))

    async def fail_disk(self, node: str, error: str | None) -> None:
        """Make all of the node's writes fail. None heals the fault.

        Healing restarts a node that has a failed write that it has not noticed yet. Otherwise its
        next sync would crash it, possibly long after all faults were healed.
        """
        faulty_node = self.node(node)
        faulty_node.disk.error = None if error is None else getattr(errno, error)
        if (
            error is None
            and faulty_node.disk.has_unreported_error
            and faulty_node.state().status == "running"
        ):
            await faulty_node.kill()
            await faulty_node.restart()

    def crashes(self) -> Sequence[NodeCrash]:
        """Return the crashes since the previous call."""
        crashes = tuple(self._logbook.crashes)
        self._logbook.crashes.clear()
        return crashes

    async def close(self) -> None:
        await self.net.heal()
        for node in self.nodes.values():
            await node.kill()
        for caller in self._callers.values():
            await caller.close()
        self._logbook.close()
        watch(None)
        self._loop.set_exception_handler(None)
