"""The interface of the bundled deployments whose replicas a sweep can hold back."""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import AbstractAsyncContextManager


class LaggingReplicas(ABC):
    @abstractmethod
    def holding_replication(self, replica: str) -> AbstractAsyncContextManager[None]:
        """Keep a replica from applying changes. It still receives them, and serves reads."""

    def keep_primary(self) -> None:  # noqa: B027  # optional
        """Perform no more failovers, so that the primary is the same after all nodes restart."""

    @abstractmethod
    async def is_following(self, replica: str) -> bool:
        """Whether it is connected to its primary, and receives the changes."""

    @abstractmethod
    async def applied_position(self, node: str) -> int:
        """Return a number that grows with each change, and is the same on all nodes that have it."""
