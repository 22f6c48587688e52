"""Faults between splitbrain's clients and the servers: lost replies, late requests and pauses.

They act through the workers' own proxies (``substrates.proxy.routes``), and need no control of the
servers. While a fault is active, it wraps each operation. Its proof compares what the proxy did with
what the clients observed.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final, Literal

import msgspec

from splitbrain.checkers.bands import IDLENESS
from splitbrain.checkers.first_write import is_write
from splitbrain.checkers.result_text import counted
from splitbrain.checkers.runs.struck_writes import PROXY_BYPASSED, STRUCK_WRITES
from splitbrain.checkers.runs.undecodable import undecodable
from splitbrain.checkers.workloads.lock import PAUSED_S
from splitbrain.contracts.clients import Call, DriverOptions, LeaseOptions
from splitbrain.contracts.fault import Injection, Proof
from splitbrain.contracts.fault_wording import FaultWording
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.random import Stream
from splitbrain.env.tasks import end_tasks
from splitbrain.history.op import Op
from splitbrain.nemesis.base import FaultContext, FaultInjector
from splitbrain.nemesis.ledger import HOLDS, Harm
from splitbrain.substrates.proxy import TrapReport, TrapSpec
from splitbrain.substrates.proxy.routes import ClientRoutes

_POLL_S: Final = 0.05
_ENDINGS: Final = ("mixed", "close", "stall")
_LAST_EXCHANGE_PROBABILITY: Final = 0.5
"""How often a trap waits for the last exchange of an operation, which is usually its commit."""
_SEND_VALUES: Final = frozenset(
    {"write", "put", "cas", "add", "append", "enqueue", "send", "txn"}
)
"""The functions whose request must contain the operation's value."""
_LISTED_WRITES_MAX: Final = 100
_FAILOVER_T: Final = (1.0, 2.5)
"""The duration of a failover, in election timeouts."""
_PAUSE_S_MAX: Final = 100.0
"""The harness cancels a stop that takes much longer than this."""
_TTLS: Final = (1.5, 2.0)
"""The range of a random pause, as a multiple of the lease."""


class ActiveFault:
    """One injection, from its start until its last effect has ended."""

    target = "clients"

    def __init__(self, injection: Injection, start_event: int) -> None:
        self.injection = injection
        self.start_event = start_event
        self.is_stopping = False
        self.tasks: list[asyncio.Task[None]] = []
        """Tasks that end the effects which outlast an operation."""

    def affects(self, op: Op) -> bool:
        """Whether the fault may still begin to affect this operation."""
        targets = self.injection.targets
        return not self.is_stopping and (not targets or op.node in targets)

    async def execute(self, worker: int, op: Op, call: Call) -> Op:
        raise NotImplementedError

    async def finish(self) -> None:
        """Wait until all effects have ended."""
        await asyncio.gather(*self.tasks)

    def observation(self) -> tuple[bool | None, str]:
        """Return whether the fault took effect (None: it had no opportunity), and the evidence."""
        raise NotImplementedError


