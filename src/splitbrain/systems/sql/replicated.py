"""A primary and its replicas: clients write to the primary, and may read from their node's replica."""

from __future__ import annotations

from functools import partial
from typing import TypeVar

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.workload import Body, Kv, Transactions, TxnOptions
from splitbrain.systems.sql.running import Started
from splitbrain.systems.sql.sessions import KvSession, TxnSession

T = TypeVar("T")


class Replicated(Started):
    """``connect`` opens a connection with the primary for the clients of every node."""

    @property
    def _reads_replicas(self) -> bool:
        return self._spec.options.get("read-from") == "eventual"

    async def kv(self, node: str) -> Kv:
        """A session with the primary, or for reads with the node's own server."""
        primary = KvSession(await self._connect(node), self._table)
        if not self._reads_replicas:
            return primary
        try:
            replica = await self._connect_to_node(node)
        except BaseException:
            await primary.close()
            raise
        return _ReadWriteSplit(primary, KvSession(replica, self._table))

    async def txn(self, node: str) -> Transactions:
        """The same for transactions: only read-only ones go to the node's own server."""
        primary = TxnSession(partial(self._connect, node), self._table, self._isolation)
        if not self._reads_replicas:
            return await primary.open()
        # Some replicas refuse the serializable level, which read-only servers do not need.
        isolation = self._isolation.replace("serializable", "repeatable-read")
        replica = TxnSession(partial(self._connect_to_node, node), self._table, isolation)
        return _TxnReadWriteSplit(primary, replica)


class _ReadWriteSplit:
    """See ``contracts.workload.Kv``: reads and writes go to different servers."""

    def __init__(self, primary: KvSession, replica: KvSession) -> None:
        self._primary = primary
        self._replica = replica
        self.get = replica.get
        self.put, self.delete, self.cas = primary.put, primary.delete, primary.cas

    async def close(self) -> None:
        await self._replica.close()
        await self._primary.close()


class _TxnReadWriteSplit:
    """See ``contracts.workload.Transactions``: read-only transactions go to another server."""

    def __init__(self, primary: TxnSession, replica: TxnSession) -> None:
        self._primary = primary
        self._replica = replica
        self.timestamp, self.safe_timestamp = primary.timestamp, primary.safe_timestamp
        self.dump = primary.dump

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        on_replica = options.reads_only and options.read_from == "eventual"
        return await (self._replica if on_replica else self._primary).transact(
            body, options, footprint
        )

    async def close(self) -> None:
        await self._replica.close()
        await self._primary.close()
