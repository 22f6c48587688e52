"""Sets up and tears down the testbed, system, clients and nemeses of a test."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from splitbrain.checkers.runs.failovers import LeaderChange
from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.clients import RELAY, ClientProxy
from splitbrain.contracts.known_leaders import KnownLeaders
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.services import ready_seconds_of, services_of
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.substrate_capabilities import (
    DiagnosesLinks,
    RelaysClients,
    Settles,
    provides,
)
from splitbrain.contracts.system import election_s_of, longest_op_timeout_s
from splitbrain.contracts.test import FaultPackage, Nemesis, Recorder, RunContext, Test
from splitbrain.contracts.testbed import RunInfo, Testbed
from splitbrain.env.tasks import end_tasks, run_all
from splitbrain.errors import (
    CannotError,
    HarnessError,
    HostError,
    NodeFailed,
    SplitbrainError,
    mistake_in,
)
from splitbrain.harness.heal import heal_and_restart
from splitbrain.harness.workers import (
    ClientWorker,
    NemesisWorker,
    OnFinished,
    OnStart,
    Worker,
    one_line,
)
from splitbrain.history.op import NEMESIS, Op

LINK_DIAGNOSIS = "link-diagnosis"
"""The kind of the event with the likely reason why the nodes could not reach each other."""
FAULT_LEADERS = "fault-leaders"
"""The kind of the event with the leaders just before a fault, and its key in a completion's ``ext``."""
ROLE_FALLBACK = "role-fallback"
"""The kind of the event with a fault's ``Fallback``, and its key in a completion's ``ext``."""

_EVENT_KEYS = frozenset({FAULT_LEADERS, ROLE_FALLBACK})
_NEMESIS_TIMEOUT_S = 120.0
_STEP_TIMEOUT_S = 15.0

_logger = logging.getLogger(__name__)


class Interrupted(Exception):
    """The test was stopped before it began."""


class LoopPacer:
    """The clients' clock, on the event loop of the test."""

    def __init__(self, testbed: Testbed) -> None:
        self.monotonic_ns = testbed.time_ns  # bound directly, because clients call it often

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class ComposedNemesis:
    """Combines several nemeses, routing each operation to the one that handles its ``f``.

    Args:
        record: records an event. The leaders and the fallback that a completion reports become
            events, because a replay must reproduce the histories of earlier releases.

    Raises:
        HarnessError: two nemeses handle the same function.
    """

    def __init__(
        self, nemeses: Sequence[Nemesis], record: Callable[..., None] | None = None
    ) -> None:
        self._record = record
        self._nemeses = tuple(nemeses)
        self._by_function: dict[str, Nemesis] = {}
        duplicates = []
        for nemesis in self._nemeses:
            for f in sorted(nemesis.functions):
                if f in self._by_function:
                    duplicates.append(f)
                self._by_function[f] = nemesis
        if duplicates:
            raise HarnessError(
                "more than one nemesis (fault injector) handles these operations: "
                f"{', '.join(sorted(set(duplicates)))}. Rename the operations so that each "
                "belongs to only one nemesis"
            )

    @property
    def functions(self) -> frozenset[str]:
        return frozenset(self._by_function)

    async def setup(self) -> None:
        for nemesis in self._nemeses:
            await nemesis.setup()

    async def invoke(self, op: Op) -> Op:
        """Pass the operation to the nemesis that handles it."""
        nemesis = self._by_function.get(op.f)
        if nemesis is None:
            functions = ", ".join(sorted(self._by_function)) or "none"
            raise HarnessError(
                f"no nemesis (fault injector) handles the operation {op.f!r}. Available "
                f"operations: {functions}"
            )
        completion = await nemesis.invoke(op)
        match completion:
            case Op(ext=dict(ext)) if ext.keys() & _EVENT_KEYS and self._record is not None:
                if FAULT_LEADERS in ext:
                    self._record(FAULT_LEADERS, op=op.index, leaders=ext[FAULT_LEADERS])
                if ROLE_FALLBACK in ext:
                    self._record(ROLE_FALLBACK, op=op.index, **ext[ROLE_FALLBACK])
                return msgspec.structs.replace(completion, ext=None)
        return completion

    async def teardown(self) -> None:
        """Tear down all nemeses in reverse order, even if one fails."""
        failures = []
        for nemesis in reversed(self._nemeses):
            try:
                await nemesis.teardown()
            except Exception as exc:  # noqa: BLE001  # the others must still be torn down
                failures.append(exc)
        if failures:
            raise failures[0]


