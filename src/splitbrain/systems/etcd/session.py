"""The ``kv``, ``txn`` and ``lock`` sessions for etcd."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Any, Final, TypeVar

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain import (
    Definite,
    Footprint,
    TxnOptions,
    Undetermined,
    decode_value,
    encode_value,
    report_revision,
)
from splitbrain.systems.common.sessions import Body, OptimisticTxn, WithoutTimestamps, pairs_of
from splitbrain.systems.etcd.member import Member

T = TypeVar("T")


_WAIT_SHARE: Final = 0.5
"""The fraction of the operation timeout that is spent waiting for the lock."""
_RENEWALS_PER_LEASE: Final = 3
"""How many times a lease is renewed within its time to live."""


class KvSession:
    """Implements ``contracts.workload.Kv``. Each operation is one request.

    Args:
        serializable: let the member serve reads from its local state, without contacting the
            leader.
    """

    def __init__(self, member: Member, *, serializable: bool) -> None:
        self._member = member
        self._serializable = serializable

    async def get(self, key: str) -> Any:
        request = pb.RangeRequest(key=key.encode(), serializable=self._serializable)
        response = await self._member.ask(request, leaderless=self._serializable)
        if response.kvs:
            self._report(response.kvs[0].mod_revision)
        return value_in(response, key)

    async def put(self, key: str, value: Any) -> None:
        response = await self._member.ask(
            pb.PutRequest(key=key.encode(), value=encode_value(value))
        )
        self._report(response.header.revision)

    async def delete(self, key: str) -> None:
        response = await self._member.ask(pb.DeleteRangeRequest(key=key.encode()))
        if response.deleted:  # otherwise, no revision was created
            self._report(response.header.revision)

    async def cas(self, key: str, old: Any, new: Any) -> None:
        """Compare and swap in one transaction, which reads the current value on a mismatch."""
        name = key.encode()
        if old is None:
            comparison = pb.Compare(target=pb.Compare.MOD, key=name, mod_revision=0)
        else:
            comparison = pb.Compare(target=pb.Compare.VALUE, key=name, value=encode_value(old))
        read = pb.RequestOp(request_range=pb.RangeRequest(key=name))
        response = await self._member.ask(
            pb.TxnRequest(compare=[comparison], success=[change_of(name, new)], failure=[read])
        )
        if not response.succeeded:
            current = value_in(response.responses[0].response_range, key)
            raise Definite("cas-mismatch", f"found {current}", observed=current)
        if (old, new) != (None, None):
            self._report(response.header.revision)

    def _report(self, revision: int) -> None:
        if not self._member.retries:  # a write that is applied twice has two revisions
            report_revision(revision)

    async def close(self) -> None:
        await self._member.close()


def change_of(name: bytes, value: Any) -> pb.RequestOp:
    """Return the transaction operation that sets a key, or deletes it if the value is None."""
    if value is None:
        return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=name))
    return pb.RequestOp(request_put=pb.PutRequest(key=name, value=encode_value(value)))


def end_of(prefix: str) -> bytes:
    """Return the end of the key range for ``prefix``. UTF-8 text never contains the byte 0xff."""
    return prefix.encode() + b"\xff"


def value_in(response: pb.RangeResponse, key: str) -> Any:
    return decode_value(response.kvs[0].value if response.kvs else None, key)


class TxnSession(WithoutTimestamps):
    """Implements ``contracts.workload.Transactions``.

    A transaction reads all keys at the revision of its first read, and buffers its writes. The
    commit applies the writes only if none of the keys that were read has changed, so the
    transaction takes effect at commit time. A read-only transaction needs no commit, because it
    reads one revision that was the latest at its first read.

    After any error, a transaction has certainly failed if its commit was not sent.

    Args:
        prefix: prepended to every key.
    """

    system = "etcd"

    def __init__(self, member: Member, prefix: str) -> None:
        self._member = member
        self._prefix = prefix

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run ``body``, and commit its writes."""
        if options.version:
            raise Definite(
                "not-supported", "splitbrain does not support reads at older etcd revisions"
            )
        serializable_reads = options.read_from == "eventual"
        txn = _Txn(self._member, self._prefix, serializable=serializable_reads)
        try:
            result = await body(txn)
        except Undetermined as error:
            raise Definite(error.code, error.detail) from error
        if txn.changes:
            response = await self._member.ask(txn.commit())
            if not response.succeeded:
                raise Definite("write-conflict")
        return result

    async def close(self) -> None:
        await self._member.close()


