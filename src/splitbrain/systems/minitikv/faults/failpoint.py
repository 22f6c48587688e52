"""Nodes exit at a named step of their own work; the stop restarts them.

The steps are those of ``splitbrain list failpoints``.  The proof is the state of the node's process: in
simulation it is gone, and on an operating system it has stopped itself and is then killed.  If no node
reached the step while it was armed, that proves nothing either way.

Parameters: point; after, which arrival at the step ends the node (1: the next one).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from splitbrain.cluster.failpoints import PD_POINTS, STORE_POINTS
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.env.random import Stream
from splitbrain.errors import RequestError, UnknownName
from splitbrain.nemesis.base import FaultInjector
from splitbrain.nemesis.ledger import HOLDS, Harm
from splitbrain.nemesis.targets import resolve_roles
from splitbrain.systems.minitikv.node_roles import has_pd

_STORE_STEPS = (
    "before-append",
    "after-append",
    "after-persist",
    "before-apply",
    "after-apply",
    "before-compact",
    "after-compact",
)
"""Steps that every store reaches; the last two only when it compacts, which the fault requests."""
_RAW_STEPS = ("before-propose", "after-propose", "before-answer")
_TXN_STEPS = ("prewrite-decided", "prewrite-applied", "commit-decided", "commit-applied")
_PD_STEPS = (
    "pd-before-append",
    "pd-after-persist",
    "pd-before-apply",
    "pd-after-apply",
    "pd-before-window",
    "pd-window-saved",
)
_PD_STEPS_WITH_TIMESTAMPS = (*_PD_STEPS, "pd-before-timestamp")
"""The same for transactions, which request timestamps."""
_POLLS = 20
_WAIT_T = 2.0
"""How many election timeouts a start waits for its effect, and how often it polls."""


class FailPoint(FaultInjector):
    """Arms steps by ``RunningSystem.admin`` and observes nodes by ``Node.observe``."""

    name = "failpoint"
    description = "a node exits at a named step (splitbrain list failpoints); restarted later"
    legend = "node exited at a step"
    admin_action = "failpoint-arm"
    harm = Harm.ENDING

    def draw(self, stream: Stream) -> Injection:
        """A step that some node reaches soon, and how many arrivals there end the node."""
        spec = self.world.spec
        leader_steps, pd_steps = (
            (_TXN_STEPS, _PD_STEPS_WITH_TIMESTAMPS)
            if spec.vocabulary == "txn"
            else (_RAW_STEPS, _PD_STEPS)
        )
        groups: list[tuple[str, ...]] = [_STORE_STEPS, leader_steps]
        if has_pd(spec):
            groups.append(pd_steps)
        points = stream.choice(groups)
        roles = ("leader", "one", "minority") if points is _STORE_STEPS else ("leader",)
        target = "pd-leader" if points is pd_steps else stream.choice(roles)
        point = stream.choice(points)
        is_frequent = points is not pd_steps and not point.endswith("compact")
        after = stream.choice((1, 1, 2, 5)) if is_frequent else 1
        parameters = {"point": point, "after": after}
        return Injection(self.name, targets=(target,), parameters=parameters, aimed=True)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Arm the step on the targets, and wait a while for them to reach it."""
        point = str(injection.parameters.get("point", "before-apply"))
        if point not in PD_POINTS and point not in STORE_POINTS:
            raise UnknownName("fail point", point, [*STORE_POINTS, *PD_POINTS])
        after = int(injection.parameters.get("after", 1))
        if after < 0:
            raise RequestError(f"fault failpoint: after={after} is less than 0")
        names = injection.targets = await self._nodes_with_step(injection, point)
        proofs = {n: Proof(target=n, masked=mask) for n in names if (mask := self.down(n))}
        live_nodes = tuple(name for name in names if name not in proofs)
        undo = partial(self._disarm_and_restart, live_nodes, point)
        self.record(injection, nodes=live_nodes, undo=undo, start_data=point)
        for name in live_nodes:
            await self._ask("arm", name, point, after=after)
            if point.endswith("compact"):
                with suppress(ConnectionError, TimeoutError, ValueError):
                    await self.world.running.admin("compact", {"node": name})
        for _ in range(_POLLS):
            ended_nodes = [name for name in live_nodes if await self._has_ended(name)]
            if len(ended_nodes) == len(live_nodes):
                break
            await asyncio.sleep(_WAIT_T * self.world.election_s / _POLLS)
        for name in live_nodes:
            proofs[name] = await self._proof(name, point)
        target_proofs = [proofs[name] for name in names]
        # If no node has reached the step yet, the proof comes with the stop.
        is_proven = any(proof.effective or proof.masked for proof in target_proofs)
        return target_proofs if is_proven else ()

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Restart the nodes that have ended, and disarm the others."""
        entry = self.entry(injection)
        if entry is None:
            return await super().stop(injection)
        proofs = []
        for name in entry.nodes:
            other_fault = self.ledger.disturbance(
                (name,), HOLDS, since_event=entry.start_event, except_id=injection.id
            )
            if other_fault:
                observed = f"{name} was held by {other_fault}"
                proofs.append(Proof(target=name, masked=other_fault, observed=observed))
            else:
                proofs.append(await self._proof(name, entry.start_data))
        await self.undo(injection)
        return proofs

    async def _nodes_with_step(self, injection: Injection, point: str) -> tuple[str, ...]:
        """A role such as ``one`` may choose nodes without a store, which lack a store's steps."""
        world = self.world
        primaries = await world.running.primaries()
        names = resolve_roles(world, injection, primaries)
        if point in PD_POINTS:
            return names
        stores = tuple(n for n in names if n in world.client_nodes or n in injection.targets)
        any_store = msgspec.structs.replace(injection, targets=("store",))
        return stores or resolve_roles(world, any_store, primaries)

    async def _disarm_and_restart(self, names: tuple[str, ...], point: str) -> None:
        for name in names:
            if self.world.testbed.node(name).state().status == "paused":
                self.ledger.heal_later(name, partial(self._disarm_and_restart, (name,), point))
            elif not await self._has_ended(name):
                await self._ask("arm", name, point, after=0)
            elif self.ledger.disturbance((name,), HOLDS) is None:
                await self.world.testbed.node(name).restart()

    async def _has_ended(self, name: str) -> bool:
        """Whether the node has ended; kills it if it has stopped itself."""
        node = self.world.testbed.node(name)
        status = node.state().status
        if status == "running" and (await node.observe()).process == "stopped":
            await node.kill()
            status = node.state().status
        return status == "killed"

    async def _proof(self, name: str, point: str) -> Proof:
        if await self._has_ended(name):
            return Proof(target=name, effective=True, observed=f"ended at {point}")
        answer = await self._ask("list", name, point)
        if "refusal" in answer:
            return Proof(target=name, effective=False, observed=answer["refusal"])
        is_armed = bool(answer) and point in answer["armed"]
        words = f"has not come to {point}" if is_armed else f"runs, and {point} is not armed"
        return Proof(
            target=name, effective=None if is_armed or not answer else False, observed=words
        )

    async def _ask(
        self, verb: str, name: str, point: str, **further_arguments: Any
    ) -> Mapping[str, Any]:
        """The node's reply; empty if there is none, because the node may just have ended.

        A node refuses a step that it lacks: while all members of the placement driver are down, the
        role ``pd-leader`` is any store.
        """
        prefix = "pd-" if point in PD_POINTS else ""
        arguments = {"node": name, "point": point, **further_arguments}
        try:
            return await self.world.running.admin(f"{prefix}failpoint-{verb}", arguments)
        except (ConnectionError, TimeoutError):
            return {}
        except ValueError as refusal:
            return {"refusal": str(refusal)}


NEMESES = {"failpoint": FailPoint}
FAILPOINTS = {**STORE_POINTS, **PD_POINTS}
