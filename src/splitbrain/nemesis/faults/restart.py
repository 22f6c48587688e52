"""The rolling restart fault."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.env.random import Stream
from splitbrain.errors import Unsupported
from splitbrain.nemesis.base import FaultInjector

_POLLS = 30
_RECOVERY_T = 3.0
"""How many election timeouts a node gets to recover before the next one is restarted."""


class RollingRestart(FaultInjector):
    """Shuts down each target node cleanly and restarts it, one node at a time.

    The rolling restart skips nodes that another fault has killed or paused. To confirm that the
    fault took effect, splitbrain checks that each node's process exited and then ran again.
    """

    name = "restart"
    description = "Performs a rolling restart, shutting down and restarting one node at a time."
    legend = "rolling restart"
    wording = FaultWording(
        "restart",
        ("{node} was shut down and restarted", "{nodes} were restarted one at a time"),
    )
    one_shot = True
    optional_parameters = ()

    _reports_leaders = False
    """Whether the system has ever reported a leader. If not, each node only gets a fixed time."""

    def draw(self, stream: Stream) -> Injection:
        return Injection(self.name, targets=("all",), aimed=True)

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Restart the targets in turn, waiting for each to recover before the next."""
        names = await self.resolve_targets(injection)
        return [await self._restart(name) for name in names]

    async def _restart(self, name: str) -> Proof:
        masked_proof = self.proof(name, None, "")
        if masked_proof.masked is not None:
            return masked_proof
        node = self.run.testbed.node(name)
        await node.stop()
        process_between = (await node.observe()).process
        await node.restart()
        if node.state().status == "running":
            await self.ledger.heal_resumed(name)
        has_recovered = await self._wait_for_recovery(name)
        process_after = (await node.observe()).process
        observed_text = f"process {process_between}, then {process_after}"
        if not has_recovered:
            observed_text += "; the node did not recover in time"
        effective = process_between == "absent" and process_after == "running"
        return Proof(target=name, effective=effective, observed=observed_text)

    async def _wait_for_recovery(self, name: str) -> bool:
        """Wait until the node has reported a leader for a third of an election timeout."""
        steady_polls = 0
        for _ in range(_POLLS):
            steady_polls = steady_polls + 1 if await self._has_leader(name) else 0
            if steady_polls > _POLLS / _RECOVERY_T / 3:
                return True
            await asyncio.sleep(_RECOVERY_T * self.run.election_s / _POLLS)
        return False

    async def _has_leader(self, name: str) -> bool:
        """Query the node, or else the system if the node has no control socket."""
        try:
            return bool((await self.ask_all("status")).get(name, {}).get("leader"))
        except Unsupported:
            has_leader = bool(await self.run.running.primaries())
            self._reports_leaders |= has_leader
            return has_leader or not self._reports_leaders


NEMESES = {"restart": RollingRestart}
