"""The fail point fault, which makes a node exit at a named step in its code."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from splitbrain.cluster.failpoints import PD_POINTS, STORE_POINTS
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.env.random import Stream
from splitbrain.errors import RequestError, UnknownName
from splitbrain.nemesis.ledger import HOLDS, Harm
from splitbrain.nemesis.targets import resolve_roles
from splitbrain.systems.minitikv.faults.base import MinitikvFault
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
"""The steps that every store reaches. The last two need a compaction, which the fault requests."""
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
"""The placement driver's steps in transactional workloads, which also request timestamps."""
_POLLS = 20
_WAIT_T = 2.0
"""How many election timeouts a start waits for its effect, and how many times it polls."""


class FailPoint(MinitikvFault):
    """Makes each target node exit when it reaches a fail point, which is a named step in its code.

    The parameter ``point`` names the fail point (see ``splitbrain list failpoints``). The parameter
    ``after`` sets how many times the node must reach the fail point before it exits. With ``after``
    set to 1, the node exits the next time that it gets there.

    To confirm that the fault took effect, splitbrain checks that the node's process has exited.
    Outside a simulation, the process suspends itself at the fail point, and splitbrain then kills
    it. If no node reaches the fail point, the result is inconclusive. When the fault ends, the
    nodes that exited are restarted, and the fail point is disabled on the other nodes.
    """

    name = "failpoint"
    description = (
        "Makes a node exit at a named step in its code (see splitbrain list failpoints), "
        "and restarts it later."
    )
    legend = "node exited at a fail point"
    wording = FaultWording(
        "fail point",
        (
            "{nodes} {was} set to exit at the step {point}",
            "{nodes} {was} set to exit at a fail point",
        ),
    )
    admin_action = "failpoint-arm"
    needs_named_steps = True
    harm = Harm.ENDING
    optional_parameters = ("point", "after")

    def draw(self, stream: Stream) -> Injection:
        """Draw a step that some node will reach soon, and the number of passes before the exit."""
        spec = self.run.spec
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
        """Arm the step on the targets, and wait briefly for them to reach it."""
        point = str(injection.parameters.get("point", "before-apply"))
        if point not in PD_POINTS and point not in STORE_POINTS:
            raise UnknownName("fail point", point, [*STORE_POINTS, *PD_POINTS])
        after = int(injection.parameters.get("after", 1))
        if after < 0:
            raise RequestError(
                f"invalid value {after} for the parameter 'after' of the failpoint fault: "
                "expected 0 or more"
            )
        names = injection.targets = await self._nodes_with_step(injection, point)
        proofs = {n: Proof(target=n, masked=mask) for n in names if (mask := self.down(n))}
        live_nodes = tuple(name for name in names if name not in proofs)
        undo = partial(self._disarm_and_restart, live_nodes, point)
        self.record(injection, nodes=live_nodes, undo=undo, start_data=point)
        for name in live_nodes:
            await self._request("arm", name, point, after=after)
            if point.endswith("compact"):
                with suppress(ConnectionError, TimeoutError, ValueError):
                    await self.run.running.admin("compact", {"node": name})
        for _ in range(_POLLS):
            ended_nodes = [name for name in live_nodes if await self._has_ended(name)]
            if len(ended_nodes) == len(live_nodes):
                break
            await asyncio.sleep(_WAIT_T * self.run.election_s / _POLLS)
        for name in live_nodes:
            proofs[name] = await self._proof(name, point)
        target_proofs = [proofs[name] for name in names]
        # If no node has reached the step yet, the proof is collected at the stop.
        is_proven = any(proof.effective or proof.masked for proof in target_proofs)
        return target_proofs if is_proven else ()

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Restart the nodes that have exited, and disarm the others."""
        entry = self.entry(injection)
        if entry is None:
            return await super().stop(injection)
        proofs = []
        for name in entry.nodes:
            other_fault = self.ledger.disturbance(
                (name,), HOLDS, since_event=entry.start_event, except_id=injection.id
            )
            if other_fault:
                observed = f"{name} was down because of the {other_fault} fault"
                proofs.append(Proof(target=name, masked=other_fault, observed=observed))
            else:
                proofs.append(await self._proof(name, entry.start_data))
        await self.undo(injection)
        return proofs

    async def _nodes_with_step(self, injection: Injection, point: str) -> tuple[str, ...]:
        """Resolve the targets to nodes that have this step. A role may pick a non-store node."""
        run = self.run
        primaries = await run.running.primaries()
        names = resolve_roles(run, injection, primaries)
        if point in PD_POINTS:
            return names
        stores = tuple(n for n in names if n in run.client_nodes or n in injection.targets)
        any_store = msgspec.structs.replace(injection, targets=("store",))
        return stores or resolve_roles(run, any_store, primaries)

    async def _disarm_and_restart(self, names: tuple[str, ...], point: str) -> None:
        for name in names:
            if self.run.testbed.node(name).state().status == "paused":
                self.ledger.heal_later(name, partial(self._disarm_and_restart, (name,), point))
            elif not await self._has_ended(name):
                await self._request("arm", name, point, after=0)
            elif self.ledger.disturbance((name,), HOLDS) is None:
                await self.run.testbed.node(name).restart()

    async def _has_ended(self, name: str) -> bool:
        """Return whether the node has exited, killing it first if it has stopped itself."""
        node = self.run.testbed.node(name)
        status = node.state().status
        if status == "running" and (await node.observe()).process == "stopped":
            await node.kill()
            status = node.state().status
        return status == "killed"

    async def _proof(self, name: str, point: str) -> Proof:
        if await self._has_ended(name):
            return Proof(target=name, effective=True, observed=f"exited at {point}")
        response = await self._request("list", name, point)
        if "refusal" in response:
            return Proof(target=name, effective=False, observed=response["refusal"])
        is_armed = bool(response) and point in response["armed"]
        observed_text = (
            f"has not reached {point}"
            if is_armed
            else f"still running, and {point} is not armed"
        )
        return Proof(
            target=name,
            effective=None if is_armed or not response else False,
            observed=observed_text,
        )

    async def _request(
        self, verb: str, name: str, point: str, **further_arguments: Any
    ) -> Mapping[str, Any]:
        """Send a fail point request. Return {} if there is no response, as after an exit.

        A node rejects a step that it does not have. This can happen because ``pd-leader`` resolves
        to an arbitrary store while all placement driver members are down.
        """
        prefix = "pd-" if point in PD_POINTS else ""
        arguments = {"node": name, "point": point, **further_arguments}
        try:
            return await self.run.running.admin(f"{prefix}failpoint-{verb}", arguments)
        except (ConnectionError, TimeoutError):
            return {}
        except ValueError as rejection:
            return {"refusal": str(rejection)}


NEMESES = {"failpoint": FailPoint}
FAILPOINTS = {**STORE_POINTS, **PD_POINTS}
