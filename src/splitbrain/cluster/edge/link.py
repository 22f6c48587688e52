"""The connection of a real proxy to its cluster, by minitikv's client."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence

from splitbrain.cluster.client.options import TxnOptions
from splitbrain.cluster.client.txn import Transaction
from splitbrain.cluster.connection import Client, connect
from splitbrain.cluster.edge.core import Answer, Batch, deliver, key_bytes
from splitbrain.env.grpc_channels import Tls


class ClusterLink:
    """An ``Exchange``.  It connects for the first batch, as a device may start without a link.

    Args:
        endpoints: HOST:PORT of members of the placement driver.
        tls: files of a cluster that speaks TLS.
        reached: called at each step of a transaction, see ``client.failpoints``.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        tls: Tls | None = None,
        reached: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._endpoints = endpoints
        self._tls = tls
        self._reached = reached
        self._client: Client | None = None
        self._open = contextlib.AsyncExitStack()

    async def __call__(self, batch: Batch) -> Answer:
        if self._client is None:
            connection = connect(self._endpoints, tls=self._tls)
            self._client = await self._open.enter_async_context(connection)
        txn = await self._client.txn.begin(TxnOptions(), hook=self._hook)
        try:
            answer = await deliver(_Keys(txn), batch)
        except BaseException:
            await txn.rollback()
            raise
        await txn.commit()
        return answer

    async def _hook(self, step: str, _: object) -> None:
        self._reached(step)

    async def close(self) -> None:
        await self._open.aclose()


class _Keys:
    """The keys of a minitikv transaction, as text."""

    def __init__(self, txn: Transaction) -> None:
        self._txn = txn

    async def get(self, key: str) -> bytes | None:
        return await self._txn.get(key_bytes(key))

    async def put(self, key: str, value: bytes) -> None:
        await self._txn.put(key_bytes(key), value)

    async def delete(self, key: str) -> None:
        await self._txn.delete(key_bytes(key))
