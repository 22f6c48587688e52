"""Lets several tests without faults use one cluster in turn, which saves the time to start it.

Each test is an ordinary run, with its own directory, history and verdict. Its spec does not mention
the cluster, so its command repeats it on a new one. Only its substrate and its ``start_system`` are
replaced, by objects that lend it the running cluster.

The first test starts the cluster, and its directory holds the cluster's files. The cluster's event
loop runs in a thread, because tasks such as a failover controller must continue while a history is
checked.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import logging
import secrets
import shutil
import threading
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Self, TypeVar, cast

from msgspec.structs import replace

from splitbrain.checkers.verdict import VALID
from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.postmortem import Postmortem
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import provides
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.test import Test
from splitbrain.contracts.testbed import (
    EventSink,
    Inhabited,
    NodeCrash,
    RunInfo,
    Substrate,
    Testbed,
)
from splitbrain.env.masked_files import mask_files
from splitbrain.env.tasks import run_loop
from splitbrain.harness.observers.crashes import crash_event
from splitbrain.harness.workers import one_line
from splitbrain.history.jsonl import encode_op
from splitbrain.history.op import masked_op
from splitbrain.results.runs import read_run, stored_verdict_of
from splitbrain.runner.run import open_journal
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.reuse import ClusterReuse

T = TypeVar("T")

_STOP_TIMEOUT_S = 30.0
_LABEL_TOKEN_BYTES = 4

_logger = logging.getLogger(__name__)


class SharedCluster:
    """The cluster of a series of tests. It is stopped when the ``with`` block ends."""

    def __init__(self) -> None:
        self._cleanup = contextlib.ExitStack()
        self._testbed: Testbed | None = None
        self._running: RunningSystem | None = None
        self._reuse: ClusterReuse | None = None
        self._logs = Path()
        self._last_run: Path | None = None
        self._postmortem = Postmortem(may_fail=lambda: self._failed_run() is not None)
        self._events: EventSink | None = None
        """Records an event of the current test. Between tests, events are dropped."""
        self._began_ns = 0
        """The testbed's time at the start of the current test."""

    def __enter__(self) -> Self:
        self._thread = _LoopThread()
        return self

    def __exit__(self, *_exception: object) -> None:
        try:
            self._thread.run(self._stop)
        finally:
            self._thread.close()
            self._cleanup.close()
            self._postmortem.finish(self._failed_run())

    def _failed_run(self) -> Path | None:
        """Return the last run if it was not valid. The cluster's data belongs to no earlier one."""
        if self._last_run is None or stored_verdict_of(self._last_run) in (None, VALID):
            return None
        return self._last_run

    def start_with(self, test: Test) -> Test:
        """Return the first test, changed so that it leaves its cluster running."""
        # Without support for the substrate, ``run`` reports what is missing.
        if isinstance(test.system, SelfManaged) or not test.substrate.supports:
            return test
        return self._lent(test, partial(self._start_system, test))

    def admit(self, spec: TestSpec) -> bool:
        """Prepare the cluster for a further test. Return False if that test needs its own cluster."""
        return self._reuse is not None and self._thread.run(partial(self._reuse.admit, spec))

    @property
    def prefixes_keys(self) -> bool:
        """Whether the further tests use a plugin's client, whose keys get a prefix."""
        return self._reuse is not None and not self._reuse.has_bundled_clients

    def continue_with(self, test: Test) -> Test:
        """Return the test that was just admitted, changed so that it uses the running cluster."""
        return self._lent(test, self._lend_system)

    def record_late_crashes(self, directory: Path) -> bool:
        """Add the crashes that no test has recorded to a finished run. Return whether there are any."""
        crashes = self._thread.run(self._crashes)
        if not crashes:
            return False
        *ops, end = read_run(directory).history
        for op in (
            *map(masked_op, map(crash_event, crashes)),
            end,
        ):  # the end marker stays last
            ops.append(replace(op, index=len(ops), time_ns=end.time_ns))
        (directory / "history.jsonl").write_bytes(b"".join(encode_op(op) + b"\n" for op in ops))
        logs = directory / "logs"
        if logs.resolve() != self._logs.resolve():
            shutil.copytree(self._logs, logs, dirs_exist_ok=True)
        mask_files(directory, is_config_in_use=True)
        return True

    async def _crashes(self) -> Sequence[NodeCrash]:
        return () if self._testbed is None else self._testbed.crashes()

    def _lent(self, test: Test, start_system: Callable[..., Awaitable[RunningSystem]]) -> Test:
        substrate = _Proxy(
            test.substrate, run=self._thread.run, open=partial(self._open, test.substrate)
        )
        return replace(test, substrate=cast("Substrate", substrate), start_system=start_system)

    async def _open(self, substrate: Substrate, run: RunInfo) -> Testbed:
        assert run.directory is not None
        logs = Path(run.directory) / "logs"
        self._events, self._last_run = run.events, logs.parent
        if self._testbed is None:
            self._logs = logs
            self._cleanup.callback(mask_files, logs.parent)
            self._testbed = await substrate.open(self._cluster_info(run, logs.parent))
        else:
            self._began_ns = self._testbed.time_ns()
            run.events({"kind": "test-start", "time_ns": 0, "wall_ns": time.time_ns()})
        testbed, began_ns = self._testbed, self._began_ns
        lent = _Proxy(
            testbed,
            time_ns=lambda: testbed.time_ns() - began_ns,
            close=partial(self._end_test, logs),
        )
        return cast("Testbed", lent)

    def _cluster_info(self, run: RunInfo, directory: Path) -> RunInfo:
        """Give the cluster its own label and journal, because those of a run end with it."""
        token = secrets.token_hex(_LABEL_TOKEN_BYTES)
        label = run.label[: -len(token)] + token
        (directory / "cluster").mkdir()
        journal = self._cleanup.enter_context(open_journal(directory / "cluster", label))
        return replace(
            run, label=label, journal=journal, events=self._record, postmortem=self._postmortem
        )

    def _record(self, event: Mapping[str, Any]) -> None:
        if self._events is not None:
            self._events({**event, "time_ns": max(0, event["time_ns"] - self._began_ns)})

    async def _end_test(self, logs: Path) -> None:
        self._events = None
        if logs != self._logs:
            await asyncio.to_thread(shutil.copytree, self._logs, logs, dirs_exist_ok=True)

    async def _start_system(
        self, test: Test, system: SystemUnderTest, spec: TestSpec, _lent: Testbed, *rest: Any
    ) -> RunningSystem:
        testbed = self._testbed
        assert testbed is not None
        running = self._running = await test.start_system(system, spec, testbed, *rest)
        if type(running) is DeployedCluster and not provides(testbed, Inhabited):
            self._reuse = ClusterReuse(running)
        return cast("RunningSystem", _Proxy(running, stop=_do_nothing))

    async def _lend_system(self, *_arguments: Any) -> RunningSystem:
        assert self._reuse is not None
        lent = _Proxy(
            self._running, openers=self._reuse.openers, ready=_do_nothing, stop=_do_nothing
        )
        return cast("RunningSystem", lent)

    async def _stop(self) -> None:
        """Stop the cluster. The verdicts are complete, so a failure is only a warning."""
        if self._reuse is not None:
            self._reuse.end()
        if self._running is not None:
            await _attempt(asyncio.wait_for(self._running.stop(), _STOP_TIMEOUT_S))
        if self._testbed is not None:
            await _attempt(self._testbed.close())


