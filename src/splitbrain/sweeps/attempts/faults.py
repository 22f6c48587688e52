"""Injects the faults of one attempt, at a call that the proxy holds or before an action."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Any, Final, Protocol

import msgspec

from splitbrain.checkers.runs.attempts import STALLED
from splitbrain.contracts.fault import Proof
from splitbrain.env.tasks import end_tasks
from splitbrain.nemesis.triggers.call_actions import describe
from splitbrain.nemesis.triggers.call_points import CallPoint
from splitbrain.substrates.proxy import Action, HeldCall
from splitbrain.substrates.proxy.files import OUTLASTED
from splitbrain.sweeps.applications.application import SweptApplication
from splitbrain.sweeps.attempts.disk_faults import DiskFaults, Prove
from splitbrain.sweeps.attempts.overtaking import Overtaking
from splitbrain.sweeps.attempts.programs import POLL_S, Programs
from splitbrain.sweeps.attempts.redelivery import Redeliveries
from splitbrain.sweeps.attempts.server_faults import ServerFaults
from splitbrain.sweeps.attempts.stalls import Stalls
from splitbrain.sweeps.attempts.waiting import AttemptWaits
from splitbrain.sweeps.calls import (
    CLIENT,
    DATA_LOSS,
    DISK_FAULTS,
    GRACEFUL_STOP,
    OUTAGES,
    OVERTAKE,
    PROCESS_FAULTS,
    REDELIVERY,
    SERVER_FAULTS,
    SERVER_RESTART,
    SQLITE_BUSY,
    STORAGE_FAULTS,
    WEBHOOK_REDELIVERY,
    FaultStep,
    Observed,
)
from splitbrain.sweeps.observing.traffic import AttemptTraffic
from splitbrain.sweeps.observing.triggers import UNTIL_RELEASE_S, Triggers
from splitbrain.sweeps.settings import SweepSettings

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
        limits: what a fault has left untested, as phrases for the verdict.
    """

    def __init__(
        self,
        steps: Sequence[FaultStep],
        application: SweptApplication,
        programs: Programs,
        triggers: Triggers,
        traffic: AttemptTraffic,
        settings: SweepSettings,
        *,
        disks: DiskFaults | None,
        servers: ServerFaults,
        redeliveries: Redeliveries,
        waits: AttemptWaits,
        record: Record,
    ) -> None:
        self.waiting = list(steps)
        self.struck = list[FaultStep]()
        self.healed_s = 0.0
        self.client: ActionProcess | None = None
        self._application = application
        self._programs = programs
        self._triggers = triggers
        self._traffic = traffic
        self._disks = disks
        self._settings = settings
        self.servers = servers
        self.redeliveries = redeliveries
        self.overtaking = Overtaking(application, settings, traffic)
        self.limits = set[str]()
        self._waits = waits
        self._stalls = Stalls(application, settings, traffic, waits)
        self._record = record
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def is_active(self) -> bool:
        """A redelivery lets the test continue until it is due."""
        running = sum(not task.done() for task in self._tasks)
        return running > self.redeliveries.is_dormant

    @property
    def needs_real_time(self) -> bool:
        running = sum(not task.done() for task in self._tasks)
        return running > self.redeliveries.is_dormant + self._stalls.is_skippable

    def step_at(self, points: Collection[CallPoint]) -> FaultStep | None:
        """Return the step that waits for one of these points."""
        return next((step for step in self.waiting if step.point in points), None)

    def strike(self, step: FaultStep, held: HeldCall, call: Observed) -> None:
        """Take over a call that is held, or on which the proxy has begun the step's action."""
        call.fault = step.fault
        injection = self._inject(self._take(step), step, held, call)
        self._tasks.append(asyncio.create_task(injection))

    def step_before(self, action: int) -> FaultStep | None:
        """Return the step that precedes an action, or for 0 the test's preparations."""
        steps = (step for step in self.waiting if step.is_between_actions)
        return next((step for step in steps if step.point.occurrence == action), None)

    async def strike_server(self, step: FaultStep) -> None:
        """Inject a fault between actions, and wait for its end."""
        service = step.point.name.callee
        fault_id = self._take(step)

        async def restart() -> None:
            with self._recording(fault_id, step, service, service) as prove:
                loses_data = step.fault == DATA_LOSS
                await self.servers.restart(service, prove, loses_data=loses_data)

        self._tasks.append(asyncio.create_task(restart()))
        await self._tasks[-1]

    def _take(self, step: FaultStep) -> str:
        """Return the ID of a fault that begins."""
        self._waits.hold()
        self.waiting.remove(step)
        self.struck.append(step)
        return f"f{len(self.struck)}"

    async def close(self) -> None:
        """End the faults that are still active, and raise the error of any that failed."""
        await end_tasks(self._tasks)
        await self.overtaking.close()
        for task in self._tasks:
            if not task.cancelled():
                task.result()

    @contextlib.contextmanager
    def _recording(
        self, fault_id: str, step: FaultStep, target: str, node: str
    ) -> Iterator[Prove]:
        """Write the beginning of a fault, its proof and its end to the history."""
        fault = step.fault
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
            yield prove
        finally:
            self._record(f"stop-{fault}", value)
            self._record(f"stop-{fault}", {**value, "proof": []})
            self.healed_s = time.monotonic()

    async def _inject(
        self, fault_id: str, step: FaultStep, held: HeldCall, call: Observed
    ) -> None:
        fault = step.fault
        is_for_callee = fault == "callee-kill" or (fault == "power" and call.node == CLIENT)
        node = call.target if is_for_callee else call.node
        target = f"{call.name.caller}/{call.name.callee}"
        if fault in SERVER_FAULTS:
            target = node = call.name.callee
        elif fault in PROCESS_FAULTS | STORAGE_FAULTS:
            target = node
        with self._recording(fault_id, step, target, node) as prove:
            try:
                if fault in PROCESS_FAULTS | STORAGE_FAULTS | SERVER_FAULTS:
                    await self._strike_node(held, call, node, prove)
                else:
                    await self._strike_call(step, held, call, prove)
            finally:
                self._application.proxies.drop(held)  # ends an action that is still in progress

    async def _strike_node(
        self, held: HeldCall, call: Observed, node: str, prove: Prove
    ) -> None:
        fault, proxies = call.fault, self._application.proxies
        drop, release = partial(proxies.drop, held), partial(proxies.release, held)
        if fault == "kill":
            if held.side == "request" and call.is_possible_write:
                await self._let_continue(node, _HEAD_START_S)
            await self._kill(node, prove, then=drop)
        elif fault == "callee-kill":
            await self._let_continue(node, _REST_OF_REPLY_S)
            await self._kill(node, prove, then=release)
        elif fault == GRACEFUL_STOP:
            await self._stop_gracefully(held, call, prove)
        elif fault in DISK_FAULTS:
            await self._strike_disks(held, call, prove)
        elif fault == "pause":
            await self._pause(held, call, prove)
        elif fault == SERVER_RESTART:
            call.is_withdrawn = held.side == "request"
            await self.servers.restart(node, prove, loses_data=False, then=drop)
        else:
            await self.servers.lag(node, prove, then=release)

    async def _strike_call(
        self, step: FaultStep, held: HeldCall, call: Observed, prove: Prove
    ) -> None:
        fault, proxies = step.fault, self._application.proxies
        if fault == "late-request" and self._stalls.may_be_long(call):
            proxies.act(held, Action(hold_s=UNTIL_RELEASE_S))
            prove(True, "the proxy held the request")
            await self._stall(call)
            proxies.release(held)
            await asyncio.sleep(_LATE_REPLY_S)
        elif fault == OVERTAKE:
            prove(True, "the proxy held the request")
            await self.overtaking.hold(call, partial(proxies.release, held))
            await asyncio.sleep(_LATE_REPLY_S)
        elif fault in (SQLITE_BUSY, REDELIVERY, WEBHOOK_REDELIVERY, *OUTAGES):
            if held.state != "struck":
                proxies.act(held, self._triggers.action(step))
            await self._follow_up(held, call, prove)
        else:
            await self._act(held, step, prove)

    async def _follow_up(self, held: HeldCall, call: Observed, prove: Prove) -> None:
        """Complete a fault that the proxy has only begun."""
        if call.fault in OUTAGES:
            prove(True, "the proxy reset all connections of the link, and refused new ones")
            self._record(STALLED, {"text": await self._stalls.outlast_retries(call)})
            self._waits.hold()
            self._application.proxies.drop(held)
            await self._application.proxies.catch_up()  # the links have been restored
        elif call.fault == SQLITE_BUSY:
            await self._await_unlock(call, prove)
        elif call.fault == WEBHOOK_REDELIVERY:
            await self.redeliveries.resend(call, prove)
        elif await self.redeliveries.requeue(call, prove):
            self.limits.add(
                f"redelivery out of order ({call.name.caller} got the old message first)"
            )

    async def _await_unlock(self, call: Observed, prove: Prove) -> None:
        """The commit ends when the tracer has released the lock, or the program has exited."""
        began_s = time.monotonic()
        while call in self._traffic.pending.values():  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        seconds = time.monotonic() - began_s
        prove(call.outcome == "error", f"the database was locked for {seconds:.1f} s")
        if call.status == OUTLASTED:
            self.limits.add(
                f"SQLite's busy error in {call.name.caller}, which waited for the lock for more "
                f"than {self._settings.longest_lock_s:g} s (recovery_s)"
            )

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

    async def _stall(self, call: Observed) -> None:
        text = await self._stalls.wait(call)
        self._waits.hold()
        if text:
            self._record(STALLED, {"text": text})

    async def _pause(self, held: HeldCall, call: Observed, prove: Prove) -> None:
        """The request stays held, as if the caller had stopped just before sending it."""
        name = call.node
        process = self.client if name == CLIENT else self._application.node(name)
        if process is None:
            prove(False, "the command had exited")
            return
        try:
            is_stopped = await process.pause()
            if name != CLIENT:
                is_stopped = (await self._application.node(name).observe()).process == "stopped"
            prove(bool(is_stopped), f"process {'stopped' if is_stopped else 'not stopped'}")
            await self._stall(call)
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
