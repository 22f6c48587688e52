"""Gives one kind of run a fixed share of a hunt's time."""

from __future__ import annotations


class TimeShare:
    """Compares the time of one kind of run with that of all others.

    >>> composed = TimeShare(0.25)
    >>> composed.add(30.0, is_own=False)
    >>> composed.add(4.0, is_own=True)
    >>> composed.deficit_s
    6.0
    """

    def __init__(self, share: float) -> None:
        self._share = share
        self._own_s = self._other_s = 0.0

    def add(self, seconds: float, *, is_own: bool) -> None:
        if is_own:
            self._own_s += seconds
        else:
            self._other_s += seconds

    @property
    def deficit_s(self) -> float:
        """The further time that would restore the share. It is negative if the share is exceeded."""
        return self._other_s * self._share / (1 - self._share) - self._own_s
