"""Keeps old connections from hiding what a fault did to the pods of a test.

A connection stays with the pod that accepted it. Clients could therefore make their final reads on a
deposed leader that still has the lost writes, or never return to a pod that has restarted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Final

from splitbrain.contracts.endpoint_hosts import own_endpoints
from splitbrain.contracts.substrate_capabilities import HasPods
from splitbrain.contracts.system import election_s_of
from splitbrain.harness.interpreter import Interpreter
from splitbrain.harness.setup import Setup
from splitbrain.harness.workers import ClientWorker, Worker

_POLL_S: Final = 0.1
_QUERY_S: Final = 5.0
_SERVICE_DELAY_S: Final = 2.0
"""The time for a Service to include a pod that has become ready."""
_STABLE_S: Final = 3.0
"""Exceeds that time, and the time for a resumed pod to report that it is still a leader."""
_DEMOTION_T: Final = 5.0
"""A demotion may take this many election timeouts, besides ``recovery-seconds``."""
_STATELESS_FUNCTIONS: Final = """
    read write cas append delete add txn transfer inc timestamp generate leave return put get list
"""
"""Other clients may hold something between their operations, such as a lock or a watch."""


class PodFailovers:
    """Waits for the end of failovers, and replaces the clients that may have missed one.

    Attributes:
        rival_leaders: the pods that all claimed to lead when the latest wait reached its limit.
    """

    def __init__(self, setup: Setup, pods: HasPods) -> None:
        self.rival_leaders: Sequence[str] = ()
        self._setup = setup
        self._pods = pods
        self._test = setup.test
        self._has_one_leader = not setup.running.has_leader_per_shard
        functions = set(self._test.workload.functions)
        self._may_replace = bool(functions) and functions <= set(_STATELESS_FUNCTIONS.split())
        self._outdated_threads: set[int] = set()

    async def watch(self) -> None:
        """Mark the clients of each pod that becomes ready, or becomes a leader."""
        nodes, direct = self._test.spec.nodes, own_endpoints(self._test.spec)
        leaders, ready = set(await self._leaders()), set(nodes)
        if len(leaders) > 1:
            self._has_one_leader = False
        while True:
            await asyncio.sleep(_POLL_S)
            earlier_leaders, earlier_ready = leaders, ready
            # Without a successor, a leader that was briefly silent does not count as new.
            leaders = set(await self._leaders()) or leaders
            ready = set(filter(self._pods.is_ready, nodes))
            for node in (leaders - earlier_leaders) | (ready - earlier_ready):
                delay_s = 0.0 if node in direct else _SERVICE_DELAY_S
                asyncio.get_running_loop().call_later(delay_s, self._mark, [node])

    async def settle(self, is_over: Callable[[], bool]) -> None:
        """Wait until no two pods claim to lead, and then mark all clients."""
        clock = asyncio.get_running_loop().time
        election_s = election_s_of(self._test.system, self._test.spec)
        deadline = clock() + self._setup.recovery_s + _DEMOTION_T * election_s
        stable_at = clock() + _STABLE_S
        self.rival_leaders = ()
        while clock() < stable_at and not is_over():
            leaders = await self._leaders()
            if self._has_one_leader and len(leaders) > 1:
                stable_at = clock() + _STABLE_S
                if clock() > deadline:
                    self.rival_leaders = sorted(leaders)
                    break
            await asyncio.sleep(_POLL_S)
        self._mark(self._test.spec.nodes)

    def skipped_steps(self) -> Iterator[str]:
        """Describe what ``settle`` cannot do in this test."""
        if not self._has_one_leader:
            yield "waiting for deposed leaders to step down, because there are several leaders"
        if not self._may_replace:
            yield "reconnecting after faults, so clients may have stayed with a deposed leader"

    def replace_clients(self, interpreter: Interpreter, workers: Mapping[int, Worker]) -> None:
        """Replace the marked clients that are idle. A new session needs a new process number."""
        for thread in tuple(self._outdated_threads):
            if interpreter.op_in_flight(thread) is None:
                self._outdated_threads.remove(thread)
                interpreter.replace_process(thread)
                worker = workers[thread]
                assert isinstance(worker, ClientWorker)
                worker.is_outdated = True

    def _mark(self, nodes: Collection[str]) -> None:
        if not self._may_replace:
            return
        client_nodes = self._test.client_nodes
        for thread in range(self._test.spec.concurrency):
            if client_nodes[thread % len(client_nodes)] in nodes:
                self._outdated_threads.add(thread)

    async def _leaders(self) -> Sequence[str]:
        try:
            async with asyncio.timeout(_QUERY_S):
                return await self._setup.running.primaries()
        except Exception:  # noqa: BLE001  # a plugin may raise any error of its driver
            return ()
