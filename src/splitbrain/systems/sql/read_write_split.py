"""Sessions that write to the primary and read from a replica."""

from __future__ import annotations

from typing import TypeVar

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.workload import Body, TxnOptions
from splitbrain.systems.sql.session import KvSession, TxnSession

T = TypeVar("T")


class ReadWriteSplit:
    """A ``kv`` session that sends reads and writes to different servers."""

    def __init__(self, primary: KvSession, replica: KvSession) -> None:
        self._primary = primary
        self._replica = replica
        self.get = replica.get
        self.put, self.delete, self.cas = primary.put, primary.delete, primary.cas

    async def close(self) -> None:
        await self._replica.close()
        await self._primary.close()


class TxnReadWriteSplit:
    """A ``txn`` session that sends read-only transactions to a replica."""

    def __init__(self, primary: TxnSession, replica: TxnSession) -> None:
        self._primary = primary
        self._replica = replica
        self.timestamp, self.safe_timestamp = primary.timestamp, primary.safe_timestamp
        self.dump = primary.dump

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        on_replica = options.reads_only and options.read_from == "eventual"
        session = self._replica if on_replica else self._primary
        return await session.transact(body, options, footprint)

    async def close(self) -> None:
        await self._replica.close()
        await self._primary.close()