class _Txn(OptimisticTxn):
    """A transaction that reads all keys at one revision."""

    def __init__(self, member: Member, prefix: str, *, serializable: bool) -> None:
        super().__init__()
        self._member = member
        self._prefix = prefix
        self._serializable = serializable
        self._revision = 0
        self._revisions: dict[bytes, int] = {}
        self._scanned: list[tuple[bytes, bytes]] = []

    async def read(self, key: str) -> Any:
        stored_key = self._stored_key(key)
        self._revisions.setdefault(stored_key, 0)
        kvs = await self._read(pb.RangeRequest(key=stored_key))
        return decode_value(kvs[0].value if kvs else None, key)

    async def scan(self, start: str, end: str, limit: int = 0) -> list[tuple[str, Any]]:
        own_changes = self.changes_in(start, end)
        first = self._stored_key(start) or b"\0"  # etcd does not accept an empty key
        last = self._stored_key(end) if end else end_of(self._prefix)
        # Stored keys that this transaction has deleted do not count towards the limit.
        stored_limit = limit and limit + sum(value is None for value in own_changes.values())
        kvs = await self._read(pb.RangeRequest(key=first, range_end=last, limit=stored_limit))
        if stored_limit and len(kvs) == stored_limit:  # the scan stopped at the limit
            last = kvs[-1].key + b"\0"
        self._scanned.append((first, last))
        stored = {kv.key.decode().removeprefix(self._prefix): kv.value for kv in kvs}
        values = {key: decode_value(value, key) for key, value in stored.items()} | own_changes
        return pairs_of(values, limit)

    async def _read(self, request: pb.RangeRequest) -> Sequence[pb.KeyValue]:
        """Read at the revision of the first read, which this member has already applied."""
        request.revision = self._revision
        request.serializable = self._serializable or self._revision > 0
        response: pb.RangeResponse = await self._member.ask(
            request, leaderless=request.serializable
        )
        self._revision = self._revision or response.header.revision
        self._revisions.update((kv.key, kv.mod_revision) for kv in response.kvs)
        return response.kvs

    def _stored_key(self, key: str) -> bytes:
        return f"{self._prefix}{key}".encode()

    def commit(self) -> pb.TxnRequest:
        """Return the request that applies the writes if no read key or scanned range has changed."""
        compare = [
            pb.Compare(target=pb.Compare.MOD, key=key, mod_revision=revision)
            for key, revision in self._revisions.items()
        ]
        compare += [
            pb.Compare(
                target=pb.Compare.MOD,
                key=first,
                range_end=last,
                result=pb.Compare.LESS,
                mod_revision=self._revision + 1,
            )
            for first, last in self._scanned
        ]
        changes = [
            change_of(self._stored_key(key), value) for key, value in self.changes.items()
        ]
        return pb.TxnRequest(compare=compare, success=changes)


class LockSession:
    """Implements ``contracts.workload.Locks`` with etcd's lock service.

    Each lock has its own lease, which the session keeps alive while it holds the lock. etcd deletes
    a lock together with its lease. Revoking the lease therefore releases the lock, and also ensures
    that a timed-out attempt has failed.

    Args:
        timeout_s: the timeout for one operation.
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
        except Undetermined as error:  # even if the lease was granted, it holds no lock
            raise Definite(error.code, error.detail) from None
        self._leases[name] = lease, asyncio.create_task(self._renew(lease))
        request = pb.LockRequest(name=name.encode(), lease=lease)
        try:
            await self._member.ask(request, timeout_s=self._wait_s)
        except (Definite, Undetermined) as error:
            self._forget(name)
            # Locking takes several steps, and the error does not show which of them completed.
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
            self._forget(name)  # if the revocation failed, the lease will expire
        if not existed:
            raise Definite(
                "not-held", "cannot release the lock, because its lease has already expired"
            )

    async def _revoke(self, lease: int) -> bool:
        """Revoke a lease and return whether it existed. Raise Undetermined if it may still exist."""
        try:
            await self._member.ask(pb.LeaseRevokeRequest(id=lease))
        except Definite as rejection:
            if rejection.code != "no-lease":
                raise Undetermined(rejection.code, rejection.detail) from None
            return False
        return True

    async def _renew(self, lease: int) -> None:
        """Send keep-alives without retries, so that a partition lets the lease expire."""
        while True:
            await asyncio.sleep(self._lease_s / _RENEWALS_PER_LEASE)
            with contextlib.suppress(Definite, Undetermined):
                await self._member.renew(lease, timeout_s=self._lease_s)

    def _forget(self, name: str) -> None:
        _, renewal = self._leases.pop(name)
        renewal.cancel()

    async def close(self) -> None:
        """Abandon the locks until their leases expire, like a client that crashes."""
        for name in list(self._leases):
            self._forget(name)
        await self._member.close()
