"""Faults made by the system's own admin actions, repeated until their effect is observed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from splitbrain.contracts.fault import Proof
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import Act, Draft, Outcome
from splitbrain.nemesis.bundled import BundledFamily
from splitbrain.nemesis.ledger import HOLDS, Harm
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.cluster_view import Region

_POLLS, _STORM_POLLS = 20, 4
_ROUND_T = 2.0
"""After each attempt the effect is polled this often, within this many election timeouts; less often in
a storm, where other faults hide it anyway."""

Action = Callable[[], Awaitable[Any]]
Observe = Callable[[], Awaitable[str | None]]


class AdminActionFamily(BundledFamily):
    """Acts through ``RunningSystem.admin`` and observes through ``cluster_view``.

    A leader may refuse an action while its peers lag, so actions are repeated.  While another fault
    affects a node or a link, no effect is required.
    """

    def draft(self, name: str, stream: Stream) -> Draft:
        """Only the name: regions and nodes are chosen when the fault starts."""
        return Draft(fault=name, lasting=False, aimed=True)

    async def start(self, act: Act) -> Outcome:
        """Carry out the action and look for its effect."""
        start_event = self._ledger.event_count
        outcome = await self._carry_out(act, self._world.random.stream("lever", act.id))
        return self._mask_ineffective(outcome, start_event)

    async def _carry_out(self, act: Act, stream: Stream) -> Outcome:
        raise NotImplementedError

    def _mask_ineffective(self, outcome: Outcome, since_event: int) -> Outcome:
        """Mask proofs without effect if another fault was in force since that event of the ledger."""
        targets, parameters, proofs = outcome
        reason = self._other_fault(since_event)
        masked_proofs = [
            msgspec.structs.replace(proof, effective=None, masked=reason)
            if reason and not proof.effective and not proof.masked
            else proof
            for proof in proofs
        ]
        return targets, parameters, masked_proofs

    def _proof(self, target: str, effective: bool | None, observed: str) -> Proof:
        """A proof; without effect it is masked if another fault is in force anywhere."""
        reason = None if effective else self._other_fault()
        return Proof(
            target=target,
            effective=None if reason else effective,
            masked=reason,
            observed=observed,
        )

    def _other_fault(self, since_event: int | None = None) -> str | None:
        nodes = self._world.spec.nodes
        links = [(i, j) for i in nodes for j in nodes if i != j]
        reasons = (
            self._ledger.disturbance(ends, harm, since_event=since_event)
            for ends, harm in ((nodes, HOLDS), *((link, Harm.LINKS) for link in links))
        )
        return next(filter(None, reasons), None)

    # -- actions ---------------------------------------------------------------------------------

    def _store_id(self, node: str) -> int:
        """The id of a node's store; stores are numbered from 1."""
        return self._world.client_nodes.index(node) + 1

    async def _admin(self, action: str, node: str, **arguments: Any) -> None:
        await self._world.running.admin(action, {"node": node, **arguments})

    async def _pd_admin(self, action: str, **arguments: Any) -> None:
        """Send the action to the leader of the placement driver; nothing if there is no leader."""
        leader = cluster_view.pd_leader(await cluster_view.members(self._world))
        if leader is not None:
            await self._admin(action, leader, **arguments)

    async def _attempt(self, action: Action) -> None:
        """Carry out the action, and ignore errors: only the observed effect counts."""
        with suppress(ConnectionError, TimeoutError, ValueError):
            await action()

    async def _repeat_until(
        self, action: Action, observe: Observe, *, rounds: int = 2, round_t: float = _ROUND_T
    ) -> str | None:
        """Repeat ``action`` until ``observe`` reports its effect, and return that report, or None.

        ``round_t``: the length of a round, in election timeouts.
        """
        polls = _STORM_POLLS if self._world.spec.options.get("rotation") == "storm" else _POLLS
        polls = max(1, round(polls * round_t / _ROUND_T))
        for _ in range(rounds):
            await self._attempt(action)
            for _ in range(polls):
                observation = await observe()
                if observation is not None:
                    return observation
                await asyncio.sleep(round_t * self._world.election_s / polls)
        return None

    # -- targets ---------------------------------------------------------------------------------

    async def _regions_with_leader(self) -> Mapping[int, Region]:
        """The regions that have a leader; waits until there is one (after a kill, for instance)."""

        async def observe() -> str | None:
            return "led" if await cluster_view.regions(self._world) else None

        await self._repeat_until(lambda: cluster_view.regions(self._world), observe)
        return await cluster_view.regions(self._world)

    def _choose_region(self, act: Act, regions: Mapping[int, Region], stream: Stream) -> Region:
        """``parameters["region"]`` if it has a leader, else a random region.

        If the fault has waited for a moment, the node that reached it leads that region.
        """
        given_region = regions.get(int(act.parameters.get("region", 0)))
        node = act.parameters.get("node")
        regions_of_node = [region for region in regions.values() if region.leader == node]
        return given_region or stream.choice(regions_of_node or [*regions.values()])

    def _choose_other_node(
        self, act: Act, names: tuple[str, ...], excluded: str, stream: Stream
    ) -> str | None:
        """``parameters["to"]`` if possible, else a random node other than ``excluded``, or None."""
        candidates = [name for name in names if name != excluded]
        given_node = act.parameters.get("to")
        random_node = stream.choice(candidates) if candidates else None
        return given_node if given_node in candidates else random_node

    def _no_leader_outcome(self, act: Act) -> Outcome:
        return (), act.parameters, (self._proof("cluster", None, "no region is led"),)
