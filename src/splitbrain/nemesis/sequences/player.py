"""Plays the fault sequences of a run in turn, and lets the cluster recover between them.

The next play begins only when the nodes serve reads and acknowledge writes again. Otherwise, its
faults would add to the damage of the previous play, and could exceed the fault model.

Every wait of a play is limited. The limit grows after a slow recovery. Except on Kubernetes, it is
halved after a play that reached it although the cluster was healthy. Real nodes with slow elections
get fewer election timeouts, and each of their plays first waits until all nodes pass ``is_ready``.
"""

from __future__ import annotations

import asyncio
import inspect
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

import msgspec

from splitbrain.contracts.director import ClientLoad, Controls
from splitbrain.contracts.endpoint_hosts import own_endpoints
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.substrate_capabilities import ReportsReadiness, provides
from splitbrain.errors import HarnessError
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.nemesis.sequences.clients import DirectedClients
from splitbrain.nemesis.sequences.definition import FaultSequence, PlayAbandoned
from splitbrain.nemesis.sequences.faults import SequenceFaults
from splitbrain.nemesis.sequences.play import Play, PlayStage

SLOW_ELECTION_S: Final = 8.0
"""From this election timeout on, a play that waits in vain for a failover wastes minutes."""
_SLOW_WAIT_T: Final = 6.0
_READY_POLL_S: Final = 0.5
_WAIT_T: Final = 12.0
_WAIT_STARTUPS: Final = 2.0
"""A wait is limited to this many election timeouts, plus this many startups of the system."""
_WAIT_MAX_S: Final = 60.0
"""Slow recoveries extend that limit up to this time."""
_SLOW_RECOVERY_T: Final = 4.0
_RECOVERY_MIN_S: Final = 30.0
_OPS_PER_T: Final = 30.0
_RATE_RANGE_HZ: Final = 30.0, 100.0
_READS_PER_NODE: Final = 4
_FIRST_WRITES: Final = 5


class SequenceProgram(msgspec.Struct, frozen=True, kw_only=True):
    """The sequences of a test, and what they can use. See ``PlayStage`` for most attributes.

    Attributes:
        minority_kinds: the faults that must not affect more than a minority of the nodes.
    """

    sequences: Mapping[str, FaultSequence]
    options: SequenceOptions
    usable: Mapping[str, Sequence[str]]
    leader_roles: tuple[str, ...]
    sees_disk_calls: bool
    why_impossible: Callable[[str], str | None]
    minority_kinds: frozenset[Fault]


