"""Injects the faults of one attempt, each at a call that the proxy holds."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

import msgspec

from splitbrain.campaigns.sweep.application import Application
from splitbrain.campaigns.sweep.calls import CLIENT, Observed, Point, Step
from splitbrain.campaigns.sweep.programs import Programs
from splitbrain.campaigns.sweep.traffic import Traffic
from splitbrain.contracts.fault import Proof
from splitbrain.env.tasks import end_tasks
from splitbrain.substrates.proxy import HeldCall, LinkState

_LATE_REPLY_S: Final = 0.3
"""How long the callee gets to execute a late request, before the fault counts as over."""

Record = Callable[[str, dict[str, Any]], None]
"""Writes a nemesis operation, given its function and its value."""


class ClientProcess(Protocol):
    """The process of an action that is a command. Each method returns whether it took effect."""

    async def kill(self) -> bool: ...
    async def pause(self) -> bool: ...
    async def resume(self) -> None: ...


class Faults:
    """The faults of one attempt.

    Attributes:
        waiting: the steps whose call has not occurred yet, in order.
        struck: the steps that have been injected.
        healed_s: the monotonic time at which the latest fault ended.
        client: the test's current action, if it is a process.
    """

    def __init__(
        self,
        steps: Sequence[Step],
        application: Application,
        programs: Programs,
        traffic: Traffic,
        *,
        stall_s: float,
        record: Record,
    ) -> None:
        self.waiting, self.struck = list(steps), list[Step]()
        self.healed_s = 0.0
        self.client: ClientProcess | None = None
        self._application, self._programs, self._traffic = application, programs, traffic
        self._stall_s, self._record = stall_s, record
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def is_active(self) -> bool:
        return not all(task.done() for task in self._tasks)

    def strike(self, held: HeldCall, call: Observed, point: Point) -> bool:
        """Take over a held call if a fault waits for this point, and return whether one did."""
        step = next((step for step in self.waiting if step.point == point), None)
        if step is not None:
            self.waiting.remove(step)
            self.struck.append(step)
            call.fault = step.fault
            fault_id = f"f{len(self.struck)}"
            self._tasks.append(asyncio.create_task(self._inject(fault_id, step, held, call)))
        return step is not None

    async def close(self) -> None:
        """End the faults that are still active, and raise the error of any that failed."""
        await end_tasks(self._tasks)
        for task in self._tasks:
            if not task.cancelled():
                task.result()

    async def _inject(self, fault_id: str, step: Step, held: HeldCall, call: Observed) -> None:
        fault, proxies = step.fault, self._application.proxies
        link = f"{call.name.caller}/{call.name.callee}"
        value = {
            "id": fault_id,
            "fault": fault,
            "targets": [call.node if fault in ("kill", "pause") else link],
            "parameters": {"at": str(step.point), "node": call.node},
        }

        def prove(is_effective: bool, observed: str) -> None:
            proof = Proof(target=value["targets"][0], effective=is_effective, observed=observed)  # type: ignore[index]
            self._record(f"start-{fault}", {**value, "proof": msgspec.to_builtins([proof])})

        self._record(f"start-{fault}", value)
        try:
            if fault == "kill":
                await self._kill(held, call.node, prove)
            elif fault == "pause":
                await self._pause(held, call.node, prove)
            elif fault == "partition":
                prove(True, "the proxy held the request, and then reset the connections")
                await self._cut(call)
            elif fault == "late-request":
                prove(True, f"the proxy held the request for {self._stall_s:g} s")
                await asyncio.sleep(self._stall_s)
                proxies.release(held)
                await asyncio.sleep(_LATE_REPLY_S)
            else:
                prove(True, f"the proxy held the {held.side}, and then reset the connection")
        finally:
            proxies.drop(held)  # has no effect after a release
            self._record(f"stop-{fault}", value)
            self._record(f"stop-{fault}", {**value, "proof": []})
            self.healed_s = time.monotonic()

    async def _kill(
        self, held: HeldCall, name: str, prove: Callable[[bool, str], None]
    ) -> None:
        """The connection is reset only afterward, because error handlers must not run."""
        if name == CLIENT:
            prove(
                self.client is not None and await self.client.kill(), "the command was killed"
            )
            return
        await self._programs.kill(name)
        state = (await self._application.node(name).observe()).process
        prove(state == "absent", f"process {state}")
        self._application.proxies.drop(held)
        await self._programs.restart(name)

    async def _pause(
        self, held: HeldCall, name: str, prove: Callable[[bool, str], None]
    ) -> None:
        """The request stays held, as if the caller had stopped just before sending it."""
        process = self.client if name == CLIENT else self._application.node(name)
        if process is None:
            prove(False, "the command had exited")
            return
        try:
            is_stopped = await process.pause()
            if name != CLIENT:
                is_stopped = (await self._application.node(name).observe()).process == "stopped"
            prove(bool(is_stopped), f"process {'stopped' if is_stopped else 'not stopped'}")
            await asyncio.sleep(self._stall_s)
        finally:
            await process.resume()
        self._application.proxies.release(held)
        await asyncio.sleep(_LATE_REPLY_S)

    async def _cut(self, call: Observed) -> None:
        services, proxies = self._traffic.service_of, self._application.proxies
        links = [
            link
            for link, (caller, callee) in self._application.links.items()
            if (services[caller], services[callee]) == call.name[:2]
        ]
        try:
            await proxies.set(dict.fromkeys(links, LinkState(reset=True)))
            await asyncio.sleep(self._stall_s)
        finally:
            await proxies.set(dict.fromkeys(links, LinkState()))
