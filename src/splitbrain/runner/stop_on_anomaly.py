"""Implements ``run --stop-on-anomaly``, which stops a run at the first violation in its history.

history.jsonl is checked while it grows. For real nodes a separate process does this. In a
simulation this process does it, at intervals of virtual time. The final verdict is still computed
from the whole history.

Registers have an incremental check. Other workloads run their checkers on the history so far, and the
final reads then confirm what those found. ``live_check`` takes over once it has checked a part.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.early import early_anomaly
from splitbrain.checkers.kinds import REPLICAS
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.ongoing import OngoingCheck
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.test import Test
from splitbrain.contracts.workload import Workload
from splitbrain.errors import SplitbrainError
from splitbrain.harness.driver import Progress
from splitbrain.history.history import History
from splitbrain.history.jsonl import GrowingFile
from splitbrain.history.op import NEMESIS, Op
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.pool import WorkerExit, WorkerPool

_POLL_S: Final = 0.2
_PREFIX_GROWTH: Final = 1.2


class _GrowingHistory:
    """Incrementally checks a history.jsonl that is still being written."""

    def __init__(self, directory: Path, model: Model) -> None:
        self._file = GrowingFile(directory / "history.jsonl", Op)
        self.close = self._file.close
        self._check = OngoingCheck(model)

    def violation(self) -> str | None:
        """Check the new operations. Describe the first violation, or return None."""
        while ops := self._file.read_block():
            for op in ops:
                if op.process != NEMESIS and op.f != REPLICAS:
                    self._check.add(op)
            if (key := self._check.broken_key()) is not None:
                return f"{key} is not linearizable"
        return None


class _Prefixes:
    """Runs a workload's checkers whenever its history has grown by a fifth, which is linear overall."""

    def __init__(self, directory: Path, workload: Workload) -> None:
        self._file = GrowingFile(directory / "history.jsonl", Op)
        self.close = self._file.close
        self._workload = workload
        self._ops: list[Op] = []
        self._checked = 0

    def violation(self) -> str | None:
        """Describe the first anomaly, or return None."""
        while ops := self._file.read_block():
            self._ops += ops
        if len(self._ops) <= _PREFIX_GROWTH * self._checked:
            return None
        self._checked = len(self._ops)
        checkers, may_lag = self._workload.checkers, self._workload.durability is not None
        anomaly = early_anomaly(checkers, History(self._ops), Budget(), may_lag=may_lag)
        return None if anomaly is None else f"the history has an anomaly ({anomaly.kind})"


def _check_for(directory: Path, workload: Workload) -> _GrowingHistory | _Prefixes:
    model = register_of(workload)
    return (
        _Prefixes(directory, workload) if model is None else _GrowingHistory(directory, model)
    )


class AnomalyWatch:
    """A process that checks a running test until it finds a violation.

    Args:
        directory: the run directory, in which history.jsonl must already exist.
    """

    def __init__(self, spec: TestSpec, directory: Path) -> None:
        self._pool = WorkerPool[None](1)
        self._pool.submit(None, _await_violation, spec, directory)

    def violation(self) -> str | None:
        """Describe the violation, or return None if none has been found yet.

        Raises:
            EOFError: the process has already returned its text, or it has crashed.
        """
        if not self._pool.running:
            raise EOFError
        for _, text in self._pool.results(0):
            if isinstance(text, WorkerExit):
                raise EOFError(text.reason)
            return str(text)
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
        workload = catalogs.make_workload(spec, catalogs.builtin())
    except SplitbrainError:
        return None
    return AnomalyWatch(spec, directory) if has_registers(workload) else None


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
        self._note, self._has_ended = note, False
        self._keeps_history = not has_registers(test.workload)
        self._check: _GrowingHistory | _Prefixes | AnomalyWatch
        if test.spec.substrate == "sim":
            self._check = _check_for(directory, test.workload)
        else:
            self._check = AnomalyWatch(test.spec, directory)
        self.close = self._check.close

    def __call__(self, state: Progress) -> str:
        """Return the reason to stop the run, or ""."""
        if state.checked_s and self._keeps_history and not self._has_ended:
            self._has_ended = True
            self.close()
        try:
            text = None if self._has_ended else self._check.violation()
        except EOFError:
            text, self._has_ended = None, True
            self._note(
                state, "the check for --stop-on-anomaly crashed; the run continues without it"
            )
        if text is None and state.has_anomaly:
            text = "a part of the history is invalid"
        return "" if text is None else f"stopped by --stop-on-anomaly: {text}"


def has_registers(workload: Workload) -> bool:
    return register_of(workload) is not None


def register_of(workload: Workload) -> Model | None:
    """Return the model of a workload's registers, if it has any."""
    for checker in workload.checkers.values():
        checker = getattr(checker, "inner", checker)
        if isinstance(checker, LinearizableChecker) and checker.model.family == "register":
            return checker.model
    return None


def _await_violation(spec: TestSpec, directory: Path) -> str:
    """Check a growing history until it has a violation. This runs in a worker process."""
    catalog = catalogs.load(spec.load, catalogs.builtin())
    history = _check_for(directory, catalogs.make_workload(spec, catalog))
    while (text := history.violation()) is None:
        time.sleep(_POLL_S)
    return text
