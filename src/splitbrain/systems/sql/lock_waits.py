"""Limits how long transactions wait for locks on servers whose settings the test cannot change."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

_MIN_S: Final = 0.01
_COMMITS_PER_WAIT: Final = 10
_AVERAGED_COMMITS: Final = 50


class LockWaits:
    """Chooses each transaction's lock timeout, so that a deadlock ends soon after it forms.

    Most waits that are not deadlocks should still succeed, because a statement that resumes after a
    wait is worth testing. The timeout is therefore a multiple of the recent duration of a commit,
    which includes a round trip, the disk and replication, but no wait for a lock. All clients of a
    run share one instance.

    Args:
        clause: the dialect's ``lock_timeout``.
        pause_s: the longest pause between the statements of a transaction.
        max_s: the upper bound of the timeout.

    >>> waits = LockWaits("; SET LOCAL lock_timeout = {}", pause_s=0, max_s=1)
    >>> waits.record_commit(0.003)
    >>> waits.limited(["BEGIN"])
    ('BEGIN; SET LOCAL lock_timeout = 30',)
    >>> waits.record_commit(0.5)
    >>> waits.limited(["BEGIN"])
    ('BEGIN; SET LOCAL lock_timeout = 1000',)
    """

    def __init__(self, clause: str, *, pause_s: float, max_s: float) -> None:
        self._clause = clause
        self._commit_s = 0.0
        self._commits = 0
        self._pause_s = pause_s
        self._max_s = max_s

    def record_commit(self, seconds: float) -> None:
        self._commits = min(self._commits + 1, _AVERAGED_COMMITS)
        self._commit_s += (seconds - self._commit_s) / self._commits

    def limited(self, begin: Sequence[str]) -> tuple[str, ...]:
        """Add the current timeout to the statements that start a transaction."""
        wait_s = max(_MIN_S, _COMMITS_PER_WAIT * (self._commit_s + self._pause_s))
        milliseconds = max(1, round(1000 * min(wait_s, self._max_s)))  # 0 would mean no limit
        return (*begin[:-1], begin[-1] + self._clause.replace("{}", str(milliseconds)))
