"""Ends the wait for a cluster's recovery when it can no longer change the verdict.

A node that cannot restart, or a workload that the client cannot run, would otherwise keep its run
waiting for minutes.
"""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.node_crash import NodeCrashChecker
from splitbrain.checkers.verdict import INVALID
from splitbrain.harness.driver import Progress
from splitbrain.history.history import History
from splitbrain.history.jsonl import GrowingFile
from splitbrain.history.op import NEMESIS, Op

_PATIENCE_S = 10.0
"""How long the final phase runs before it can be stopped. Its reads may reveal a worse anomaly."""


class RecoveryWatch:
    """Watches one run."""

    def __init__(self) -> None:
        self._final_s: float | None = None
        self._checked_crashes = 0

    def stop_reason(self, state: Progress, directory: Path) -> str:
        """Return a reason if nothing has ever succeeded, or there is a crash that no fault explains."""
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
        return ""


def _nemesis_history(directory: Path) -> History:
    file = GrowingFile(directory / "history.jsonl", Op)
    ops: list[Op] = []
    try:
        while block := file.read_block():
            ops += (replace(op, index=-1) for op in block if op.process == NEMESIS)
    finally:
        file.close()
    return History(ops)
