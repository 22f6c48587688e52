"""Runs a system's admin action, such as a leader transfer or an election, from a schedule."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.nemesis.base import FaultInjector

_POLLS = 10


class AdminAction(FaultInjector):
    """Runs one of the system's administrative actions, such as a leader transfer, on each target.

    In a fault schedule, the ``action`` parameter names the action to run, and the other parameters
    are passed to the action as arguments. After a leader transfer, splitbrain checks that the
    requested node became the leader. For other actions, it only records the system's response.
    Actions are not undone afterward.
    """

    name = "admin"
    description = (
        "Runs an administrative action, such as a leader transfer (only in a fault schedule)."
    )
    legend = "admin action"
    wording = FaultWording(
        "admin action",
        ("the admin action {action} was run on {nodes}", "an admin action was run on {nodes}"),
    )
    one_shot = True
    scheduled_only = True

    async def start(self, injection: Injection) -> Sequence[Proof]:
        names = await self.resolve_targets(injection)
        arguments = {k: v for k, v in injection.parameters.items() if k != "action"}
        action = str(injection.parameters.get("action", "status"))
        proofs = []
        for name in names:
            try:
                response = await self.run.running.admin(action, {"node": name, **arguments})
            except (ConnectionError, TimeoutError, ValueError) as error:
                proofs.append(self.proof(name, None, f"{action}: {error}"))
                continue
            if action == "transfer-leader":
                proofs.append(await self._transferred(name, str(arguments.get("to", ""))))
            else:
                proofs.append(Proof(target=name, observed=f"{action}: {dict(response)}"))
        return proofs

    async def _transferred(self, name: str, to: str) -> Proof:
        """Wait one election timeout for the new leader. No change does not disprove the fault."""
        leaders: tuple[str, ...] = ()
        for _ in range(_POLLS):
            leaders = tuple(await self.run.running.primaries())
            if leaders[:1] == (to,):
                effective = True if to != name else None
                return Proof(target=name, effective=effective, observed=f"{to} is the leader")
            await asyncio.sleep(self.run.election_s / _POLLS)
        observed_text = f"the leader is {leaders[0]}" if leaders else "there is no leader"
        return Proof(target=name, observed=f"{observed_text}; expected {to}")


NEMESES = {"admin": AdminAction}
