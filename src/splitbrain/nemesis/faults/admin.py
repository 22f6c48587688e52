"""Any admin action of the system in a schedule, such as a leader transfer or an election."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from splitbrain.contracts.fault import Injection, Proof
from splitbrain.nemesis.base import FaultInjector

_POLLS = 10


class AdminAction(FaultInjector):
    """Calls ``RunningSystem.admin`` for each target, with the parameters {"action": ..., ...}."""

    name = "admin"
    legend = "admin action"
    one_shot = True
    scheduled_only = True

    async def start(self, injection: Injection) -> Sequence[Proof]:
        names = await self.resolve_targets(injection)
        arguments = {k: v for k, v in injection.parameters.items() if k != "action"}
        action = str(injection.parameters.get("action", "status"))
        proofs = []
        for name in names:
            try:
                answer = await self.world.running.admin(action, {"node": name, **arguments})
            except (ConnectionError, TimeoutError, ValueError) as error:
                proofs.append(self.proof(name, None, f"{action}: {error}"))
                continue
            if action == "transfer-leader":
                proofs.append(await self._transferred(name, str(arguments.get("to", ""))))
            else:
                proofs.append(Proof(target=name, observed=f"{action}: {dict(answer)}"))
        return proofs

    async def _transferred(self, name: str, to: str) -> Proof:
        """Wait one election timeout for the new leader; that the old one stays is no failure."""
        leaders: tuple[str, ...] = ()
        for _ in range(_POLLS):
            leaders = tuple(await self.world.running.primaries())
            if leaders[:1] == (to,):
                effective = True if to != name else None
                return Proof(target=name, effective=effective, observed=f"{to} leads")
            await asyncio.sleep(self.world.election_s / _POLLS)
        words = f"{leaders[0]} leads" if leaders else "nobody leads"
        return Proof(target=name, observed=f"{words}, not {to}")


NEMESES = {"admin": AdminAction}
