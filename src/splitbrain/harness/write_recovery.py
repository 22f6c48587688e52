"""Waits for a system to accept writes again. Successful reads do not show that it has recovered."""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.checkers.first_write import is_known_write
from splitbrain.history.op import Op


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
        self._has_failed_again = False

    @property
    def lasting_error(self) -> str:
        """The error, unless the workload had no write left to confirm it during the wait."""
        return self.error if self._has_failed_again else ""

    def begin_wait(self) -> None:
        """From now on, one successful write is enough."""
        self._is_waiting = True

    def observe(self, op: Op) -> None:
        if op.type == "invoke" or (self._is_waiting and not self.error):
            return
        if op.f == "delete" or not is_known_write(op):  # a full system may accept deletions
            return
        if op.type == "ok":
            self._has_written = True
            self.error = ""
        elif (op.error or "").partition(":")[0] in self._answers:
            if op.f != "cas":  # a failed comparison has only read
                self.error = ""
        elif self._has_written:
            self.error = op.error or "an unknown error"
            self._has_failed_again = self._is_waiting
