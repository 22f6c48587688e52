"""A rolling restart: one node after the other is shut down cleanly and restarted."""

from __future__ import annotations

import asyncio

from splitbrain.contracts.fault import Proof
from splitbrain.env.random import Stream
from splitbrain.nemesis.base import Act, Draft, Outcome, resolve_targets
from splitbrain.nemesis.bundled import BundledFamily, Description
from splitbrain.systems.minitikv.faults import cluster_view

_POLLS = 30
_RECOVERY_T = 3.0
"""How many election timeouts a node has to recover before the next one is restarted."""


class RestartFamily(BundledFamily):
    """start-restart, without parameters; a one-shot fault.

    Nodes that another fault keeps dead or paused are skipped.
    """

    described = (
        Description(
            "restart",
            "one node after the other is shut down and restarted",
            "rolling restart",
            once=True,
        ),
    )

    def draft(self, name: str, stream: Stream) -> Draft:
        return Draft(fault="restart", targets=("all",), lasting=False, aimed=True)

    async def start(self, act: Act) -> Outcome:
        """Restart the targets in turn, each once the last one has recovered."""
        names = resolve_targets(self._world, act, await self._world.running.primaries())
        return names, act.parameters, [await self._restart(name) for name in names]

    async def _restart(self, name: str) -> Proof:
        masked_proof = self._masked(name, None, "")
        if masked_proof.masked is not None:
            return masked_proof
        node = self._world.testbed.node(name)
        await node.stop()
        process_between = (await node.observe()).process
        await node.restart()
        if node.state().status == "running":
            await self._ledger.heal_resumed(name)
        has_recovered = await self._wait_for_recovery(name)
        process_after = (await node.observe()).process
        words = f"process {process_between}, then {process_after}" + (
            "" if has_recovered else ", and not back in time"
        )
        return Proof(
            target=name,
            effective=process_between == "absent" and process_after == "running",
            observed=words,
        )

    async def _wait_for_recovery(self, name: str) -> bool:
        """Wait until the node has had a leader, or led, for a third of an election timeout."""
        steady_polls = 0
        for _ in range(_POLLS):
            status = (await cluster_view.ask_all(self._world, "status")).get(name, {})
            steady_polls = steady_polls + 1 if status.get("leader") else 0
            if steady_polls > _POLLS / _RECOVERY_T / 3:
                return True
            await asyncio.sleep(_RECOVERY_T * self._world.election_s / _POLLS)
        return False
