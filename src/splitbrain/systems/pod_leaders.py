"""Finds the leaders among pods. It polls in the background, so a paused pod delays no caller."""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

from splitbrain.contracts.deployment import (
    Deployment,
    LeaderCheck,
    Leaders,
    PodRoles,
    connecting_to_pod,
)
from splitbrain.env.tasks import end_tasks
from splitbrain.env.threads import call_plugin
from splitbrain.systems.common.pods import ROLE_TIMEOUT_S
from splitbrain.systems.deployment_calls import DeploymentCalls
from splitbrain.systems.sql.deployment import SqlDeployment

_logger = logging.getLogger(__name__)

_POLL_S: Final = 0.25
_RETRY_S: Final = 0.5
_ABANDON_S: Final = 10.0
"""A blocking call keeps its thread while it hangs, so it is not repeated at once."""

_Query = Callable[[], Awaitable[Mapping[str, int]]]
"""Returns a term for each of some nodes: 0 for a follower, and more for a more recent leader."""


class PodLeaders:
    """Polls a deployment that serves no clients, and whose addresses lead to single pods."""

    def __init__(self, observer: Deployment) -> None:
        self._observer = observer
        self._terms: dict[str, int] = {}
        self._promotions: dict[str, int] = {}
        """Orders equal terms. A leader keeps its number while it does not respond."""
        self._numbers = itertools.count()
        self._tasks: list[asyncio.Task[None]] = []
        self._error: Exception | None = None

    async def start(self) -> None:
        """Query every pod once, and continue in the background."""
        queries = self._queries()
        await asyncio.gather(*(self._update(*each) for each in queries))
        if self._error and not self.current():
            _logger.warning(
                "splitbrain: warning: cannot query the pods for their leader: %r", self._error
            )
        terms = list(self._terms.values())
        is_multi_primary = (
            len(set(terms)) < len(terms) and not self._observer.system.server.sharded
        )
        if is_multi_primary and isinstance(self._observer, PodRoles):
            self._terms.clear()  # or a restart would look like a failover
            return
        self._tasks = [asyncio.create_task(self._poll(*each)) for each in queries]

    def current(self) -> Sequence[str]:
        """Return the leaders, the most recent first."""
        if all(term < 0 for term in self._terms.values()):
            return []
        return sorted(
            self._terms,
            key=lambda node: (self._terms[node], self._promotions[node]),
            reverse=True,
        )

    async def close(self) -> None:
        await end_tasks(self._tasks)
        await call_plugin(self._observer.close)

    def _queries(self) -> list[tuple[Sequence[str], _Query]]:
        observer, nodes = self._observer, self._observer.spec.nodes
        if isinstance(observer, PodRoles):
            return [([node], partial(_term, observer, node)) for node in nodes]
        has_list = (
            isinstance(observer, Leaders)
            and type(observer).leaders is not SqlDeployment.leaders
        )
        if isinstance(observer, LeaderCheck) and not has_list:
            return [([node], partial(_role, observer, node)) for node in nodes]
        return [(nodes, partial(_ranks, observer))]

    async def _poll(self, nodes: Sequence[str], query: _Query) -> None:
        while True:
            has_responded = await self._update(nodes, query)
            await asyncio.sleep(_POLL_S if has_responded else _RETRY_S)

    async def _update(self, nodes: Sequence[str], query: _Query) -> bool:
        expiry = asyncio.get_running_loop().call_later(ROLE_TIMEOUT_S, self._forget, nodes)
        try:
            async with asyncio.timeout(_ABANDON_S):
                terms = await query()
        except Exception as error:  # noqa: BLE001  # each driver has its own errors
            self._error = error
            return False
        finally:
            expiry.cancel()
            self._forget(nodes)
        for node in nodes:
            if terms.get(node):
                self._terms[node] = terms[node]
                self._promotions.setdefault(node, next(self._numbers))
            else:
                self._promotions.pop(node, None)
        return True

    def _forget(self, nodes: Sequence[str]) -> None:
        for node in nodes:
            self._terms.pop(node, None)


async def _term(observer: PodRoles, node: str) -> Mapping[str, int]:
    with connecting_to_pod(node):
        return {node: await observer.term_of_pod(node)}


async def _role(observer: LeaderCheck, node: str) -> Mapping[str, int]:
    return {node: 1 if await call_plugin(observer.is_leader, node) else 0}


async def _ranks(observer: Deployment) -> Mapping[str, int]:
    leaders = await DeploymentCalls(observer).leaders()
    return {node: rank for rank, node in enumerate(reversed(leaders), 1)}
