"""Passes the disk calls and log lines of simulated programs to the faults that wait for them.

A process can be held at a call only if it waits there for the simulator's answer, which is slow. An
observer can therefore *exempt* a call that it will not hold soon. The process then reports the
repetitions of that call without waiting, until the exemptions are revoked.
"""

from __future__ import annotations

from collections.abc import Callable

from splitbrain.substrates.lossy_disk.calls import Call

Observer = Callable[[str, Call | str, str, bool], tuple[bool, bool]]
"""Takes a node, a disk call or log line, the side of the call, and whether the node can be held there.

It returns whether to hold the node, and whether to exempt the call. For a log line, the exemption
covers all lines.
"""


class Observers:
    """The observers of one run.

    Attributes:
        generation: 0 while there is no observer. Any change of this number revokes all exemptions.
    """

    def __init__(self) -> None:
        self.generation = self._last_generation = 0
        self._observers: tuple[Observer, ...] = ()

    def update(self, observer: Observer, *, is_active: bool) -> None:
        """Add, keep or remove an observer, and revoke all exemptions."""
        others = tuple(other for other in self._observers if other != observer)
        self._observers = (*others, observer) if is_active else others
        self._last_generation += 1
        self.generation = self._last_generation if self._observers else 0

    def offer(
        self, node: str, what: Call | str, side: str, can_hold: bool
    ) -> tuple[bool, bool]:
        """Return whether any observer holds the node, and whether all of them exempt the call."""
        is_held, is_exempt = False, True
        for observe in self._observers:
            holds, exempts = observe(node, what, side, can_hold)
            is_held |= holds
            is_exempt &= exempts
        return is_held, is_exempt