class Player:
    """Directs the main phase of one run."""

    def __init__(
        self, program: SequenceProgram, faults: SequenceFaults, controls: Controls
    ) -> None:
        self._program = program
        self._controls = controls
        run = self._run = faults.context.run
        self._crash_points = program.options.crash_points
        slowest_hz, fastest_hz = _RATE_RANGE_HZ
        self._is_slow = run.election_s >= SLOW_ELECTION_S and not run.spec.is_simulated
        wait_t = _SLOW_WAIT_T if self._is_slow else _WAIT_T
        self._stage = PlayStage(
            faults=faults,
            clients=DirectedClients(controls),
            nodes=tuple(node for node in run.client_nodes if self._status(node) != "new"),
            usable=program.usable,
            leader_roles=program.leader_roles,
            sees_disk_calls=program.sees_disk_calls,
            why_impossible=program.why_impossible,
            limit_s=wait_t * run.election_s + _WAIT_STARTUPS * run.testbed.time_ns() / 1e9,
            rate_hz=min(fastest_hz, max(slowest_hz, _OPS_PER_T / run.election_s)),
        )
        if run.spec.traits.controls_endpoints:
            self._stage.indirect = frozenset(run.spec.nodes).difference(own_endpoints(run.spec))
        self._stage.limit_s = max(self._stage.limit_s, run.spec.traits.delays.slow_restart_s)
        self._limit_s = self._stage.limit_s

    async def play(self) -> None:
        """Play until the last round or the time limit, or until the cluster does not recover."""
        try:
            async with asyncio.timeout(self._run.spec.time_limit_s) as limit:
                await self._rounds()
        except TimeoutError:
            if not limit.expired():
                raise

    async def _rounds(self) -> None:
        options = self._program.options
        await self._warm_up()
        if options.sequence_traffic:
            traffic = ClientLoad(rate_hz=self._run.spec.rate_hz, is_background=True)
            self._controls.set_load(traffic)
        variants = itertools.count(options.sequence_variant)
        for variant in itertools.islice(variants, options.sequence_rounds):
            for name in self._program.sequences:
                if not await self._play(name, variant):
                    return  # the final phase decides whether the cluster is stuck

    async def _warm_up(self) -> None:
        """Store some data, and find out which nodes serve clients and whether one leads."""
        stage = self._stage
        nodes_with_clients = self._run.client_nodes[: self._run.spec.concurrency]
        nodes = [node for node in nodes_with_clients if node in stage.nodes]
        load = ClientLoad(rate_hz=2 * stage.rate_hz)
        count = max(map(_reads_per_node, self._program.sequences.values()))

        def is_warm() -> bool:
            is_served = all(load.served[node] >= count for node in nodes)
            return is_served and load.acknowledged_writes >= _FIRST_WRITES

        await stage.clients.work_until(load, is_warm, stage.limit_s)
        stage.serving = tuple(node for node in nodes if load.served[node])

    async def _play(self, name: str, variant: int) -> bool:
        """Play one sequence, and return whether the cluster has recovered from it."""
        stage, sequence = self._stage, self._program.sequences[name]

        def record(**fields: Any) -> None:
            self._controls.record_step({"sequence": name, **fields})

        if not await self._controls.await_cluster():
            return False
        testbed = self._run.testbed
        if provides(testbed, ReportsReadiness) and not all(map(testbed.is_ready, stage.nodes)):
            return False
        if self._is_slow:
            await self._await_ready_nodes()
        if stage.usable.get("partition"):
            await stage.faults.probe_links()
        stage.reports_leader |= bool(await stage.faults.query_leaders())
        stage.faults.injected.clear()
        play = Play(stage, sequence, variant, self._crash_points[name], record)
        omitted = [fault for fault in sequence.uses if not stage.usable[fault]]
        if sequence.crash_points and not stage.sees_disk_calls:
            omitted.append("crash points")
        record(variant=variant, omitted=omitted)
        problem = ""
        try:
            with _every_step_awaited(play, name):
                await sequence(play)
        except PlayAbandoned as reason:
            problem = str(reason)
        await play.heal()
        faults = {
            need: [
                injection.id
                for injection in stage.faults.injected
                if injection.fault in stage.usable[need]
            ]
            for need in sequence.needs
        }
        record(problem=problem, faults=faults)
        ended_ns = self._run.testbed.time_ns()
        has_recovered = await self._recover(_reads_per_node(sequence))
        self._adapt_limit(bool(problem), (self._run.testbed.time_ns() - ended_ns) / 1e9)
        return has_recovered

    async def _await_ready_nodes(self) -> None:
        """Wait for the nodes themselves, because their clients may be using another node."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._stage.limit_s):
                for node in self._stage.serving:
                    while not await self._is_ready(node):  # noqa: ASYNC110 - polls
                        await asyncio.sleep(_READY_POLL_S)

    async def _is_ready(self, node: str) -> bool:
        try:
            return await self._run.running.accepts_clients(node)
        except Exception:  # noqa: BLE001  # a plugin's probe may raise any error of its driver
            return False

    def _adapt_limit(self, was_abandoned: bool, recovery_s: float) -> None:
        """Wait longer for a system that recovers slowly, and less for one that cannot fail over."""
        stage = self._stage
        is_slow = recovery_s > _SLOW_RECOVERY_T * self._run.election_s
        if is_slow:
            waited_s = recovery_s + (stage.limit_s if was_abandoned else 0)
            self._limit_s = max(self._limit_s, min(_WAIT_MAX_S, 1.5 * waited_s))
        # A node that restarts by itself may keep its leadership, although a partition would end it.
        is_futile = was_abandoned and not (is_slow or self._run.spec.traits.restarts_nodes)
        stage.limit_s = self._limit_s / 2 if is_futile else self._limit_s

    async def _recover(self, count: int) -> bool:
        """Wait until every node serves reads, which come first because writes can hide a loss."""
        stage = self._stage
        reads = ClientLoad(rate_hz=stage.rate_hz, prefers="reads")
        mixed = ClientLoad(rate_hz=stage.rate_hz)

        def is_served() -> bool:
            return all(
                reads.served[node] + mixed.served[node] >= count for node in stage.serving
            )

        def has_crashed() -> bool:
            return any(self._status(node) == "exited" for node in self._run.spec.nodes)

        await stage.clients.work_until(
            reads, lambda: is_served() or has_crashed(), stage.limit_s
        )
        has_recovered = await stage.clients.work_until(
            mixed,
            lambda: (is_served() and mixed.acknowledged_writes > 1) or has_crashed(),
            max(_RECOVERY_MIN_S, 2 * self._limit_s),
        )
        return has_recovered and not has_crashed()

    def _status(self, node: str) -> str:
        return self._run.testbed.node(node).state().status


def _reads_per_node(sequence: FaultSequence) -> int:
    return 1 if sequence.reads_back else _READS_PER_NODE


@contextmanager
def _every_step_awaited(play: Play, sequence: str) -> Iterator[None]:
    """Reject a play that called a step without ``await``, and therefore skipped it."""
    steps: list[Any] = []

    def call(method: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
        steps.append(method(*arguments, **keywords))
        return steps[-1]

    for name, method in inspect.getmembers(play, inspect.iscoroutinefunction):
        setattr(play, name, partial(call, method))
    yield
    skipped = [
        step for step in steps if inspect.getcoroutinestate(step) == inspect.CORO_CREATED
    ]
    for step in skipped:
        step.close()
    if skipped:
        raise HarnessError(
            f"the sequence {sequence} calls play.{skipped[0].__name__} without await"
        )
