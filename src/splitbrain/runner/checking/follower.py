"""Checks a run while its history grows.

One worker process reads history.jsonl, for two purposes. It checks a long run in parts, so that
little is left at the end. With ``--stop-on-anomaly``, it also looks for the first violation. A
simulation does the latter in its own process, at intervals of virtual time, so that it stops
reproducibly.

Nothing depends on the worker. If it is lost, the history is checked after the run.
"""

from __future__ import annotations

import math
import pickle
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from splitbrain.checkers.budget import Budget, BudgetExhausted
from splitbrain.checkers.early import EarlyCheck, prefix_checkers, reads_may_lag
from splitbrain.checkers.scope import scope_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.errors import HostError, SplitbrainError
from splitbrain.history import streaming
from splitbrain.history.excerpt import Unsplittable
from splitbrain.history.jsonl import GrowingFile
from splitbrain.history.op import NEMESIS, Op
from splitbrain.runner.catalog import Parts, builtin, load, make_workload
from splitbrain.runner.checking.ways import choose_ways
from splitbrain.runner.pool import WorkerExit, WorkerPool, report_status

if TYPE_CHECKING:
    from splitbrain.checkers.split.parts import SplitCheck
    from splitbrain.harness.driver import Progress
    from splitbrain.runner.checking.long_history import CheckedParts, Splitting

_START_SHARE: Final = 0.2
"""A history is expected to become long once it has this fraction of the size of a long one."""
_POLL_S: Final = 0.2
_FEW_EVENTS: Final = 1_000
"""After reading fewer events than this, the worker has caught up."""
_RECHECK_MIN_S: Final = 1.0
_RECHECK_SHARE: Final = 0.02
"""The fraction of the time that the worker may spend on checks that growth alone would not cause."""
_PLAY_PATIENCE_S: Final = 15.0
"""How long a play of a fault sequence may continue after a violation."""


class _Task(msgspec.Struct, frozen=True, kw_only=True):
    """What the worker does. Checkers are pickled separately, because plugins must be loaded first.

    Attributes:
        splitting: how to check the history in parts, or None.
        seeks_violation: whether to look for the first violation.
        early_check: the check for that. If None, it is created again from the spec.
    """

    file: Path
    spec: TestSpec
    plugins: Sequence[str] = ()
    splitting: bytes | None = None
    seeks_violation: bool = False
    early_check: bytes | None = None


class _Status(msgspec.Struct, frozen=True):
    """What the worker has found so far. ``checked_s`` is as in ``Progress``."""

    checked_s: float | None = None
    violation: str | None = None
    is_unsplittable: bool = False


class _Worker:
    """The process that follows a history, with its latest status and its final outcome."""

    def __init__(self, task: _Task) -> None:
        self.status = _Status()
        self.outcome: CheckedParts | WorkerExit | None = None
        self._pool = WorkerPool[None](1)
        try:
            self._pool.submit(None, _follow, task)
        except OSError as error:
            self.outcome = WorkerExit(str(error))

    @property
    def is_running(self) -> bool:
        return bool(self._pool.running)

    def receive(self, timeout_s: float | None = 0) -> None:
        if not self.is_running:
            return
        for _, outcome in self._pool.results(timeout_s):
            self.outcome = outcome
        if self.is_running:
            self.status = self._pool.status(None) or self.status

    def violation(self) -> str | None:
        """Describe the first violation, or return None if none has been found yet.

        Raises:
            EOFError: an earlier call has returned it.
        """
        if self.status.violation is not None:
            raise EOFError
        self.receive()
        if self.status.violation is not None:
            self.close()
        return self.status.violation

    def close(self) -> None:
        """Stop the process immediately."""
        self._pool.give_up(0.0)
        self._pool.close()


