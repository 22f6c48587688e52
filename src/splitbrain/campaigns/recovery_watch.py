"""Ends the wait for a cluster's recovery when it can no longer change the verdict.

A node that cannot restart, or a client that has never worked, would otherwise keep its run waiting
for minutes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from pathlib import Path

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.node_crash import NodeCrashChecker
from splitbrain.checkers.runs.unserved import unserved_workers
from splitbrain.checkers.verdict import INVALID
from splitbrain.harness.driver import Progress
from splitbrain.history.history import History
from splitbrain.history.jsonl import GrowingFile
from splitbrain.history.op import NEMESIS, Op

_PATIENCE_S = 10.0
"""How long the final phase runs before it can be stopped. Its reads may reveal a worse anomaly."""


class RecoveryWatch:
    """Watches one run. ``answers`` are the error codes that count as regular responses."""

    def __init__(self, concurrency: int, answers: Collection[str]) -> None:
        self._concurrency, self._answers = concurrency, answers
        self._next_workers_check_s = 0.0
        self._final_s: float | None = None
        self._checked_crashes = 0

    def stop_reason(self, state: Progress, directory: Path) -> str:
        """Return a reason if the awaited clients never worked, or a crash has no explanation."""
        if state.phase != "final":
            return ""
        self._final_s = self._final_s or state.time_s
        if state.time_s - self._final_s <= _PATIENCE_S:
            return ""
        if not state.ok:
            return (
                "stopped waiting for the cluster to recover, because no operation has succeeded"
            )
        if state.crashes > self._checked_crashes:
            self._checked_crashes = state.crashes
            result = NodeCrashChecker().check(_nemesis_history(directory), {}, Budget())
            if result.verdict == INVALID:
                return "stopped waiting for the cluster to recover, because a node has crashed"
        if state.time_s >= self._next_workers_check_s:
            unserved = unserved_workers(_ops_in(directory), self._concurrency, self._answers)
            if unserved.never and not unserved.stuck:
                return "stopped waiting for the clients that have never succeeded"
            wait_s = _PATIENCE_S if unserved.never else float("inf")
            self._next_workers_check_s = state.time_s + wait_s
        return ""


def _nemesis_history(directory: Path) -> History:
    return History(
        [replace(op, index=-1) for op in _ops_in(directory) if op.process == NEMESIS]
    )


def _ops_in(directory: Path) -> Iterator[Op]:
    file = GrowingFile(directory / "history.jsonl", Op)
    try:
        while block := file.read_block():
            yield from block
    finally:
        file.close()
