"""How the harness reads the replicas of a real system, in order to compare them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec


class ComparisonPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The comparison at the end of a test.

    Attributes:
        why_not: if set, the reason why the replicas cannot be compared.
        stable_s: how long a difference must stay the same to count as a divergence.
        is_requested: whether the user has thereby stated that all nodes return the same data.
    """

    why_not: str = ""
    stable_s: float = 0.0
    is_requested: bool = False


class ReplicaReader:
    """Reads the data of single nodes.

    Attributes:
        skipped_keys: the number of written keys that ``read`` leaves out to save time.
    """

    skipped_keys = 0

    async def write_barrier(self, node: str) -> None:
        """Make later reads fail on any node that is missing a write that is committed by now."""

    async def is_replicated(self, entry: str, nodes: Sequence[str]) -> bool:
        """Whether these nodes are meant to agree on an entry. This may change its value."""
        return True

    async def read(self, node: str) -> Mapping[str, object]:
        """Return the node's data, in the form of ``ReplicaContents.replica_contents``."""
        raise NotImplementedError