class Follower:
    """Follows one run. Without a call of ``poll``, ``finish`` does all the work.

    Args:
        finishes_play: whether a violation on real nodes is withheld until the current play has
            ended, because the remaining steps may reveal a worse anomaly.

    Attributes:
        violation: a description of the first violation that has been found.
    """

    def __init__(
        self,
        parts: Parts,
        directory: Path,
        *,
        seeks_violation: bool = False,
        finishes_play: bool = False,
    ) -> None:
        self._parts = parts
        self._file = directory / "history.jsonl"
        self._seeks_violation = seeks_violation
        self._finishes_play = finishes_play
        self._at_violation: Progress | None = None
        self._resources = ExitStack()
        self._has_started = False
        self._worker: _Worker | None = None
        self._simulated: tuple[GrowingFile[Op], EarlyCheck] | None = None
        self.violation: str | None = None

    @property
    def has_crashed(self) -> bool:
        return self._worker is not None and isinstance(self._worker.outcome, WorkerExit)

    def seek_violation(self) -> None:
        """Look for a violation from now on, in the whole history."""
        if not self._seeks_violation:
            self.close()
            self._seeks_violation, self._has_started = True, False

    def poll(self, state: Progress) -> Progress:
        """Continue the check, and add its state to a progress report."""
        if self._parts.spec.is_simulated:
            if self._seeks_violation and self.violation is None:
                self.violation = self._simulated_violation()
            return state
        if not self._has_started and (self._seeks_violation or _is_growing_long(self._file)):
            self._has_started = True
            self._start_worker()
        if self._worker is None:
            return state
        self._worker.receive()
        status = self._worker.status
        if status.violation is not None and not self._awaits_play(state):
            self.violation = status.violation
        if status.checked_s is None or not self._worker.is_running:
            return state
        has_anomaly = status.violation is not None
        return replace(state, checked_s=status.checked_s, has_anomaly=has_anomaly)

    def _awaits_play(self, state: Progress) -> bool:
        """Whether the play that was in progress at the violation may still continue."""
        if not self._finishes_play:
            return False
        if self._at_violation is None:
            self._at_violation = state
        first = self._at_violation
        is_same_play = bool(state.playing) and state.playing == first.playing
        has_time = state.time_s - first.time_s < _PLAY_PATIENCE_S
        return is_same_play and has_time

    def finish(self) -> CheckedParts | None:
        """Return the check of the complete history in parts, or None if it must be checked whole."""
        with closing(self), suppress(Unsplittable, BudgetExhausted):
            if choose_ways(self._file, memory_bytes=None)[0] == "parts":
                return self._finish_parts(self._splitting())
        return None

    def close(self) -> None:
        self._resources.close()

    def _finish_parts(self, splitting: Splitting) -> CheckedParts | None:
        if (worker := self._worker) is not None:
            while worker.is_running and not worker.status.is_unsplittable:
                worker.receive(None)
            if worker.status.is_unsplittable:
                return None
            if not isinstance(worker.outcome, WorkerExit | None):
                return worker.outcome
        return splitting.check(streaming.Blocks(self._file))

    def _simulated_violation(self) -> str | None:
        if self._simulated is None:
            file = self._resources.enter_context(closing(GrowingFile(self._file, Op)))
            self._simulated = file, _early_check(self._parts.workload)
        file, early = self._simulated
        while ops := file.read_block():
            early.add(ops)
        return early.violation()

    def _start_worker(self) -> None:
        splitting = None
        with suppress(Unsplittable):
            splitting = _pickled(self._splitting())
        if splitting is None and not self._seeks_violation:
            return
        workload = self._parts.workload
        task = _Task(
            file=self._file,
            spec=self._parts.spec,
            plugins=self._parts.catalog.loaded,
            splitting=splitting,
            seeks_violation=self._seeks_violation,
            early_check=_pickled(_early_check(workload)) if self._seeks_violation else None,
        )
        self._worker = self._resources.enter_context(closing(_Worker(task)))

    def _splitting(self) -> Splitting:
        from splitbrain.runner.checking.long_history import (
            splitting_of,  # short runs do not need it
        )

        return splitting_of(self._parts)


def watch_stored_run(spec: TestSpec, directory: Path) -> _Worker | None:
    """Start checking a run that another process is writing. Return None if it has no registers.

    The spec's plugins are not loaded, because the directory may be untrusted. A plugin may have
    replaced a built-in workload, so a run that uses plugins is not checked at all.
    """
    if spec.load:
        return None
    try:
        workload = make_workload(spec, builtin())
    except SplitbrainError:
        return None
    if not has_registers(workload):
        return None
    return _Worker(_Task(file=directory / "history.jsonl", spec=spec, seeks_violation=True))


def has_registers(workload: Workload) -> bool:
    return any(
        scope_of(checker).registers is not None for checker in workload.checkers.values()
    )


def late_checkers_note(workload: Workload) -> str | None:
    """Name the checkers that cannot stop a run early, if there are any."""
    early = prefix_checkers(workload.checkers)
    names = [name for name in workload.checkers if name not in early]
    if not names:
        return None
    return (
        "--stop-on-anomaly does not apply to these checkers, which need the finished history: "
        + ", ".join(names)
    )