class Setup:
    """The testbed, system, clients and nemeses of one test.

    Attributes:
        clients: the workers of the clients.
        crashed_nodes: the nodes of which the history records a crash.
        op_limit_ns: the time after which the harness cancels a client operation and records info.
        nemesis_limit_ns: the corresponding limit for nemesis operations.
        recovery_s: how long to wait for every worker to succeed after the last fault is healed.
    """

    testbed: Testbed
    running: RunningSystem
    nemesis: Nemesis
    packages: tuple[FaultPackage, ...]

    def __init__(self, test: Test, run: RunInfo, recorder: Recorder) -> None:
        self.test = test
        self.run = run
        self._recorder = recorder
        spec = test.spec
        self._services = services_of(test.system, spec)
        self._election_s = election_s_of(test.system, spec)
        op_timeout_s = longest_op_timeout_s(test.system, spec)
        self.op_limit_ns = round((3.0 * op_timeout_s + 5.0 + test.workload.wait_s) * 1e9)
        restarts_s = spec.traits.delays.restart_limit_s * len(spec.nodes)
        self.nemesis_limit_ns = round((_NEMESIS_TIMEOUT_S + restarts_s) * 1e9)
        self.recovery_s = RunOptions.of(spec).recovery_seconds
        self._testbed_open = self._system_started = self._nemesis_ready = False
        self._is_system_stopped = False
        self.clients: list[ClientWorker] = []
        self.crashed_nodes: set[str] = set()
        self._client_proxy: ClientProxy | None = None
        self._leader_watcher: asyncio.Task[None] | None = None
        self.leader_changes: list[LeaderChange] = []
        self._known_leaders = KnownLeaders()

    @property
    def has_testbed(self) -> bool:
        return self._testbed_open

    def seconds(self) -> float:
        """Return the time since the test began."""
        return self.testbed.time_ns() / 1e9 if self._testbed_open else 0.0

    async def open(self, stop: asyncio.Event | None) -> None:
        """Open the testbed, start the system and wait until it is ready."""
        test, spec = self.test, self.test.spec
        self.testbed = testbed = await test.substrate.open(self.run)
        self._testbed_open = True
        if provides(testbed, RelaysClients):
            RELAY.set(testbed.route)  # for the run's task, and for all that it starts
        random = self.run.random.child("system")
        self.running = await test.start_system(
            test.system, spec, self.testbed, random, LoopPacer(self.testbed)
        )
        self._system_started = True
        ready_s = ready_seconds_of(test.system, spec)
        try:
            async with asyncio.timeout(ready_s):
                await _until_stop(self.running.ready(), stop)
        except TimeoutError as exc:
            raise await self._not_ready_error(ready_s) from exc
        except HostError as exc:
            if provides(testbed, RelaysClients) and (cause := testbed.relay_problem()):
                raise HostError(f"{cause}. {testbed.relay_advice}") from exc
            raise
        if (program := self.running.program_clients) and program.check:
            await _until_stop(program.check(), stop)
        await self._record_server()
        await self._record_settings()
        polls_leaders = capabilities_of(test.system).polls_leaders
        if polls_leaders or RunOptions.of(test.spec).failover_seconds:
            report = self._recorder.event if polls_leaders else lambda _: None
            self._leader_watcher = asyncio.create_task(
                watch_leaders(
                    self.running,
                    self.testbed.time_ns,
                    report,
                    self.leader_changes,
                    self._remember_leaders,
                )
            )

    def _remember_leaders(self, reported: Sequence[str]) -> None:
        self._known_leaders.update(self.test.spec.nodes, reported, self.testbed)

    async def _record_server(self) -> None:
        """Record the distinct names and versions of the servers."""
        versions = await self._try_step(
            "querying the server versions", self.running.server_versions
        )
        names = dict.fromkeys(" ".join(str(text).split()) for text in versions or () if text)
        text = ", ".join(names) or f"{self.test.spec.system} (version unknown)"
        self._record("server", text=text)

    async def _record_settings(self) -> None:
        """Record the servers' settings, which can help to explain a verdict."""
        values = await self._try_step("querying the server settings", self.running.settings)
        if values is not None:
            self._record("settings", values=values)

    async def _not_ready_error(self, ready_s: float) -> CannotError:
        for crash in self.testbed.crashes():
            return NodeFailed(
                crash.node, f"exited before it was ready: {crash.reason}", crash.log
            )
        awaited_event = self.running.describe_wait()
        cause = await self._diagnose_links()
        if not cause and provides(self.testbed, RelaysClients):
            cause = self.testbed.relay_problem()
        return CannotError(
            f"the system was not ready after {ready_s:g} s"
            f"{awaited_event and f' ({awaited_event})'}{cause and f': {cause}'}. Check the "
            "node logs, or allow more time with --option ready-seconds=N"
        )

    async def _diagnose_links(self) -> str:
        """Return the likely reason why the nodes cannot reach each other, if the testbed has one."""
        if self._services:  # unused links and short connections are normal between services
            return ""
        if not provides(self.testbed, DiagnosesLinks):
            return ""
        return await self._try_step("examining the links", self.testbed.diagnose_links) or ""

    async def make_client_workers(
        self,
        on_finished: OnFinished,
        on_failure: Callable[[BaseException], None],
        on_start: OnStart | None = None,
    ) -> dict[int, Worker]:
        """Open and set up a client for each worker."""
        test, nodes = self.test, self.test.client_nodes
        opener = self.running.openers.get(test.workload.vocabulary)
        if opener is None:
            raise HarnessError(
                f"workload {test.workload.name!r} requires the {test.workload.vocabulary!r} "
                f"client interface, which system {test.system.name!r} does not provide"
            )
        factory = test.workload.client(opener)
        if test.start_client_proxy is not None:
            self._client_proxy = await test.start_client_proxy(self.run)
        workers: dict[int, Worker] = {}
        for thread in range(test.spec.concurrency):
            node = nodes[thread % len(nodes)]
            if self._client_proxy and any(service.is_proxy for service in self._services):
                self._client_proxy.redirect(thread, self.testbed.client_address(node))
            worker = ClientWorker(
                thread, on_finished, on_failure, factory, node, self._client_proxy, on_start
            )
            self.clients.append(worker)
            workers[thread] = worker
            # A plugin's clients may depend on this order. The first client may create a schema.
            if thread == 0 or not self.running.program_clients:
                await self._open_client(worker)
        if self.running.program_clients:
            await run_all(map(self._open_client, self.clients[1:]))
        for worker in self.clients[: len(nodes)]:
            if worker.client is not None:
                await self._run_step(f"client setup on {worker.node}", worker.client.setup())
        if provides(self.testbed, Settles):
            await self.testbed.settle()
        return workers

    async def make_nemesis_worker(
        self, on_finished: OnFinished, on_failure: Callable[[BaseException], None]
    ) -> Worker:
        """Create and set up the fault packages. Their random schedules count from this time."""
        self._make_nemesis()
        self._nemesis_ready = True
        await self._run_step("preparing the faults", self.nemesis.setup())
        return NemesisWorker(NEMESIS, on_finished, on_failure, self.nemesis)

    async def _open_client(self, worker: ClientWorker) -> None:
        try:
            async with asyncio.timeout(_STEP_TIMEOUT_S):
                await worker.open()
        except HarnessError:
            raise
        except Exception as exc:  # noqa: BLE001  # the worker retries at each operation
            self.record_message(
                f"cannot open the client of worker {worker.thread} on {worker.node}: "
                f"{one_line(exc)}"
            )

    def _make_nemesis(self) -> None:
        test, spec = self.test, self.test.spec
        interval_s = spec.nemesis_interval_s
        run_context = RunContext(
            spec=spec,
            testbed=self.testbed,
            running=self.running,
            random=self.run.random.child("nemesis"),
            faults=test.faults,
            limits=test.system.faults(spec).kinds,
            interval_s=5.0 * self._election_s if interval_s is None else interval_s,
            election_s=self._election_s,
            serving=test.serving,
            data_files=tuple(test.system.server.data_files),
            journal=self.run.journal,
            client_proxy=self._client_proxy,
            known_leaders=self._known_leaders,
        )
        self.packages = tuple(test.packages(run_context))
        self.nemesis = ComposedNemesis(
            [package.nemesis for package in self.packages], self._record
        )
        unknown_functions = sorted(
            {fault.f for fault in spec.schedule} - self.nemesis.functions
        )
        if unknown_functions:
            functions = ", ".join(sorted(self.nemesis.functions)) or "none"
            raise HarnessError(
                f"the fault schedule contains {', '.join(unknown_functions)}, which no "
                f"nemesis (fault injector) handles. Available operations: {functions}"
            )

    async def _run_step(self, description: str, step: Awaitable[None]) -> None:
        try:
            async with asyncio.timeout(_STEP_TIMEOUT_S):
                await step
        except SplitbrainError:
            raise
        except TimeoutError as exc:
            raise HarnessError(
                f"{description} did not finish within {_STEP_TIMEOUT_S:g} s"
            ) from exc
        except Exception as exc:
            raise HarnessError(
                f"{description} failed: {mistake_in(exc) or one_line(exc)}"
            ) from exc

    def record_message(self, text: str) -> None:
        """Record a harness message in the event log."""
        self._record("harness", text=text)

    def _record(self, kind: str, **fields: Any) -> None:
        time_ns = self.testbed.time_ns()
        self._recorder.event({"time_ns": time_ns, "node": None, "kind": kind, **fields})

    async def read_log_tail(self, node: str) -> list[str]:
        """Return the last lines of a node's log, or an empty list if it cannot be read."""
        log = await self._try_step(
            f"reading the log of {node}", lambda: self.testbed.node(node).log_tail()
        )
        return list(log or ())

    async def _try_step(self, description: str, step: Callable[[], Awaitable[Any]]) -> Any:
        """Run a best-effort step. If it fails, record the error and return None."""
        try:
            async with asyncio.timeout(_STEP_TIMEOUT_S):
                return await step()
        except Exception as exc:  # noqa: BLE001  # the remaining steps must still run
            self.record_message(f"{description}: {one_line(exc)}")
            return None

    async def _clean_up(
        self,
        description: str,
        step: Callable[[], Awaitable[Any]],
        limit_s: float = _STEP_TIMEOUT_S,
    ) -> None:
        """Run a cleanup step. A failure can leave something behind, so it also prints a warning."""
        try:
            async with asyncio.timeout(limit_s):
                await step()
        except Exception as exc:  # noqa: BLE001  # the remaining steps must still run
            self.record_message(f"{description}: {one_line(exc)}")
            if isinstance(exc, NodeFailed) and exc.node in self.crashed_nodes:
                return  # the verdict reports the crash, and a dead node leaves nothing behind
            reason = _reason(exc, limit_s)
            _logger.warning("splitbrain: warning: %s failed: %s", description, reason)

    async def _heal_faults(self) -> None:
        await self._clean_up("healing the faults", self.nemesis.teardown, _NEMESIS_TIMEOUT_S)

    async def force_heal(self) -> None:
        """Heal everything after a failure, without recording it in the history."""
        if self._nemesis_ready:
            await self._heal_faults()
        await self._clean_up(
            "restarting the nodes and restoring the network",
            lambda: heal_and_restart(self.testbed, self.testbed.time_ns()),
        )

    async def close_clients(self) -> None:
        """Call ``teardown`` on the first open client, and then close all clients."""
        clients = [worker.client for worker in self.clients if worker.client is not None]
        if clients:
            await self._clean_up("the cleanup of the workload's client", clients[0].teardown)
        if self.running.program_clients:
            await run_all(worker.close() for worker in self.clients)
        else:
            for worker in self.clients:
                await worker.close()

    async def probes(self) -> dict[str, int]:
        """Return the system's counters, such as how often each seeded bug's code ran."""
        return dict(
            await self._try_step("reading the system's counters", self.running.probes) or {}
        )

    def system_events(self) -> Sequence[Mapping[str, Any]]:
        """Return the events that report the system's own counters, if it has any."""
        return self.running.events()

    async def close(self, *, failed: bool) -> None:
        """Stop the system and close the testbed, undoing all changes to the environment."""
        if self._testbed_open:
            await self.stop_system(failed=failed)
            try:
                self._recorder.flush()  # the testbed may check the history; see ``Postmortem``
            finally:
                await self.testbed.close()

    async def stop_system(self, *, failed: bool) -> None:
        """Stop the nemesis and the system. Only the first call has an effect."""
        if self._is_system_stopped:
            return
        self._is_system_stopped = True
        if self._nemesis_ready and not failed:
            if cause := await self._diagnose_links():
                self._record(LINK_DIAGNOSIS, text=cause)
            await self._heal_faults()
        if self._client_proxy is not None:
            await self._clean_up("stopping the client proxies", self._client_proxy.close)
        if self._leader_watcher is not None:
            await self._try_step(
                "polling for the leader", partial(_end_task, self._leader_watcher)
            )
        if self._system_started:
            await self._clean_up("stopping the system", self.running.stop, 2 * _STEP_TIMEOUT_S)
            if program := self.running.program_clients:
                await self._clean_up("stopping the client program", program.stop)


