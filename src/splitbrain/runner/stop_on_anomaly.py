"""Implements ``run --stop-on-anomaly``, which stops a run at the first violation in its history.

history.jsonl is checked while it grows. For real nodes a separate process does this. In a
simulation this process does it, at intervals of virtual time. The final verdict is still computed
from the whole history.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from splitbrain.checkers.kinds import REPLICAS
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.ongoing import OngoingCheck
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Recorder, Test
from splitbrain.contracts.workload import Workload
from splitbrain.errors import RequestError, SplitbrainError
from splitbrain.history.jsonl import GrowingFile
from splitbrain.history.op import NEMESIS, Op
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.pool import WorkerExit, WorkerPool

_POLL_S: Final = 0.2


class _GrowingHistory:
    """Incrementally checks a history.jsonl that is still being written."""

    def __init__(self, directory: Path, model: Model) -> None:
        self._file = GrowingFile(directory / "history.jsonl", Op)
        self.close = self._file.close
        self._check = OngoingCheck(model)

    def broken_key(self) -> str | None:
        """Check the new operations. Return the first key that is not linearizable, as text, or None."""
        while ops := self._file.read_block():
            for op in ops:
                if op.process != NEMESIS and op.f != REPLICAS:
                    self._check.add(op)
        return self._check.broken_key()


class AnomalyWatch:
    """A process that checks a running test's registers until it finds one that is not linearizable.

    Args:
        spec: the run's spec. ``register_of`` must accept its workload.
        directory: the run directory, in which history.jsonl must already exist.
    """

    def __init__(self, spec: TestSpec, directory: Path) -> None:
        self._pool = WorkerPool[None](1)
        self._pool.submit(None, _await_violation, spec, directory)

    def broken_key(self) -> str | None:
        """Return the key that is not linearizable, as text, or None if none has been found yet.

        Raises:
            EOFError: the process has already returned its key, or it has crashed.
        """
        if not self._pool.running:
            raise EOFError
        for _, key in self._pool.results(0):
            if isinstance(key, WorkerExit):
                raise EOFError(key.reason)
            return str(key)
        return None

    def close(self) -> None:
        """Stop the process immediately."""
        self._pool.give_up(0.0)
        self._pool.close()


def watch_stored_run(spec: TestSpec, directory: Path) -> AnomalyWatch | None:
    """Start checking a run that another process is writing. Return None if it has no registers.

    The spec's plugins are not loaded, because the directory may be untrusted. A plugin may have
    replaced a built-in workload, so a run that uses plugins is not checked at all.
    """
    if spec.load:
        return None
    try:
        register_of(catalogs.make_workload(spec, catalogs.builtin()))
    except SplitbrainError:
        return None
    return AnomalyWatch(spec, directory)


class StopOnAnomaly:
    """Checks a run at each progress report, and stops it at the first violation.

    Args:
        directory: the run directory, in which history.jsonl must already exist.
        recorder: records why the run was stopped.

    Attributes:
        stopped: whether a violation has stopped the run.
        close: a function to call after the run.
    """

    def __init__(self, test: Test, directory: Path, recorder: Recorder) -> None:
        self.stopped = False
        self._recorder = recorder
        self._time_ns = 0
        self._broken_key: Callable[[], str | None]
        self.close: Callable[[], object]
        if test.spec.substrate == "sim":
            history = _GrowingHistory(directory, register_of(test.workload))
            self._broken_key, self.close = history.broken_key, history.close
            return
        watch = AnomalyWatch(test.spec, directory)
        self._broken_key, self.close = partial(self._found_key, watch), watch.close

    def _found_key(self, watch: AnomalyWatch) -> str | None:
        """Return the key that the watcher process has found, if any."""
        try:
            return watch.broken_key()
        except EOFError:
            self._broken_key = lambda: None
            self._record(
                "the check for --stop-on-anomaly crashed; the run continues without it"
            )
            return None

    def _record(self, text: str) -> None:
        event = {"time_ns": self._time_ns, "node": None, "kind": "harness", "text": text}
        self._recorder.event(event)

    def wrap_progress(
        self, progress: Callable[[Any], None] | None, stop: asyncio.Event
    ) -> Callable[[Any], None]:
        """Return a progress callback that calls ``progress``, and sets ``stop`` on a violation."""

        def check(state: Any) -> None:
            if progress is not None:
                progress(state)
            if self.stopped:
                return
            self._time_ns = round(state.time_s * 1e9)
            key = self._broken_key()
            if key is not None:
                self.stopped = True
                self._record(f"stopped by --stop-on-anomaly: {key} is not linearizable")
                stop.set()

        return check


def register_of(workload: Workload) -> Model:
    """Return the model of a workload's registers.

    Raises:
        RequestError: the workload has no registers.
    """
    for checker in workload.checkers.values():
        checker = getattr(checker, "inner", checker)
        if isinstance(checker, LinearizableChecker) and checker.model.family == "register":
            return checker.model
    raise RequestError(
        "--stop-on-anomaly requires a register workload (register, cas-register or kv). The "
        f"{workload.name} workload can be checked only after the run has ended, so remove the "
        "option"
    )


def _await_violation(spec: TestSpec, directory: Path) -> str:
    """Check a growing history until a key is not linearizable. This runs in a worker process."""
    catalog = catalogs.load(spec.load, catalogs.builtin())
    history = _GrowingHistory(directory, register_of(catalogs.make_workload(spec, catalog)))
    while (key := history.broken_key()) is None:
        time.sleep(_POLL_S)
    return key
