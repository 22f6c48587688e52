"""The outcomes of the assertions in a real node's program."""

from __future__ import annotations

import msgspec

from splitbrain.env.coverage import Violation


class NodeAssertions(msgspec.Struct):
    """What one node has reported. An assertion's name is its message.

    Attributes:
        declared: the description of each assertion that some run should meet, by name.
        met: the names of those that were met.
        damage: why a failed assertion may have been lost, or "".
        skipped: what else does not count, as texts for the verdict.
    """

    violations: list[Violation] = []
    declared: dict[str, str] = {}
    met: set[str] = set()
    damage: str = ""
    skipped: list[str] = []