def _reason(error: Exception, limit_s: float) -> str:
    """Describe why a step failed. splitbrain's own errors need no class name."""
    if isinstance(error, TimeoutError) and not str(error):
        return f"it did not finish within {limit_s:g} s"
    if isinstance(error, CannotError):
        return " ".join(str(error).split())
    return one_line(error)


async def _end_task(task: asyncio.Task[None]) -> None:
    """Cancel a task, and re-raise its exception if it had already failed."""
    await end_tasks([task])
    with contextlib.suppress(asyncio.CancelledError):
        task.result()


async def _until_stop(step: Awaitable[None], stop: asyncio.Event | None) -> None:
    if stop is None:
        await step
        return
    work = asyncio.ensure_future(step)
    stop_request = asyncio.ensure_future(stop.wait())
    try:
        await asyncio.wait([work, stop_request], return_when=asyncio.FIRST_COMPLETED)
        if not work.done():
            raise Interrupted
        await work
    finally:
        for task in (work, stop_request):
            task.cancel()


async def watch_leaders(
    running: RunningSystem,
    time_ns: Callable[[], int],
    report: Callable[[Mapping[str, Any]], None],
    changes: list[LeaderChange],
    remember: Callable[[Sequence[str]], None] = lambda _: None,
) -> None:
    """Poll for the leader and report each change as a node event, until canceled.

    A new term begins when a different node becomes the newest leader. An old leader that still
    reports being the leader keeps its term. These are not the system's terms, so the events are
    marked as ``polled``. Each new set of leaders is also appended to ``changes``.

    This is for systems whose nodes do not report leader changes themselves, and only the report
    uses the events. Other systems are polled only if the option ``failover-seconds`` is set.
    """
    terms: dict[str, int] = {}
    previous_terms: dict[str, int] = {}
    newest_leader = ""
    while True:
        primaries = await running.primaries()
        remember(primaries)
        if primaries and (not changes or set(primaries) != set(changes[-1][1])):
            changes.append((time_ns(), tuple(primaries)))
        if primaries and primaries[0] != newest_leader:
            newest_leader = primaries[0]
            terms[newest_leader] = max(terms.values(), default=0) + 1
        current_terms = {node: terms[node] for node in primaries if node in terms}
        ended_terms = {
            node: term for node, term in previous_terms.items() if node not in current_terms
        }
        for kind, nodes in (("follower", ended_terms), ("leader", current_terms)):
            for node, term in nodes.items():
                if kind == "follower" or previous_terms.get(node) != term:
                    event = {"time_ns": time_ns(), "node": node, "kind": kind, "term": term}
                    report({**event, "polled": True})
        previous_terms = current_terms
        await asyncio.sleep(running.leader_poll_s)
