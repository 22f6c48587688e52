"""Ends the wait for a cluster's recovery when a crash has already made the run invalid.

A node that cannot restart would otherwise keep its run waiting for minutes.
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
"""How long the final phase may last after a crash. Its reads can reveal a more serious anomaly."""


class CrashWatch:
    """Watches one run.

    Attributes:
        has_crash: whether the run has been recovering for a while, and has a crash that no fault
            explains.
    """

    def __init__(self) -> None:
        self.has_crash = False
        self._final_s: float | None = None
        self._checked_crashes = 0

    def update(self, state: Progress, directory: Path) -> None:
        if state.phase != "final":
            return
        self._final_s = self._final_s or state.time_s
        if state.time_s - self._final_s > _PATIENCE_S and state.crashes > self._checked_crashes:
            self._checked_crashes = state.crashes
            result = NodeCrashChecker().check(_nemesis_history(directory), {}, Budget())
            self.has_crash = result.verdict == INVALID


def _nemesis_history(directory: Path) -> History:
    file = GrowingFile(directory / "history.jsonl", Op)
    ops: list[Op] = []
    try:
        while block := file.read_block():
            ops += (replace(op, index=-1) for op in block if op.process == NEMESIS)
    finally:
        file.close()
    return History(ops)
