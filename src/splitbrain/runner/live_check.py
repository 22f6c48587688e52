"""Checks a long run in a worker process while its history grows, so that little is left at the end."""

from __future__ import annotations

import contextlib
import math
import pickle
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget, BudgetExhausted
from splitbrain.errors import HostError, SplitbrainError
from splitbrain.history import streaming
from splitbrain.history.excerpt import Unsplittable
from splitbrain.history.jsonl import GrowingFile
from splitbrain.history.op import NEMESIS, Op
from splitbrain.runner.catalog import Parts, builtin, load
from splitbrain.runner.pool import WorkerExit, WorkerPool, report_status

if TYPE_CHECKING:
    from splitbrain.harness.driver import Progress
    from splitbrain.runner.long_history import CheckedParts, Splitting

_START_SHARE: Final = 0.2
"""The worker starts when the history has this fraction of the size of a long one."""
_POLL_S: Final = 0.2


class LiveCheck:
    """Follows one run. Without a call of ``poll``, or if the worker is lost, ``finish`` does it all."""

    def __init__(self, parts: Parts, directory: Path) -> None:
        self._parts, self._file = parts, directory / "history.jsonl"
        self._pool = WorkerPool[None](1)
        self._has_started = False
        self._outcome: CheckedParts | Unsplittable | WorkerExit | None = None

    def poll(self, state: Progress) -> Progress:
        """Add the state of the check to a progress report."""
        if not self._has_started and self._size() > _START_SHARE * streaming.LONG_BYTES:
            self._has_started = True
            with contextlib.suppress(
                Unsplittable, OSError, pickle.PicklingError, AttributeError, TypeError
            ):
                self._pool.submit(
                    None,
                    _follow,
                    pickle.dumps(self._splitting()),
                    self._parts.catalog.loaded,
                    self._file,
                )
        self._receive(0)
        if not self._pool.running or self._pool.status(None) is None:
            return state
        checked_s, has_anomaly = self._pool.status(None)
        return replace(state, checked_s=checked_s, has_anomaly=has_anomaly)

    def finish(self) -> CheckedParts | None:
        """Wait for the check of the complete history. Return None if it must be checked whole."""
        if not streaming.is_long(self._file):
            return None
        while self._pool.running:
            self._receive(None)
        if self._outcome is None or isinstance(self._outcome, WorkerExit):
            with contextlib.suppress(Unsplittable, BudgetExhausted):
                return self._splitting().check(streaming.Blocks(self._file))
            return None
        return None if isinstance(self._outcome, Unsplittable) else self._outcome

    def close(self) -> None:
        self._pool.give_up(0.0)
        self._pool.close()

    def _size(self) -> int:
        try:
            return self._file.stat().st_size
        except OSError:
            return 0

    def _splitting(self) -> Splitting:
        from splitbrain.runner.long_history import splitting_of  # short runs do not need it

        return splitting_of(self._parts)

    def _receive(self, timeout_s: float | None) -> None:
        for _, outcome in self._pool.results(timeout_s) if self._pool.running else ():
            self._outcome = outcome


def _unpickled(pickled: bytes, plugins: Sequence[str]) -> Splitting:
    try:
        splitting: Splitting = pickle.loads(pickled)  # noqa: S301 - from our parent
    except ImportError:
        load(plugins, builtin())
        splitting = pickle.loads(pickled)  # noqa: S301
    return splitting


def _follow(
    pickled: bytes, plugins: Sequence[str], path: Path
) -> CheckedParts | Unsplittable | None:
    """Check a growing history up to its end marker. This runs in the worker process."""
    try:
        splitting = _unpickled(pickled, plugins)
    except (ImportError, AttributeError, SplitbrainError):  # the main program defines the model
        return None
    budget = Budget(math.inf)
    check, file = splitting.begin(budget, live=True), GrowingFile(path, Op)

    def blocks() -> Iterator[Sequence[Op]]:
        checked_ns, reported_s = 0, time.monotonic()
        while True:
            yield (ops := file.read_block())
            if any(
                op.process == NEMESIS and op.f == "phase" and op.value["phase"] == "end"
                for op in ops
            ):
                return
            if len(ops) < 1_000:
                time.sleep(_POLL_S)
            if time.monotonic() > reported_s + 2 * _POLL_S:  # the run receives one per poll
                reported_s = time.monotonic()
                if check.has_checked and (waiting := check.oldest_waiting):
                    checked_ns = waiting.time_ns
                report_status((checked_ns / 1e9, check.has_anomaly))

    try:
        return splitting.complete(check, blocks(), budget)
    except Unsplittable as reason:
        return reason
    except (BudgetExhausted, HostError):
        return None
