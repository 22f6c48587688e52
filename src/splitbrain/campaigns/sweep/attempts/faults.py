"""Injects the faults of one attempt, each at a call that the proxy holds."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Final, Protocol

import msgspec

from splitbrain.campaigns.sweep.applications.application import SweptApplication
from splitbrain.campaigns.sweep.attempts.disk_faults import DiskFaults, Prove
from splitbrain.campaigns.sweep.attempts.programs import POLL_S, Programs
from splitbrain.campaigns.sweep.calls import (
    CLIENT,
    DISK_FAULTS,
    GRACEFUL_STOP,
    PROCESS_FAULTS,
    STORAGE_FAULTS,
    FaultStep,
    Observed,
)
from splitbrain.campaigns.sweep.observing.triggers import Triggers
from splitbrain.contracts.fault import Proof
from splitbrain.env.tasks import end_tasks
from splitbrain.nemesis.triggers.call_actions import describe
from splitbrain.nemesis.triggers.call_points import CallPoint
from splitbrain.substrates.proxy import HeldCall

_LATE_REPLY_S: Final = 0.3
"""How long the callee gets to execute a late request, before the fault counts as over."""
_HEAD_START_S: Final = 0.25
"""How long a caller's other threads get to respond to the test, before it is killed."""
_HEAD_STARTS_MAX: Final = 8
"""A program that keeps computing gets this many such waits."""
_REST_OF_REPLY_S: Final = 0.05
"""How long a callee gets to send the rest of its reply, before it is killed."""

Record = Callable[[str, dict[str, Any]], None]
"""Writes a nemesis operation, given its function and its value."""


class ActionProcess(Protocol):
    """The process of an action that is a command. Each method returns whether it took effect."""

    async def kill(self) -> bool: ...
    async def pause(self) -> bool: ...
    async def resume(self) -> None: ...