class _ClientFault(FaultInjector):
    """Wraps the operations of all clients, or of the clients of the target nodes."""

    needs_client_proxy = True
    first_alone = True

    _defaults: ClassVar[Mapping[str, float]]

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if spec.is_simulated:
            return "needs real TCP connections. Use --on local"
        if not system.driver.proxied:
            return (
                f"needs a separate connection for each client, but the clients of {spec.system} "
                "share their connections or choose their own addresses. Use a system that "
                "declares Driver(proxied=True), or --client-program"
            )
        starts = (each for each in spec.schedule if each.f == f"start-{cls.name}")
        for start in starts:
            roles = [target for target in start.targets if target not in spec.nodes]
            if roles and RunOptions.of(spec).endpoints is not None:
                return f"cannot target the role {roles[0]} with --endpoints. Use node names"
            if problem := cls._parameter_problem(spec, start.parameters):
                return problem
        return cls._parameter_problem(spec, {})

    @classmethod
    def _parameter_problem(cls, spec: TestSpec, parameters: Mapping[str, Any]) -> str | None:
        """Return a problem that ``parameter_ranges`` cannot express, or None."""
        return None

    @property
    def _routes(self) -> ClientRoutes:
        routes = self.context.run.client_proxy
        assert isinstance(routes, ClientRoutes)
        return routes

    def _activate(self, injection: Injection) -> ActiveFault:
        raise NotImplementedError

    def aim(self, injection: Injection, node: str) -> None:
        """Keep the targets, because the clients of any node can be connected to ``node``."""

    async def start(self, injection: Injection) -> Sequence[Proof]:
        """Start to wrap operations. The proof is collected at the stop."""
        if not set(injection.targets) <= set(self.context.run.spec.nodes):
            await self.resolve_targets(injection)
        injection.parameters = {**self._defaults, **injection.parameters}
        active, routes = self._activate(injection), self._routes
        record_end = routes.journal(self.name, injection.id)

        async def undo() -> None:
            active.is_stopping = True
            with contextlib.suppress(ValueError):
                routes.interceptors.remove(active.execute)
            await end_tasks(active.tasks)
            record_end()

        self.record(injection, undo=undo, start_data=active)
        routes.interceptors.append(active.execute)
        return ()

    async def stop(self, injection: Injection) -> Sequence[Proof]:
        """Wait until the effects have ended, so that none reaches into the final reads."""
        entry = self.entry(injection)
        if entry is None:
            return ()
        entry.start_data.is_stopping = True
        await entry.start_data.finish()
        await self.undo(injection)
        effective, observed = entry.start_data.observation()
        masked = IDLENESS if effective is None else None
        if not effective and (other_fault := self._other_fault(entry.start_data.start_event)):
            effective, masked = None, other_fault
        return [
            Proof(
                target=entry.start_data.target,
                effective=effective,
                masked=masked,
                observed=observed,
                throughout=True,
            )
        ]

    def _other_fault(self, since_event: int) -> str | None:
        """Return a fault that may have kept the servers from responding."""
        nodes = self.context.run.spec.nodes
        links = [(a, b) for a in nodes for b in nodes if a != b]
        faults = (
            self.ledger.disturbance(ends, HOLDS | Harm.LINKS, since_event=since_event)
            for ends in (nodes, *links)
        )
        return next(filter(None, faults), None)


# --- lost replies and late requests ---------------------------------------------------------------


class _Caught(msgspec.Struct):
    """An operation whose request or reply was held.

    Attributes:
        op: its invocation.
        has_response: whether the client received a response in the end.
        took_ms: how long the operation took, as measured by the worker.
    """

    worker: int
    op: Op
    report: TrapReport
    has_response: bool
    took_ms: float


class _Bypasses:
    """Finds the workers whose proxies see only something like a search for the leader.

    If a worker sends the same bytes for operations with different values, it sends those
    values elsewhere.
    """

    def __init__(self) -> None:
        self._latest: dict[int, tuple[Op, int]] = {}
        self._is_bypassing: dict[int, bool] = {}

    def observe(self, worker: int, op: Op, report: TrapReport) -> None:
        """Examine an operation that got a response."""
        earlier, checksum = self._latest.get(worker, (op, 0))
        self._latest[worker] = op, report.checksum
        is_different = (op.f, op.value) != (earlier.f, earlier.value)
        if is_different and not _SEND_VALUES.isdisjoint((op.f, earlier.f)):
            self._is_bypassing[worker] = report.checksum == checksum

    def includes(self, worker: int) -> bool:
        """A worker without evidence of its own is suspect if any other bypasses its proxies."""
        return self._is_bypassing.get(worker, any(self._is_bypassing.values()))

    @property
    def includes_all(self) -> bool:
        return bool(self._is_bypassing) and all(self._is_bypassing.values())


