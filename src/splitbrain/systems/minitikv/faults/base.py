"""The base classes of minitikv's faults, and the trigger points that these faults cause."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, ClassVar, Final

import msgspec

from splitbrain.contracts.capabilities import client_nodes_of
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.shared_options import OutsideOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.systems.minitikv.faults import cluster_view
from splitbrain.systems.minitikv.faults.cluster_view import Region
from splitbrain.systems.minitikv.node_roles import RoleOptions, replicas_of

HAND_OVER: Final = ("raft-transfer-asked", "raft-transfer-sent", "raft-transfer-received")
NEW_MEMBERS: Final = (
    *("raft-conf-proposed", "raft-joint-entered", "raft-joint-left", "raft-promoted"),
    *("raft-snapshot-sent", "raft-snapshot-restored"),
    *("store-peer-created", "store-peer-removed"),
)
MERGE: Final = ("store-merge-prepared", "store-merge-waits", "store-merge-committed")
SPLIT: Final = ("store-split",)

_POLLS, _STORM_POLLS = 20, 4
_ROUND_T = 2.0
"""How many times, and over how many election timeouts, to poll for the effect of an attempt.

A storm polls less often, because other faults mask the effect anyway.
"""

Action = Callable[[], Awaitable[Any]]
Observe = Callable[[], Awaitable[str | None]]


def fills_all_stores(spec: TestSpec, system: SystemUnderTest) -> bool:
    """Whether every region has a peer on every non-spare store, as with 3 or 5 stores."""
    running = len(client_nodes_of(system, spec)) - RoleOptions.of(spec).spares
    return replicas_of(spec, running) >= running


class MinitikvFault(FaultInjector):
    """Checks the requirements that minitikv's faults have in common."""

    needs_named_steps: ClassVar[bool] = False
    needs_transactions: ClassVar[bool] = False
    needs_pd: ClassVar[bool] = False
    min_stores: ClassVar[int] = 1

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if reason := super().missing(spec, system):
            return reason
        if cls.needs_named_steps and OutsideOptions.of(spec).outside:
            return "acts at named steps in minitikv's code, which the option outside hides"
        if cls.needs_transactions and spec.vocabulary != "txn":
            return (
                f"needs a transactional workload, and {spec.workload!r} is not one. Use a "
                "workload such as append"
            )
        if cls.needs_pd and (reason := cluster_view.missing_pd(spec)):
            return reason
        if (stores := len(client_nodes_of(system, spec))) < cls.min_stores:
            return (
                f"needs at least {cls.min_stores} nodes, but this test has {stores}. "
                "Increase --nodes"
            )
        return None


class AdminActionFault(MinitikvFault):
    """A fault that calls ``RunningSystem.admin`` and observes the result in ``cluster_view``.

    A leader may reject an action while its peers are lagging, so actions are retried. No effect is
    required while another fault affects a node or a link.
    """

    one_shot = True
    optional_parameters: ClassVar[tuple[str, ...] | None] = ()

    def draw(self, stream: Stream) -> Injection:
        """Return an injection without targets. Regions and nodes are chosen at the start."""
        return Injection(self.name, aimed=True)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Perform the action. Any fault that was active during it masks a missing effect."""
        start_event = self.ledger.event_count
        proofs = await self._execute(injection, self.run.random.stream("lever", injection.id))
        reason = self._other_fault(start_event)
        return [
            msgspec.structs.replace(proof, effective=None, masked=reason)
            if reason and not proof.effective and not proof.masked
            else proof
            for proof in proofs
        ]

    async def _execute(self, injection: Injection, stream: Stream) -> Sequence[Proof]:
        raise NotImplementedError

    def _proof(self, target: str, effective: bool | None, observed: str) -> Proof:
        """Return a proof. A missing effect is masked if another fault is active on any node."""
        reason = None if effective else self._other_fault()
        return Proof(
            target=target,
            effective=None if reason else effective,
            masked=reason,
            observed=observed,
        )

    def _conclude(
        self, injection: Injection, node: str, observation: str | None, failure: str
    ) -> Proof:
        """Set the node as the target, and return a proof with the observation or ``failure``."""
        injection.targets = (node,)
        return self._proof(node, bool(observation), observation or failure)

    def _other_fault(self, since_event: int | None = None) -> str | None:
        return self.ledger.any_disturbance(self.run.spec.nodes, since_event=since_event)

    # -- actions ---------------------------------------------------------------------------------

    def _store_id(self, node: str) -> int:
        """Return the id of a node's store. Stores are numbered from 1."""
        return self.run.client_nodes.index(node) + 1

    async def _admin(self, action: str, node: str, **arguments: Any) -> None:
        await self.run.running.admin(action, {"node": node, **arguments})

    async def _pd_admin(self, action: str, **arguments: Any) -> None:
        """Send the action to the placement driver's leader, if there is one."""
        leader = cluster_view.pd_leader(await cluster_view.members(self.run))
        if leader is not None:
            await self._admin(action, leader, **arguments)

    async def _attempt(self, action: Action) -> None:
        """Perform the action and ignore errors, since only the observed effect counts."""
        with suppress(ConnectionError, TimeoutError, ValueError):
            await action()

    async def _repeat_until(
        self, action: Action, observe: Observe, *, rounds: int = 2, round_t: float = _ROUND_T
    ) -> str | None:
        """Retry ``action`` until ``observe`` reports an effect, and return the report or None.

        ``round_t`` is the length of each round, in election timeouts.
        """
        is_storm = RotationOptions.of(self.run.spec).rotation == "storm"
        polls = max(1, round((_STORM_POLLS if is_storm else _POLLS) * round_t / _ROUND_T))
        for _ in range(rounds):
            await self._attempt(action)
            for _ in range(polls):
                observation = await observe()
                if observation is not None:
                    return observation
                await asyncio.sleep(round_t * self.run.election_s / polls)
        return None

    # -- targets ---------------------------------------------------------------------------------

    async def _regions_with_leader(self) -> Mapping[int, Region]:
        """Return the regions that have a leader, waiting briefly if there are none."""

        async def observe() -> str | None:
            return "led" if await cluster_view.regions(self.run) else None

        await self._repeat_until(lambda: cluster_view.regions(self.run), observe)
        return await cluster_view.regions(self.run)

    def _choose_other_node(
        self, injection: Injection, names: tuple[str, ...], excluded: str, stream: Stream
    ) -> str | None:
        """Return ``parameters["to"]`` if valid, or else a random other node, or None."""
        candidates = [name for name in names if name != excluded]
        given_node = injection.parameters.get("to")
        random_node = stream.choice(candidates) if candidates else None
        return given_node if given_node in candidates else random_node


class RegionFault(AdminActionFault):
    """A fault that acts on regions that have a leader."""

    async def _execute(self, injection: Injection, stream: Stream) -> Sequence[Proof]:
        if regions := await self._regions_with_leader():
            return [await self._change(injection, regions, stream)]
        injection.targets = ()
        return [self._proof("cluster", None, "no region has a leader")]

    async def _change(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Proof:
        raise NotImplementedError

    def _choose_region(
        self, injection: Injection, regions: Mapping[int, Region], stream: Stream
    ) -> Region:
        """Return ``parameters["region"]`` if it has a leader, or else a random region.

        If the fault waited for a trigger point, prefer a region led by the node that reached it.
        """
        given_region = regions.get(int(injection.parameters.get("region", 0)))
        node = injection.parameters.get("node")
        regions_of_node = [region for region in regions.values() if region.leader == node]
        return given_region or stream.choice(regions_of_node or [*regions.values()])
