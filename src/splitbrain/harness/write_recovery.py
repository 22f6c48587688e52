"""Waits for a system to accept writes again. Successful reads do not show that it has recovered."""

from __future__ import annotations

from collections.abc import Collection

from splitbrain.checkers.first_write import is_known_write
from splitbrain.history.op import Op


class WriteRecovery:
    """Follows the completions of a run. ``answers`` are the codes of regular responses.

    Each function that has written before must succeed again if its latest call failed. A cas may
    never match, so its mismatch is enough if another function can show that writes work.
    """

    def __init__(self, answers: Collection[str]) -> None:
        self._answers = answers
        self._has_succeeded: set[str] = set()
        self._errors: dict[str, str] = {}
        self._is_waiting = False
        self._failed_again: set[str] = set()

    @property
    def is_complete(self) -> bool:
        return not self._errors

    @property
    def lasting_error(self) -> str:
        """The error of a function that also failed during the wait, or else ""."""
        return next((error for f, error in self._errors.items() if f in self._failed_again), "")

    def begin_wait(self) -> None:
        """From now on, one success of each failing function is enough."""
        self._is_waiting = True

    def observe(self, op: Op) -> None:
        if op.type == "invoke" or not is_known_write(op):
            return
        error = op.error or "an unknown error"
        if op.type == "ok":
            self._has_succeeded.add(op.f)
            self._errors.pop(op.f, None)
        elif error.partition(":")[0] in self._answers:
            if op.f != "cas" or self._has_succeeded - {"cas", "delete"}:
                self._errors.pop(op.f, None)
        elif not self._is_waiting:
            if op.f in self._has_succeeded:
                self._errors[op.f] = error
        elif op.f in self._errors:
            self._errors[op.f] = error
            self._failed_again.add(op.f)
