"""Implements ``run --stop-on-anomaly``, which stops a run at the first violation in its history.

history.jsonl is checked while it grows. For real nodes a separate process does this. In a
simulation this process does it, at intervals of virtual time. The final verdict is still computed
from the whole history.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from splitbrain.checkers.kinds import REPLICAS
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.ongoing import OngoingCheck
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Test
from splitbrain.contracts.workload import Workload
from splitbrain.errors import RequestError, SplitbrainError
from splitbrain.harness.driver import Progress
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
    """Checks a run at each progress report, and requests a stop at the first violation.

    Args:
        directory: the run directory, in which history.jsonl must already exist.
        note: records a message at the time of a progress report.

    Attributes:
        close: a function to call after the run.
    """

    def __init__(
        self, test: Test, directory: Path, note: Callable[[Progress, str], None]
    ) -> None:
        self._note, self._has_crashed = note, False
        self._check: _GrowingHistory | AnomalyWatch
        if test.spec.substrate == "sim":
            self._check = _GrowingHistory(directory, register_of(test.workload))
        else:
            self._check = AnomalyWatch(test.spec, directory)
        self.close = self._check.close

    def __call__(self, state: Progress) -> str:
        """Return the reason to stop the run, or ""."""
        try:
            key = None if self._has_crashed else self._check.broken_key()
        except EOFError:
            key, self._has_crashed = None, True
            self._note(
                state, "the check for --stop-on-anomaly crashed; the run continues without it"
            )
        return "" if key is None else f"stopped by --stop-on-anomaly: {key} is not linearizable"


def has_registers(workload: Workload) -> bool:
    """Whether a run of this workload can stop at its first anomaly."""
    try:
        register_of(workload)
    except RequestError:
        return False
    return True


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
