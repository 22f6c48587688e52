"""Remembers the leader, because one that is paused, killed or cut off cannot report its role."""

from __future__ import annotations

from collections.abc import Hashable, Sequence

import msgspec

from splitbrain.contracts.testbed import Testbed


class Fallback(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How a role was filled while no node reported being the leader.

    Attributes:
        role: the target or the partition shape that depends on the leader.
        nodes: the nodes that were chosen for it.
        last_leader: the last known leader on which the choice was based, or "" if it was random.
    """

    role: str
    nodes: tuple[str, ...]
    last_leader: str = ""


class KnownLeaders:
    """The last known leaders of each *group* of nodes that elects its own.

    Attributes:
        fallbacks: those of the injections that are starting, by their id.
    """

    def __init__(self) -> None:
        self.fallbacks: dict[str, Fallback] = {}
        self._latest: dict[Hashable, tuple[str, ...]] = {}

    def update(
        self, group: Hashable, reported: Sequence[str], testbed: Testbed
    ) -> Sequence[str]:
        """Return the leaders, newest first, given the nodes that now report being one.

        A leader remains one until another node replaces it. A node that it had itself replaced, and
        that still claims to lead, does not.
        """
        latest = self._latest.get(group, ())
        if latest and set(reported) <= set(latest[1:]):
            is_running = testbed.node(latest[0]).state().status == "running"
            if not (reported and is_running):
                reported = (latest[0], *reported)
        self._latest[group] = tuple(reported)
        return reported

    def has_any(self) -> bool:
        """Whether the system has ever reported a leader."""
        return any(self._latest.values())
