"""Keeps old connections from hiding what a fault did to the servers behind ``--endpoints``.

A connection stays with the node that accepted it. Clients could therefore make their final reads on a
deposed leader that still has the lost writes, or never return to a node that has restarted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Coroutine, Iterable, Sequence
from typing import Any, Final

from splitbrain.checkers.runs.pod_events import POD_EVENT
from splitbrain.contracts.endpoint_hosts import own_endpoints
from splitbrain.contracts.substrate_capabilities import ReportsReadiness, provides
from splitbrain.contracts.system import election_s_of
from splitbrain.contracts.workload import ClientState
from splitbrain.harness.observers.base import ObservedRun, RunObserver

_POLL_S: Final = 0.1
_QUERY_S: Final = 5.0
_ROUTING_UPDATE_S: Final = 2.0
"""The time for a shared endpoint to include a node that is known to be ready."""
_STABLE_S: Final = 3.0
"""Exceeds that time, and the time for a resumed node to report that it is still a leader."""
_DEMOTION_T: Final = 5.0
"""A demotion may take this many election timeouts, besides ``recovery-seconds``."""


class Failovers(RunObserver):
    """Waits for the end of failovers, and replaces the clients that may have missed one."""

    def __init__(self, run: ObservedRun) -> None:
        super().__init__(run)
        self._setup = run.setup
        self._test = run.setup.test
        self._has_one_leader = not run.setup.running.has_leader_per_shard
        self._may_replace = self._test.workload.client_state == ClientState.STATELESS
        self._rival_leaders: Sequence[str] = ()
        """The nodes that all claimed to lead when the latest wait reached its limit."""

    def during_main(self) -> Iterable[Coroutine[Any, Any, None]]:
        return [self._watch()]

    async def _watch(self) -> None:
        """Replace the clients of each node that becomes ready, or becomes a leader."""
        nodes, direct = self._test.spec.nodes, own_endpoints(self._test.spec)
        leaders, ready = set(await self._leaders()), set(nodes)
        if len(leaders) > 1:
            self._has_one_leader = False
        while True:
            await asyncio.sleep(_POLL_S)
            earlier_leaders, earlier_ready = leaders, ready
            # Without a successor, a leader that was briefly silent does not count as new.
            leaders = set(await self._leaders()) or leaders
            ready = set(filter(self._is_ready, nodes))
            for node in (leaders - earlier_leaders) | (ready - earlier_ready):
                delay_s = 0.0 if node in direct else _ROUTING_UPDATE_S
                asyncio.get_running_loop().call_later(delay_s, self._replace_clients, [node])

    async def settle(self) -> bool:
        """Wait until no two nodes claim to lead, and then replace all clients."""
        if not self._run.has_had_faults:
            return True
        clock = asyncio.get_running_loop().time
        election_s = election_s_of(self._test.system, self._test.spec)
        deadline = clock() + self._setup.recovery_s + _DEMOTION_T * election_s
        stable_at = clock() + _STABLE_S
        self._rival_leaders = ()
        while clock() < stable_at and not self._run.is_stopped:
            leaders = await self._leaders()
            if self._has_one_leader and len(leaders) > 1:
                stable_at = clock() + _STABLE_S
                if clock() > deadline:
                    self._rival_leaders = sorted(leaders)
                    break
            await asyncio.sleep(_POLL_S)
        self._replace_clients(self._test.spec.nodes)
        return not self._rival_leaders

    def after_heal(self) -> None:
        """Record what ``settle`` has not achieved. ``checkers.runs.pod_events`` has the format."""
        if not self._run.has_had_faults:
            return
        if not self._has_one_leader:
            text = "waiting for deposed leaders to step down, because there are several leaders"
            self._record("unselected", text)
        if not self._may_replace:
            text = "reconnecting after faults, so clients may have stayed with a deposed leader"
            self._record("unselected", text)
        if leaders := self._rival_leaders:
            text = f"{' and '.join(leaders)} each claimed to be the leader after the faults"
            self._record("rival-leaders", text)

    def _record(self, kind: str, text: str) -> None:
        self._run.record_event(POD_EVENT, {"kind": kind, "text": text})

    def _is_ready(self, node: str) -> bool:
        testbed = self._setup.testbed
        if provides(testbed, ReportsReadiness):
            return testbed.is_ready(node)
        return testbed.node(node).state().status == "running"

    def _replace_clients(self, nodes: Collection[str]) -> None:
        if not self._may_replace:
            return
        client_nodes = self._test.client_nodes
        for thread in range(self._test.spec.concurrency):
            if client_nodes[thread % len(client_nodes)] in nodes:
                self._run.replace_client(thread)

    async def _leaders(self) -> Sequence[str]:
        try:
            async with asyncio.timeout(_QUERY_S):
                return await self._setup.running.primaries()
        except Exception:  # noqa: BLE001  # a plugin may raise any error of its driver
            return ()