class AttemptFaults:
    """The faults of one attempt.

    Attributes:
        waiting: the steps whose call has not occurred yet, in order.
        struck: the steps that have been injected.
        healed_s: the monotonic time at which the latest fault ended.
        client: the test's current action, if it is a process.
    """

    def __init__(
        self,
        steps: Sequence[FaultStep],
        application: SweptApplication,
        programs: Programs,
        triggers: Triggers,
        disks: DiskFaults | None,
        *,
        stall_s: float,
        record: Record,
    ) -> None:
        self.waiting = list(steps)
        self.struck = list[FaultStep]()
        self.healed_s = 0.0
        self.client: ActionProcess | None = None
        self._application = application
        self._programs = programs
        self._triggers = triggers
        self._disks = disks
        self._stall_s = stall_s
        self._record = record
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def is_active(self) -> bool:
        return not all(task.done() for task in self._tasks)

    def step_at(self, points: Collection[CallPoint]) -> FaultStep | None:
        """Return the step that waits for one of these points."""
        return next((step for step in self.waiting if step.point in points), None)

    def strike(self, step: FaultStep, held: HeldCall, call: Observed) -> None:
        """Take over a call that is held, or on which the proxy has begun the step's action."""
        self.waiting.remove(step)
        self.struck.append(step)
        call.fault = step.fault
        fault_id = f"f{len(self.struck)}"
        self._tasks.append(asyncio.create_task(self._inject(fault_id, step, held, call)))

    async def close(self) -> None:
        """End the faults that are still active, and raise the error of any that failed."""
        await end_tasks(self._tasks)
        for task in self._tasks:
            if not task.cancelled():
                task.result()

    async def _inject(
        self, fault_id: str, step: FaultStep, held: HeldCall, call: Observed
    ) -> None:
        fault, proxies = step.fault, self._application.proxies
        link = f"{call.name.caller}/{call.name.callee}"
        is_for_callee = fault == "callee-kill" or (fault == "power" and call.node == CLIENT)
        node = call.target if is_for_callee else call.node
        target = node if fault in PROCESS_FAULTS | STORAGE_FAULTS else link
        value = {
            "id": fault_id,
            "fault": fault,
            "targets": [target],
            "parameters": {"at": str(step.point), "node": node},
        }

        def prove(is_effective: bool, observed: str) -> None:
            proof = Proof(target=target, effective=is_effective, observed=observed)
            self._record(f"start-{fault}", {**value, "proof": msgspec.to_builtins([proof])})

        self._record(f"start-{fault}", value)
        try:
            if fault == "kill":
                if held.side == "request" and call.is_possible_write:
                    await self._let_continue(node, _HEAD_START_S)
                await self._kill(node, prove, then=partial(proxies.drop, held))
            elif fault == "callee-kill":
                await self._let_continue(node, _REST_OF_REPLY_S)
                await self._kill(node, prove, then=partial(proxies.release, held))
            elif fault == GRACEFUL_STOP:
                await self._stop_gracefully(held, call, prove)
            elif fault in DISK_FAULTS:
                await self._strike_disks(held, call, prove)
            elif fault == "pause":
                await self._pause(held, call.node, prove)
            else:
                await self._act(held, step, prove)
        finally:
            proxies.drop(held)  # ends an action that is still in progress
            self._record(f"stop-{fault}", value)
            self._record(f"stop-{fault}", {**value, "proof": []})
            self.healed_s = time.monotonic()

    async def _strike_disks(self, held: HeldCall, call: Observed, prove: Prove) -> None:
        disks, proxies = self._disks, self._application.proxies
        assert disks is not None
        if call.fault != "power":
            await disks.fail(held, call, prove)
        elif held.side == "reply" and not call.is_file:
            await self._let_continue(call.target, _REST_OF_REPLY_S)
            await disks.lose_power(prove, then=partial(proxies.release, held))
        else:
            await self._let_continue(call.node, _HEAD_START_S)
            await disks.lose_power(prove, then=partial(proxies.drop, held))

    async def _let_continue(self, name: str, interval_s: float) -> None:
        """Let a program send all of an acknowledgment that does not wait for the held call."""
        for _ in range(_HEAD_STARTS_MAX):
            await asyncio.sleep(interval_s)
            if name == CLIENT or not await self._application.is_busy([name]):
                return

    async def _kill(self, name: str, prove: Prove, *, then: Callable[[], None]) -> None:
        """``then`` ends the hold. Any earlier, an error handler or a further request could run."""
        if name == CLIENT:
            is_killed = self.client is not None and await self.client.kill()
            prove(is_killed, "the command was killed")
            return
        await self._programs.kill(name)
        state = (await self._application.node(name).observe()).process
        prove(state == "absent", f"process {state}")
        then()
        await self._programs.restart(name)

    async def _stop_gracefully(self, held: HeldCall, call: Observed, prove: Prove) -> None:
        """If the caller exits at once, the held request or reply is lost. Otherwise, it arrives."""
        name, proxies = call.node, self._application.proxies
        node = self._application.node(name)
        await self._programs.expect_exit(name)
        policy = await self._application.send_stop_signal(name)
        signaled_s = time.monotonic()
        deadline_s = signaled_s + policy.grace_s
        await self._let_continue(name, _HEAD_START_S)
        has_exited = (await node.observe()).process == "absent"
        if has_exited:
            call.is_withdrawn = held.side == "request"
            proxies.drop(held)
        else:
            proxies.release(held)
        while not has_exited and time.monotonic() < deadline_s:
            await asyncio.sleep(POLL_S)
            has_exited = (await node.observe()).process == "absent"
        if has_exited:
            seconds = time.monotonic() - signaled_s
            ending = f"exited within {seconds:.1f} s of {policy.signal}"
        else:
            ending = (
                f"was still running {policy.grace_s:g} s after {policy.signal}, and was killed"
            )
        await self._programs.kill(name)
        prove((await node.observe()).process == "absent", f"{name} {ending}")
        await self._programs.restart(name)

    async def _pause(self, held: HeldCall, name: str, prove: Prove) -> None:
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

    async def _act(self, held: HeldCall, step: FaultStep, prove: Prove) -> None:
        action = self._triggers.action(step)
        proxies = self._application.proxies
        began_s = held.time_ns / 1e9
        if held.state != "struck":
            began_s = time.monotonic()
            proxies.act(held, action)
        if action.ending == "error" and action.error not in held.errors:
            prove(False, "the call could not get this error, so the proxy forwarded it")
        else:
            prove(True, describe(action, step.point.side))
        duration_s = action.hold_s
        if action.ending == "forward":
            duration_s += _LATE_REPLY_S
        await asyncio.sleep(began_s + duration_s - time.monotonic())
        await proxies.catch_up()  # the links have been restored when this returns
