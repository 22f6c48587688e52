"""The ``leased-keys`` session for etcd."""

from __future__ import annotations

import hashlib
from typing import Any

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain import decode_value, encode_value
from splitbrain.systems.etcd.member import Member
from splitbrain.systems.etcd.session import end_of


class LeaseSession:
    """Implements ``workloads.leased_keys.Leases``. Each method is one request."""

    def __init__(self, member: Member) -> None:
        self._member = member

    async def grant_lease(self, lease: str, ttl_s: int) -> None:
        await self._member.ask(pb.LeaseGrantRequest(id=_id_of(lease), ttl=ttl_s))

    async def renew_lease(self, lease: str) -> None:
        await self._member.renew(_id_of(lease))

    async def revoke_lease(self, lease: str) -> None:
        await self._member.ask(pb.LeaseRevokeRequest(id=_id_of(lease)))

    async def put_lease_key(self, lease: str, number: int, is_attached: bool) -> None:
        request = pb.PutRequest(
            key=f"{lease}/{number}".encode(),
            value=encode_value(number),
            lease=_id_of(lease) if is_attached else 0,
        )
        await self._member.ask(request)

    async def lease_keys(self, lease: str) -> list[Any]:
        prefix = f"{lease}/"
        response = await self._member.ask(
            pb.RangeRequest(key=prefix.encode(), range_end=end_of(prefix))
        )
        return [decode_value(kv.value, lease) for kv in response.kvs]

    async def close(self) -> None:
        await self._member.close()


def _id_of(lease: str) -> int:
    """Derive a positive 63-bit ID from a name, which includes the run's prefix."""
    return int.from_bytes(hashlib.sha256(lease.encode()).digest()[:8]) >> 1
