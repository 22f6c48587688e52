"""Placement rules: ranges of keys whose replicas belong on stores with a label, such as one site.

    >>> from splitbrain.cluster.messages.region import Epoch
    >>> east = Rule(b"e", b"f", "zone", "east")
    >>> placement = Placement((east,))
    >>> placement.rule(Region(1, b"e", b"ee", Epoch())) == east
    True
    >>> placement.boundary(Region(1, b"a", b"", Epoch()))
    b'e'

A region is split where a rule begins or ends.  Then its replicas are moved to stores with the label, as
far as there are enough of them.  Rules are not replicated: they must be sent again to each new leader.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from splitbrain.cluster.messages.region import Region


class Rule(msgspec.Struct, frozen=True):
    """Replicas of the keys in [start, end) belong on stores with this label."""

    start: bytes
    end: bytes
    label: str
    value: str


class Placement:
    """All rules; their ranges do not overlap."""

    def __init__(self, rules: Iterable[Rule] = ()) -> None:
        self._rules = tuple(rules)

    def rule(self, region: Region) -> Rule | None:
        """The rule that covers all keys of the region, if any."""
        for rule in self._rules:
            if rule.start <= region.start and b"" != region.end <= rule.end:
                return rule
        return None

    def boundary(self, region: Region) -> bytes | None:
        """The first key inside the region at which a rule begins or ends."""
        bounds = (bound for rule in self._rules for bound in (rule.start, rule.end))
        inside = (
            bound
            for bound in bounds
            if region.start < bound and (not region.end or bound < region.end)
        )
        return min(inside, default=None)
