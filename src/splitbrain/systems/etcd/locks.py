"""The vocabulary ``lock``: etcd's own lock service, whose locks last as long as a lease.

Each lock has a lease of its own, which the session keeps alive while it holds the lock.  etcd deletes a
lock with its lease.  So revoking the lease releases the lock, and also makes certain that an attempt
that timed out has failed.
"""

from __future__ import annotations

import asyncio
from typing import Final

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain.errors import Definite, Undetermined
from splitbrain.systems.etcd.member import Member

_WAIT_SHARE: Final = 0.5
"""The share of an operation's time that is spent on waiting for the lock."""
_RENEWALS_PER_LEASE: Final = 3
"""How often a lease is renewed within its time to live."""


class LockSession:
    """See ``contracts.workload.Locks``.

    Args:
        member: of this session alone.
        timeout_s: how long an operation may take.
        lease_s: how long a lock outlives the last renewal of its lease.
    """

    def __init__(self, member: Member, *, timeout_s: float, lease_s: int) -> None:
        self._member = member
        self._wait_s = _WAIT_SHARE * timeout_s
        self._lease_s = lease_s
        self._leases: dict[str, tuple[int, asyncio.Task[None]]] = {}

    async def acquire(self, name: str) -> None:
        try:
            lease = (await self._member.ask(pb.LeaseGrantRequest(ttl=self._lease_s))).id
        except Undetermined as error:  # a lease that may exist holds no lock
            raise Definite(error.code, error.detail) from None
        self._leases[name] = lease, asyncio.create_task(self._renew(lease))
        request = pb.LockRequest(name=name.encode(), lease=lease)
        try:
            await self._member.ask(request, timeout_s=self._wait_s)
        except (Definite, Undetermined) as error:
            self._forget(name)
            # The service takes several steps, and its error does not tell which of them were done.
            await self._revoke(lease)
            code = "lock-held" if error.code == "timeout" else error.code
            raise Definite(code, error.detail) from None

    async def release(self, name: str) -> None:
        if name not in self._leases:
            raise Definite("not-held")
        lease, _ = self._leases[name]
        try:
            existed = await self._revoke(lease)
        finally:
            self._forget(name)  # if the outcome is unknown, the lease expires by itself
        if not existed:
            raise Definite("not-held", "its lease has expired")

    async def _revoke(self, lease: int) -> bool:
        """Whether the lease still existed; Undetermined if it may still exist."""
        try:
            await self._member.ask(pb.LeaseRevokeRequest(id=lease))
        except Definite as refusal:
            if refusal.code != "no-lease":
                raise Undetermined(refusal.code, refusal.detail) from None
            return False
        return True

    async def _renew(self, lease: int) -> None:
        """Send keep-alives; a lost one is not retried, so that a partition ends the lease."""
        while True:
            await asyncio.sleep(self._lease_s / _RENEWALS_PER_LEASE)
            await self._member.renew(lease, timeout_s=self._lease_s)

    def _forget(self, name: str) -> None:
        _, renewal = self._leases.pop(name)
        renewal.cancel()

    async def close(self) -> None:
        """Leave the locks until their leases expire, as a client that crashes does."""
        for name in list(self._leases):
            self._forget(name)
        await self._member.close()