def _early_check(workload: Workload) -> EarlyCheck:
    return EarlyCheck(workload.checkers, may_lag=reads_may_lag(workload.durability))


def _is_growing_long(file: Path) -> bool:
    return streaming.size_of(file) > _START_SHARE * streaming.LONG_BYTES


def _pickled(value: object) -> bytes | None:
    """Pickle checkers, or return None if they contain something like a local function."""
    with suppress(pickle.PicklingError, AttributeError, TypeError):
        return pickle.dumps(value)
    return None


# --- in the worker process ----------------------------------------------------------------------


def _unpickled(pickled: bytes | None, plugins: Sequence[str]) -> Any:
    """Return the checkers, or None if they were not pickled or the main program defines them."""
    if pickled is None:
        return None
    with suppress(ImportError, AttributeError, SplitbrainError):
        with suppress(ImportError):
            return pickle.loads(pickled)  # noqa: S301 - from our parent
        load(plugins, builtin())
        return pickle.loads(pickled)  # noqa: S301
    return None


def _follow(task: _Task) -> CheckedParts | None:
    """Check a growing history up to its end marker."""
    status = _Status()
    if (splitting := _unpickled(task.splitting, task.plugins)) is not None:
        budget = Budget(math.inf)
        check = splitting.begin(budget, live=True)
        reader = _Reader(task, status, check)
        try:
            checked: CheckedParts = splitting.complete(check, reader.blocks(), budget)
        except Unsplittable:
            status = _Status(violation=reader.status.violation, is_unsplittable=True)
        except (BudgetExhausted, HostError):
            status = _Status(violation=reader.status.violation)
        else:
            return checked
        report_status(status)
        del check, reader
    if task.seeks_violation and status.violation is None:
        # The file is read from its start, because the search may have relied on the parts.
        reader = _Reader(task, status, None)
        for _ in reader.blocks():
            if reader.status.violation is not None:
                break
    return None


class _Reader:
    """Reads a growing history, searches it for a violation, and reports the status."""

    def __init__(self, task: _Task, status: _Status, check: SplitCheck | None) -> None:
        self._file = task.file
        self._check = check
        self.status = status
        self._reported_s = self._recheck_s = -math.inf
        self._early: EarlyCheck | None = None
        if task.seeks_violation:
            self._early = _unpickled(task.early_check, task.plugins) or _early_check(
                make_workload(task.spec, load(task.spec.load, builtin()))
            )

    def blocks(self) -> Iterator[Sequence[Op]]:
        with closing(GrowingFile(self._file, Op)) as file:
            while True:
                ops = file.read_block()
                self._seek_violation(ops)
                yield ops
                self._note_parts()
                if any(map(_is_end_marker, ops)):
                    return
                if len(ops) < _FEW_EVENTS:
                    time.sleep(_POLL_S)

    def _seek_violation(self, ops: Sequence[Op]) -> None:
        if self._early is None:
            return
        self._early.add(ops)
        began_s = time.monotonic()
        is_due = began_s >= self._recheck_s
        self._note_violation(self._early.violation(is_due=is_due))
        if is_due:
            check_s = time.monotonic() - began_s
            self._recheck_s = began_s + max(_RECHECK_MIN_S, check_s / _RECHECK_SHARE)

    def _note_violation(self, violation: str | None) -> None:
        if violation is not None and self.status.violation is None:
            self.status = replace(self.status, violation=violation)
            self._early = None
            report_status(self.status)

    def _note_parts(self) -> None:
        check = self._check
        if check is None:
            return
        if check.has_anomaly:
            self._note_violation("a part of the history is invalid")
        # The run receives one status per poll, so more would queue up.
        is_too_soon = time.monotonic() < self._reported_s + 2 * _POLL_S
        if is_too_soon or not _is_growing_long(self._file):
            return
        checked_s = self.status.checked_s or 0.0
        if check.has_checked:
            if (waiting := check.oldest_waiting) is not None:
                checked_s = waiting.time_ns / 1e9
            if self._early is not None:  # the parts find the same anomalies in bounded memory
                self._early.forget_history()
        self.status = replace(self.status, checked_s=checked_s)
        self._reported_s = time.monotonic()
        report_status(self.status)


def _is_end_marker(op: Op) -> bool:
    return op.process == NEMESIS and op.f == "phase" and op.value["phase"] == "end"