async def _attempt(step: Awaitable[None]) -> None:
    try:
        await step
    except Exception as error:  # noqa: BLE001  # the journal undoes what remains
        _logger.warning("splitbrain: warning: stopping a cluster failed: %s", one_line(error))


async def _do_nothing() -> None:
    """Replace a step that only the start or the end of the cluster needs."""


class _Proxy:
    """Behaves like an object, except for the given attributes."""

    def __init__(self, target: object, **attributes: Any) -> None:
        self._target = target
        vars(self).update(attributes)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._target, name)


class _LoopThread:
    """An event loop that runs in its own thread until it is closed."""

    def __init__(self) -> None:
        started: concurrent.futures.Future[asyncio.AbstractEventLoop]
        started = concurrent.futures.Future()
        self._is_closed = asyncio.Event()

        async def serve() -> None:
            started.set_result(asyncio.get_running_loop())
            await self._is_closed.wait()

        self._thread = threading.Thread(target=run_loop, args=(serve(),), daemon=True)
        self._thread.start()
        self._loop = started.result()

    def run(self, main: Callable[[], Awaitable[T]]) -> T:
        """Run ``main`` on the loop, and wait for its result."""

        async def call() -> T:
            return await main()

        try:
            return asyncio.run_coroutine_threadsafe(call(), self._loop).result()
        except concurrent.futures.CancelledError:
            raise asyncio.CancelledError from None

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._is_closed.set)
        self._thread.join()
