"""Waits for a system to accept writes again. Successful reads do not show that it has recovered."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from splitbrain.checkers.first_write import is_known_write
from splitbrain.history.op import Op

_READS_MAX: Final = 200
"""After this many other operations in a row, the workload is taken to have no writes left."""


class WriteRecovery:
    """Follows the completions of a run. ``answers`` are the codes of regular responses.

    Attributes:
        error: the error of the latest write, if it failed although an earlier one succeeded.
    """

    def __init__(self, answers: Collection[str]) -> None:
        self.error = ""
        self._answers = answers
        self._has_written = False
        self._is_waiting = False
        self._reads = 0

    def begin_wait(self) -> None:
        """From now on, one successful write is enough."""
        self._is_waiting = True
        self._reads = 0

    def observe(self, op: Op) -> None:
        if op.type == "invoke" or (self._is_waiting and not self.error):
            return
        if op.f == "delete" or not is_known_write(op):  # a full system may accept deletions
            self._reads += 1
            if self._is_waiting and self._reads > _READS_MAX:
                self.error = ""
            return
        self._reads = 0
        if op.type == "ok":
            self._has_written = True
            self.error = ""
        elif (op.error or "").partition(":")[0] in self._answers:
            if op.f != "cas":  # a failed comparison has only read
                self.error = ""
        elif self._has_written:
            self.error = op.error or "an unknown error"