class _Traps(ActiveFault):
    """Arms a trap for each operation.

    Most traps only count the operation's exchanges. That number determines which exchange the next
    trap for an operation of the same shape catches.
    """

    def __init__(self, fault: MessageFault, injection: Injection, routes: ClientRoutes) -> None:
        super().__init__(injection, fault.ledger.event_count)
        run = fault.context.run
        self._fault = fault
        self._routes = routes
        self._time_ns = run.testbed.time_ns
        self._stream = run.random.stream("client-fault", injection.id)
        self._has_retries = routes.has_retries
        self._catching_max = max(1, run.spec.concurrency // 2)
        """The other workers continue, so that they can observe the effects."""
        self._catching_count = 0
        self._attempt_count = 0
        self._is_silent: bool | None = None
        """Whether no operation has sent any data through the proxy."""
        self._caught: list[_Caught] = []

    async def execute(self, worker: int, op: Op, call: Call) -> Op:
        if not self.affects(op) or not self._routes.is_connected(worker):
            return await call()
        shape = (op.f, len(op.value) if op.f == "txn" and isinstance(op.value, list) else 0)
        spec = self._draw(shape)
        self._catching_count += spec.holds is not None
        try:
            trap_id = await self._routes.arm(worker, spec)
            began_ns, has_response = self._time_ns(), False
            try:
                completion = await call()
                has_response = self._routes.is_response(completion)
            finally:
                took_ms = (self._time_ns() - began_ns) / 1e6
                report = await self._routes.disarm(trap_id)
                if report.caught:
                    caught = _Caught(worker, op, report, has_response, took_ms)
                    self._caught.append(caught)
                    self.tasks.append(asyncio.create_task(self._await_end(trap_id, caught)))
                elif has_response:
                    self._fault.exchanges |= dict.fromkeys((shape, (op.f, 0)), report.exchanges)
                    self._is_silent = self._is_silent is not False and not report.exchanges
                    self._fault.bypasses.observe(worker, op, report)
        finally:
            self._catching_count -= spec.holds is not None
        if report.caught and self._has_retries and completion.type == "fail":
            return _as_unknown(completion)
        return completion

    def _draw(self, shape: tuple[str, int]) -> TrapSpec:
        parameters, stream = self.injection.parameters, self._stream
        exchanges = self._fault.exchanges.get(shape) or self._fault.exchanges.get((shape[0], 0))
        is_due = not self._caught or stream.random() < parameters["share"]
        if not exchanges or not is_due or self._catching_count >= self._catching_max:
            return TrapSpec()
        self._attempt_count += 1
        is_last = stream.random() < _LAST_EXCHANGE_PROBABILITY
        ending = parameters.get("ending")
        return TrapSpec(
            holds=self._fault.holds,
            skip=exchanges - 1 if is_last else stream.randint(0, exchanges - 1),
            stalls=ending == "stall" or (ending == "mixed" and stream.random() < 0.5),
            after_ms=parameters["after_ms"],
        )

    async def _await_end(self, trap_id: int, caught: _Caught) -> None:
        while not caught.report.is_over:
            await asyncio.sleep(_POLL_S)
            caught.report = await self._routes.disarm(trap_id)

    async def finish(self) -> None:
        """Wait until each affected client has given up, and each late request is delivered."""
        while self._catching_count:  # noqa: ASYNC110 - at most one operation timeout
            await asyncio.sleep(_POLL_S)
        await super().finish()
        writes = [caught.op.index for caught in self._confirmed() if is_write(caught.op)]
        self.injection.parameters[STRUCK_WRITES] = writes[:_LISTED_WRITES_MAX]

    def _confirmed(self) -> list[_Caught]:
        """Count an operation only if the client and the server both behaved as the fault implies."""
        after_ms = self.injection.parameters["after_ms"]
        return [
            caught
            for caught in self._caught
            if (caught.report.answered or caught.report.rejected)
            and (not caught.has_response or caught.took_ms >= after_ms)
            and not self._fault.bypasses.includes(caught.worker)
        ]

    def observation(self) -> tuple[bool | None, str]:
        if confirmed := self._confirmed():
            late_count = sum(caught.has_response for caught in confirmed)
            counts = {
                "got no response": len(confirmed) - late_count,
                "completed late": late_count,
            }
            outcomes = " and ".join(
                f"{count} {text}" for text, count in counts.items() if count
            )
            servers = self._fault.describe([caught.report for caught in confirmed])
            return True, f"{servers}; at the clients, {outcomes}"
        if self._fault.bypasses.includes_all or (self._is_silent and not self._caught):
            return False, PROXY_BYPASSED
        if not self._attempt_count:
            return None, "the clients completed too few operations"
        attempts = counted(self._attempt_count, "operation")
        return False, f"none of {attempts} failed or was delayed at the client"


def _as_unknown(completion: Op) -> Op:
    """Return a failure as ``info``, because an earlier attempt may have taken effect."""
    if undecodable(completion):
        return completion
    error = f"retried: a later attempt failed with {completion.error}"
    return msgspec.structs.replace(completion, type="info", error=error, ext=None)


class MessageFault(_ClientFault):
    """Holds the request or the reply of some operations.

    Attributes:
        exchanges: for each shape (a function, and the number of steps if it is ``txn``), the
            number of exchanges in the latest unaffected operation. 0 steps match any length.
    """

    holds: ClassVar[Literal["request", "reply"]]
    parameter_ranges: ClassVar[Mapping[str, tuple[float, float]]] = {
        "share": (0.001, 1.0),
        "after_ms": (50, 30_000),
    }
    recorded_parameters = (STRUCK_WRITES,)
    _defaults: ClassVar[Mapping[str, float]] = {"share": 0.2, "after_ms": 300}

    def __init__(self, context: FaultContext) -> None:
        super().__init__(context)
        self.exchanges: dict[tuple[str, int], int] = {}
        self.bypasses = _Bypasses()

    def draw(self, stream: Stream) -> Injection:
        parameters = {
            "share": round(stream.uniform(0.1, 0.4), 2),
            "after_ms": stream.randint(200, 600),
        }
        return Injection(self.name, (), parameters, aimed=True)

    def _activate(self, injection: Injection) -> ActiveFault:
        return _Traps(self, injection, self._routes)

    def describe(self, reports: Sequence[TrapReport]) -> str:
        """Describe what the servers did with the affected requests."""
        raise NotImplementedError


class LostReply(MessageFault):
    """Lets the request of an operation reach the server, and drops the response.

    The fault affects the fraction ``share`` of the operations, but at most half of the clients at a
    time. With ``ending`` set to ``close``, the connection is reset ``after_ms`` milliseconds after the
    server responded. With ``stall``, it stays silent until the client gives up. The default, ``mixed``,
    chooses one of the two for each operation. The effect is confirmed if the server responded, but
    the operation failed or was delayed at the client.
    """

    name = "lost-reply"
    description = "Lets requests reach the server, and drops their responses."
    legend = "replies to clients lost"
    wording = FaultWording(
        "lost reply",
        (
            "some calls {calls} lost their responses",
            "some responses of {nodes} were dropped",
            "some responses to clients were dropped",
        ),
        plural="lost replies",
    )
    holds = "reply"
    optional_parameters = ("share", "after_ms", "ending")

    @classmethod
    def _parameter_problem(cls, spec: TestSpec, parameters: Mapping[str, Any]) -> str | None:
        if (ending := parameters.get("ending", "mixed")) not in _ENDINGS:
            return f"needs mixed, close or stall for ending, not {ending!r}"
        return None

    def draw(self, stream: Stream) -> Injection:
        """If the drivers retry, every second injection delays the retries enough for a failover."""
        injection, run = super().draw(stream), self.context.run
        if not DriverOptions.of(run.spec).driver_retries or stream.random() < 0.5:
            return injection
        least_ms, most_ms = self.parameter_ranges["after_ms"]
        after_ms = 1000 * run.election_s * stream.uniform(*_FAILOVER_T)
        parameters = {
            "share": round(stream.uniform(0.5, 1.0), 2),
            "after_ms": round(min(most_ms, max(least_ms, after_ms))),
            "ending": "close",
        }
        return Injection(self.name, (), parameters, aimed=True)

    def _activate(self, injection: Injection) -> ActiveFault:
        injection.parameters.setdefault("ending", "mixed")
        return super()._activate(injection)

    def describe(self, reports: Sequence[TrapReport]) -> str:
        return f"the server's response to {counted(len(reports), 'operation')} was dropped"


class LateRequest(MessageFault):
    """Holds the request of an operation until the client has given up, and then delivers it.

    The fault affects the fraction ``share`` of the operations, but at most half of the clients at a
    time. The request is delivered ``after_ms`` milliseconds after its operation has ended. The effect
    is confirmed if the operation failed or was delayed at the client, and the server then responded
    or had closed the connection. The fault ends only after every held request has been delivered.
    """

    name = "late-request"
    description = "Holds requests until the client has given up, and then delivers them."
    legend = "requests of clients delivered late"
    wording = FaultWording(
        "late request",
        (
            "some calls {calls} were delivered late",
            "some requests were delivered after their clients had given up",
        ),
    )
    holds = "request"
    optional_parameters = ("share", "after_ms")

    def describe(self, reports: Sequence[TrapReport]) -> str:
        answered_count = sum(report.answered for report in reports)
        text = (
            f"the request of {counted(len(reports), 'operation')} was held, and the server "
            f"responded to {answered_count} after the operation had ended"
        )
        if answered_count < len(reports):
            text += " (it had closed the connection of the others)"
        return text


# --- pauses ---------------------------------------------------------------------------------------


class _Holder(msgspec.Struct):
    """A paused lock holder, and what other clients observed during the pause.

    Attributes:
        late_attempts: the number of attempts to acquire the lock after its lease had passed.
        expired_after_s: when another client first acquired the lock, relative to the pause.
    """

    key: Any
    since_ns: int
    is_paused: bool = True
    late_attempts: int = 0
    expired_after_s: float | None = None


class _Pauses(ActiveFault):
    """Pauses the next clients that acquire a lock.

    Holding a client's connections stops its renewals, in whichever task, thread or process they
    run. The ``lock`` workload reads ``PAUSED_S`` from the completion, and issues no operation for
    the client during that time.
    """

    def __init__(self, fault: ClientPause, injection: Injection, routes: ClientRoutes) -> None:
        super().__init__(injection, fault.ledger.event_count)
        run = fault.context.run
        self._routes = routes
        self._time_ns = run.testbed.time_ns
        self._lease_s = LeaseOptions.of(run.spec).lease_s
        self._pause_s = round(self._lease_s * injection.parameters["ttls"], 3)
        self._count = min(injection.parameters["count"], run.spec.concurrency - 1)
        self._holders: list[_Holder] = []

    async def execute(self, worker: int, op: Op, call: Call) -> Op:
        completion = await call()
        if op.f != "acquire":
            return completion
        self._observe(completion)
        if completion.type != "ok" or not self.affects(op) or len(self._holders) >= self._count:
            return completion
        holder = _Holder(op.key, self._time_ns())
        self._holders.append(holder)
        self.tasks.append(asyncio.create_task(self._pause(worker, holder)))
        ext = {**(completion.ext or {}), PAUSED_S: self._pause_s}
        return msgspec.structs.replace(completion, ext=ext)

    async def _pause(self, worker: int, holder: _Holder) -> None:
        try:
            await self._routes.hold(worker)
            await asyncio.sleep(self._pause_s - (self._time_ns() - holder.since_ns) / 1e9)
        finally:
            holder.is_paused = False
            await self._routes.release(worker)

    def _observe(self, acquisition: Op) -> None:
        for holder in self._holders:
            if not holder.is_paused or holder.key != acquisition.key:
                continue
            elapsed_s = (self._time_ns() - holder.since_ns) / 1e9
            if acquisition.type == "ok" and holder.expired_after_s is None:
                holder.expired_after_s = elapsed_s
            # A server may take a moment to notice that a lease has expired.
            is_late = elapsed_s > (self._lease_s + self._pause_s) / 2 > self._lease_s
            holder.late_attempts += is_late and self._routes.is_response(acquisition)

    def observation(self) -> tuple[bool | None, str]:
        """The server confirms a pause by granting the holder's lock to another client."""
        if not self._holders:
            return None, "no client acquired a lock"
        pause = f"a pause of {self._pause_s:g} s"
        for holder in self._holders:
            if holder.expired_after_s is not None:
                return True, (
                    f"the server granted lock {holder.key} to another client "
                    f"{holder.expired_after_s:.1f} s into {pause}"
                )
        if not any(holder.late_attempts for holder in self._holders):
            return None, f"no other client requested the lock near the end of {pause}"
        return False, (
            f"the lock did not expire during {pause}. Set the option lease-s to the lock's time "
            "to live, and renew the lock through the address that splitbrain passes to the client"
        )


class ClientPause(_ClientFault):
    """Pauses a client that holds a lock for longer than the lock's lease.

    The next ``count`` clients that acquire a lock neither send nor receive anything for ``ttls`` times
    the option ``lease-s``, as in a long garbage collection. Other clients keep requesting the lock.
    The effect is confirmed if the server grants the lock to one of them. The fault ends only after
    every paused client has resumed.
    """

    name = "client-pause"
    description = "Pauses a client that holds a lock for longer than the lock's lease."
    legend = "lock holders paused"
    wording = FaultWording("client pause", "a client that held a lock was paused")
    parameter_ranges: ClassVar[Mapping[str, tuple[float, float]]] = {
        "count": (1, 1000),
        "ttls": (1.1, 50),
    }
    _defaults: ClassVar[Mapping[str, float]] = {"count": 1, "ttls": _TTLS[0]}
    optional_parameters = ("count", "ttls")
    recorded_parameters = ("steps",)

    @classmethod
    def missing(cls, spec: TestSpec, system: SystemUnderTest) -> str | None:
        if spec.vocabulary != "lock":
            return (
                "needs clients that hold locks with a lease. Use the lock workload, with a "
                "system that has a lock service, such as etcd or Redis"
            )
        if spec.concurrency < 2:
            return "needs a second client that requests the lock. Increase --concurrency"
        return super().missing(spec, system)

    @classmethod
    def _parameter_problem(cls, spec: TestSpec, parameters: Mapping[str, Any]) -> str | None:
        pause_s = LeaseOptions.of(spec).lease_s * parameters.get("ttls", _TTLS[1])
        if pause_s > _PAUSE_S_MAX:
            return (
                f"would pause a client for up to {pause_s:g} s, but the limit is "
                f"{_PAUSE_S_MAX:g} s. Lower the option lease-s"
            )
        return None

    def draw(self, stream: Stream) -> Injection:
        parameters = {"count": 1, "ttls": round(stream.uniform(*_TTLS), 2)}
        return Injection(self.name, (), parameters, aimed=True)

    def _activate(self, injection: Injection) -> ActiveFault:
        return _Pauses(self, injection, self._routes)


NEMESES = {fault.name: fault for fault in (LostReply, LateRequest, ClientPause)}
OPTIONS = {**DriverOptions.declarations(), **LeaseOptions.declarations()}
