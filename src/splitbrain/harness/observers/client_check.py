"""Tests whether the clients depend on the nodes. ``checkers.runs.served_elsewhere`` has the verdict.

After the final reads, each client repeats one of its reads, and then again while all nodes are
briefly paused. The same follows for a write that is safe to repeat. None of this is in the history.
The experiment needs no knowledge of addresses, protocols, or the proxies in between.

A client that needs its node, but sends its operations elsewhere, passes that experiment. A new
client of each node therefore repeats the same operations behind a fence (``contracts.fence``).
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec

from splitbrain.checkers.first_write import is_write
from splitbrain.checkers.result_text import name_list
from splitbrain.checkers.runs.served_elsewhere import CLIENT_CHECK, ClientRecord
from splitbrain.contracts.fence import OwnsAddresses, fenced, outside_dependence
from splitbrain.contracts.services import services_of
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import provides
from splitbrain.contracts.testbed import Node
from splitbrain.contracts.witness_keys import KEYS_END
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import HarnessError, SplitbrainError
from splitbrain.harness.observers.base import ObservedRun, RunObserver
from splitbrain.harness.observers.pausing import all_or_raise, paused
from splitbrain.harness.workers import ClientWorker
from splitbrain.history.op import Op

_READS: Final = ("read", "get", "list", "echo")
_OVERWRITES: Final = ("write", "put")
_PAUSE_S: Final = (0.1, 0.75)
"""The shortest and the longest pause."""
_PATIENCE: Final = 3.0
"""The pause lasts this many times as long as the operations took without it."""
_OPERATION_S: Final = 3.0

_Requests = Mapping[ClientWorker, Op]


def why_no_pause(spec: TestSpec) -> str:
    """Return why a test may not pause all of its nodes, or ""."""
    is_wanted = RunOptions.of(spec).verify_clients
    if is_wanted is None and spec.traits.nodes_outlive_runs:
        return "pausing all of them requires --option verify-clients=true"
    return "the option verify-clients is false" if is_wanted is False else ""


class ClientCheck(RunObserver):
    """It comes after the observations that its pause could affect."""

    awaits_recovery = False

    def __init__(self, run: ObservedRun) -> None:
        super().__init__(run)
        self._setup = run.setup
        self._spec = run.setup.test.spec
        services = services_of(run.setup.test.system, self._spec)
        self._spared = {node for each in services if each.is_spared for node in each.nodes}
        self._unused_keys = itertools.count(KEYS_END - 1, -1)
        self._record: ClientRecord | None = None
        self._needed: set[str] = set()
        self._unneeded: set[str] = set()

    async def after_final(self) -> None:
        if self._run.is_stopped or self._run.skips_recovery:
            return
        served: Mapping[str, int] = {}
        why_not = why_no_pause(self._spec)
        if not why_not:
            try:
                served = await self._served_without_nodes()
            except (SplitbrainError, OSError) as error:
                why_not = str(error)
        if served and self._spared:
            served, why_not = {}, "the services with faults=False may have served them"
        is_wanted = RunOptions.of(self._spec).verify_clients is not False
        if is_wanted and not served:
            try:
                await self._find_outside_servers()
            except (SplitbrainError, OSError) as error:
                why_not = why_not or str(error)
        stay_dead = is_wanted and not self._spec.traits.restarts_nodes
        self._record = ClientRecord(
            served=served,
            why_not=why_not,
            nodes_stay_dead=stay_dead,
            needed=sorted(self._needed),
            unneeded=sorted(self._unneeded),
        )

    def end_marker(self) -> Mapping[str, Any]:
        return {CLIENT_CHECK: msgspec.to_builtins(self._record)} if self._record else {}

    async def _served_without_nodes(self) -> Mapping[str, int]:
        """Count the successes during a pause. Raise HarnessError if nothing could be tried."""
        has_tried = False
        for choose in (self._read_of, self._overwrite_of):
            requests = {worker: op for worker in self._setup.clients if (op := choose(worker))}
            durations = await self._successes(requests, _PAUSE_S[1])
            if not durations:
                continue
            has_tried = True
            requests = {worker: requests[worker] for worker in durations}
            pause_s = min(max(_PAUSE_S[0], _PATIENCE * max(durations.values())), _PAUSE_S[1])
            if served := await self._successes(requests, pause_s, self._running_nodes()):
                return Counter(requests[worker].f for worker in served)
        if not has_tried:
            raise HarnessError("no operation could be repeated quickly at the end of the run")
        return {}

    async def _find_outside_servers(self) -> None:
        """Try a new client of each node. Raise HarnessError if that is inconclusive."""
        testbed = self._setup.testbed
        workers = {each.node: each for each in self._setup.clients if self._operations_of(each)}
        if not workers or not provides(testbed, OwnsAddresses):
            return
        own = await testbed.own_addresses()
        earlier = testbed.process_connections()
        opened: set[str] = set()

        def observe() -> None:
            current = testbed.process_connections()
            opened.update(current[inode] for inode in current.keys() - earlier.keys())

        results = await asyncio.gather(
            *(
                outside_dependence(own, partial(self._works, each, observe))
                for each in workers.values()
            )
        )
        if not any(results):
            raise HarnessError("the connections of a new client could not be observed")
        for worker, result in zip(workers.values(), results, strict=True):
            if result is None:
                continue
            opened -= result.needed | result.unneeded
            self._unneeded |= result.unneeded
            is_new = not result.needed <= self._needed
            if is_new and not await self._lead_to_nodes(result.needed, worker):
                self._needed |= result.needed
        if escaped := sorted(
            itertools.filterfalse(own.includes, opened)
        ):  # as from a C library
            raise HarnessError(f"they also send data to {name_list(escaped)}, outside the test")

    async def _works(self, worker: ClientWorker, observe: Callable[[], None]) -> bool:
        """Whether a new client can repeat a worker's operations. If so, observe it while open."""
        limit_s = self._setup.op_limit_ns / 1e9
        async with worker.twin() as twin:
            with suppress(HarnessError):  # a program may exit if it cannot connect
                for op in self._operations_of(worker):
                    if not await self._succeeds(twin, op, limit_s):
                        return False
                observe()
                return True
        return False

    async def _lead_to_nodes(self, addresses: Collection[str], worker: ClientWorker) -> bool:
        """Whether a client works through these proxies alone, but only while the nodes run."""
        with fenced((), addresses), suppress(HarnessError):
            async with worker.twin() as twin:
                await self._succeeds(twin, self._operations_of(worker)[0], _OPERATION_S)
                for op in self._operations_of(worker):
                    durations = await self._successes({twin: op}, _OPERATION_S / _PATIENCE)
                    if not durations:
                        return False
                    pause_s = max(_PAUSE_S[0], _PATIENCE * durations[twin])
                    if await self._successes({twin: op}, pause_s, self._running_nodes()):
                        return False
                return True
        return False

    def _operations_of(self, worker: ClientWorker) -> list[Op]:
        return [op for op in (self._read_of(worker), self._overwrite_of(worker)) if op]

    async def _succeeds(self, worker: ClientWorker, op: Op, limit_s: float) -> bool:
        if op.f == "acquire" and isinstance(op.key, int):  # its own lock may still be held
            op = msgspec.structs.replace(op, key=next(self._unused_keys))
        return (await worker.execute_unrecorded(op, limit_s)).type == "ok"

    def _read_of(self, worker: ClientWorker) -> Op | None:
        """Return a read, or else the workload's first kind of operation if it must reach a server."""
        examples = worker.latest_successes
        first = examples.get(self._setup.test.workload.functions[0])
        fallback = first if first and (first.f == "txn" or is_write(first)) else None
        return next((examples[f] for f in _READS if f in examples), fallback)

    def _overwrite_of(self, worker: ClientWorker) -> Op | None:
        examples = worker.latest_successes
        return next((examples[f] for f in _OVERWRITES if f in examples), None)

    def _running_nodes(self) -> list[Node]:
        return [
            node
            for name, node in self._setup.testbed.nodes.items()
            if name not in self._spared and node.state().status == "running"
        ]

    async def _successes(
        self, requests: _Requests, limit_s: float, nodes: Sequence[Node] = ()
    ) -> dict[ClientWorker, float]:
        """Return the duration of each operation that succeeds in time, while nodes are paused."""
        durations: dict[ClientWorker, float] = {}
        clock = asyncio.get_running_loop().time

        async def execute(worker: ClientWorker) -> None:
            began_s = clock()
            if await self._succeeds(worker, requests[worker], _OPERATION_S):
                durations[worker] = clock() - began_s

        tasks: list[asyncio.Task[None]] = []
        try:
            async with paused(nodes):
                tasks += (asyncio.create_task(execute(worker)) for worker in requests)
                if tasks:
                    await asyncio.wait(tasks, timeout=limit_s)
                in_time = dict(durations)
            await all_or_raise(tasks)
        finally:
            await end_tasks(tasks)
        return in_time
