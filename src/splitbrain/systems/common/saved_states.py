"""The interface of the bundled deployments that save their data while they run."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any


class SavedStates(ABC):
    @abstractmethod
    def save_state(self) -> Any:
        """Save the servers' data, and return the function that restores it.

        That function ends all sessions. Both it and this method may be ordinary or ``async def``.

        Raises:
            Unsupported: this state cannot be restored exactly, so the files must be copied. The
                data is unchanged.
        """
