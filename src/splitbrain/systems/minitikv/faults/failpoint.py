"""start-failpoint: nodes exit at a named step of their own work; the stop restarts them.

The steps are those of ``splitbrain list failpoints``.  The proof is the state of the node's process: in
simulation it is gone, and on an operating system it has stopped itself and is then killed.  If no node
reached the step while it was armed, that proves nothing either way.

Parameters: point; after, which arrival at the step ends the node (1: the next one).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from splitbrain.cluster.failpoints import PD_POINTS, STORE_POINTS
from splitbrain.contracts.fault import Proof
from splitbrain.env.random import Stream
from splitbrain.errors import RequestError, UnknownName
from splitbrain.nemesis.base import Act, Draft, Outcome, resolve_targets
from splitbrain.nemesis.bundled import BundledFamily, Description
from splitbrain.nemesis.ledger import HOLDS, Harm
from splitbrain.nemesis.needs import Needs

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


class FailPointFamily(BundledFamily):
    """Arms steps by ``RunningSystem.admin`` and observes nodes by ``Node.observe``."""

    described = (
        Description(
            "failpoint",
            "a node exits at a named step (splitbrain list failpoints); restarted later",
            "node exited at a step",
            harm=Harm.ENDING,
            needs=Needs(action="failpoint-arm"),
        ),
    )

    def draft(self, name: str, stream: Stream) -> Draft:
        """A step that some node reaches soon, and how many arrivals there end the node."""
        spec = self._world.spec
        leader_steps, pd_steps = (
            (_TXN_STEPS, _PD_STEPS_WITH_TIMESTAMPS)
            if spec.vocabulary == "txn"
            else (_RAW_STEPS, _PD_STEPS)
        )
        groups = (
            (_STORE_STEPS, leader_steps, pd_steps)
            if spec.driven
            else (_STORE_STEPS, leader_steps)
        )
        points = stream.choice(groups)
        roles = ("leader", "one", "minority") if points is _STORE_STEPS else ("leader",)
        target = "pd-leader" if points is pd_steps else stream.choice(roles)
        point = stream.choice(points)
        is_frequent = points is not pd_steps and not point.endswith("compact")
        parameters = {
            "point": point,
            "after": stream.choice((1, 1, 2, 5)) if is_frequent else 1,
        }
        return Draft(fault="failpoint", targets=(target,), parameters=parameters, aimed=True)

    async def start(self, act: Act) -> Outcome:
        """Arm the step on the targets, and wait a while for them to reach it."""
        point = str(act.parameters.get("point", "before-apply"))
        if point not in PD_POINTS and point not in STORE_POINTS:
            raise UnknownName("fail point", point, [*STORE_POINTS, *PD_POINTS])
        after = int(act.parameters.get("after", 1))
        if after < 0:
            raise RequestError(f"fault failpoint: after={after} is less than 0")
        names = await self._nodes_with_step(act, point)
        proofs = {n: Proof(target=n, masked=mask) for n in names if (mask := self._down(n))}
        live_nodes = tuple(name for name in names if name not in proofs)
        self._record_start(
            act,
            nodes=live_nodes,
            undo=partial(self._disarm_and_restart, live_nodes, point),
            start_data=point,
        )
        for name in live_nodes:
            await self._arm(name, point, after)
            if point.endswith("compact"):
                with suppress(ConnectionError, TimeoutError, ValueError):
                    await self._world.running.admin("compact", {"node": name})
        for _ in range(_POLLS):
            ended_nodes = [name for name in live_nodes if await self._has_ended(name)]
            if len(ended_nodes) == len(live_nodes):
                break
            await asyncio.sleep(_WAIT_T * self._world.election_s / _POLLS)
        for name in live_nodes:
            proofs[name] = await self._proof(name, point)
        target_proofs = [proofs[name] for name in names]
        # If no node has reached the step yet, the proof comes with the stop.
        is_proven = any(proof.effective or proof.masked for proof in target_proofs)
        return names, act.parameters, target_proofs if is_proven else ()

    async def stop(self, act: Act) -> Outcome:
        """Restart the nodes that have ended, and disarm the others."""
        entry = self._entry(act)
        if entry is None:
            return await super().stop(act)
        proofs = []
        for name in entry.nodes:
            other_fault = self._ledger.disturbance(
                (name,), HOLDS, since_event=entry.start_event, except_id=act.id
            )
            masked_proof = Proof(
                target=name, masked=other_fault, observed=f"{name} was held by {other_fault}"
            )
            proofs.append(
                masked_proof if other_fault else await self._proof(name, entry.start_data)
            )
        await self._ledger.end(act.fault, act.id)
        return act.targets, act.parameters, proofs

    async def _nodes_with_step(self, act: Act, point: str) -> tuple[str, ...]:
        """A role such as ``one`` may choose nodes without a store, which lack a store's steps."""
        world = self._world
        primaries = await world.running.primaries()
        names = resolve_targets(world, act, primaries)
        if point in PD_POINTS:
            return names
        stores = tuple(n for n in names if n in world.client_nodes or n in act.targets)
        any_store = msgspec.structs.replace(act, targets=("store",))
        return stores or resolve_targets(world, any_store, primaries)

    async def _disarm_and_restart(self, names: tuple[str, ...], point: str) -> None:
        for name in names:
            if self._world.testbed.node(name).state().status == "paused":
                self._ledger.heal_later(name, partial(self._disarm_and_restart, (name,), point))
            elif not await self._has_ended(name):
                await self._arm(name, point, 0)
            elif self._ledger.disturbance((name,), HOLDS) is None:
                await self._world.testbed.node(name).restart()

    async def _has_ended(self, name: str) -> bool:
        """Whether the node has ended; kills it if it has stopped itself."""
        node = self._world.testbed.node(name)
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

    async def _arm(self, name: str, point: str, after: int) -> None:
        await self._ask("arm", name, point, after=after)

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
            return await self._world.running.admin(f"{prefix}failpoint-{verb}", arguments)
        except (ConnectionError, TimeoutError):
            return {}
        except ValueError as refusal:
            return {"refusal": str(refusal)}
