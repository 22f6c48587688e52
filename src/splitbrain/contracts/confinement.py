"""The capability of a testbed that is a copy of other servers. See ``substrate_capabilities``."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Mapping, Sequence
from typing import Protocol


class ConfinesClients(Protocol):
    """A testbed whose clients must not reach the servers of which it is a copy."""

    @abstractmethod
    def confined(self, argv: Sequence[str], proxies: Mapping[str, str] = {}) -> Sequence[str]:
        """Return a command that runs a program with access only to the copy and to its proxies.

        Args:
            proxies: the address at which the program must reach each of these addresses.
        """

    @abstractmethod
    async def reject_original(self, *, has_clients_in_process: bool) -> None:
        """Raise HostError if a client that is not confined could reach the original."""
