"""In-memory connections to a front end, and the base class of the sessions that use them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final, TypeVar

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.contracts.workload import Body, Txn, TxnOptions
from splitbrain.env.random import Stream
from splitbrain.env.tasks import end_tasks, start_task
from splitbrain.errors import Undetermined
from splitbrain.systems.common.sessions import WithoutTimestamps
from splitbrain.systems.minitikv.sessions import TxnSession
from splitbrain.workloads.txn_client import TxnWorkloadOptions, run_micros

T = TypeVar("T")
Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Coroutine[Any, Any, None]]

_DROP_DELAYS_S: Final = (0.0, 0.002, 0.01, 0.05)
"""How long after a request its connection is dropped. The server may still be executing it."""


class Pipe(asyncio.Transport):
    """A connection, which is also the transport that the server writes to."""

    def __init__(self, drop_share: float, stream: Stream) -> None:
        super().__init__()
        self.requests, self.responses = asyncio.StreamReader(), asyncio.StreamReader()
        self._drop_share, self._stream = drop_share, stream
        self._is_closed = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._is_closed:
            self.responses.feed_data(bytes(data))

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        self._is_closed = True
        self.requests.feed_eof()
        self.responses.feed_eof()

    async def exchange(self, request: bytes, receive: Callable[[], Awaitable[T]]) -> T:
        """Send a request, and return the response that ``receive`` reads from ``responses``.

        Raises:
            Undetermined: the connection was closed before the response arrived.
        """
        try:
            if not self._is_closed:
                self.requests.feed_data(request)
            if self._stream.random() < self._drop_share:
                await asyncio.sleep(self._stream.choice(_DROP_DELAYS_S))
                raise EOFError
            return await receive()
        except EOFError:
            self.close()
            raise Undetermined("connection-lost") from None


class FrontEndSession(WithoutTimestamps):
    """Implements ``contracts.workload.Transactions``. Each session has its own front end.

    Args:
        drop_share: the fraction of requests whose connection is dropped before the response.

    Attributes:
        txn: the session through which the front end accesses the cluster.
    """

    def __init__(
        self, txn: TxnSession, options: TxnWorkloadOptions, drop_share: float, stream: Stream
    ) -> None:
        self.txn = txn
        self._options, self._drop_share, self._stream = options, drop_share, stream
        self._connections: dict[asyncio.Task[None], Pipe] = {}

    def _connect(self, serve: Serve) -> Pipe:
        pipe = Pipe(self._drop_share, self._stream)
        protocol = asyncio.StreamReaderProtocol(pipe.requests)
        writer = asyncio.StreamWriter(pipe, protocol, pipe.requests, asyncio.get_running_loop())
        task = start_task(serve(pipe.requests, writer))
        self._connections[task] = pipe
        task.add_done_callback(self._connections.pop)
        return pipe

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        raise NotImplementedError

    async def _autocommit(self, body: Body[T]) -> T:
        """Run a body that sends a single statement, without opening a transaction."""
        raise NotImplementedError

    async def whole(self, micros: Sequence[Sequence[Any]]) -> list[list[Any]]:
        """Run micro-operations atomically. A single one is sent without a transaction."""
        mode: str = self._options.txn_mode
        if len(micros) == 1:
            mode = "optimistic"
        elif mode == "both":
            mode = self._stream.choice(("optimistic", "pessimistic"))

        async def body(txn: Txn) -> list[list[Any]]:
            locking = self._options.locking_reads
            return await run_micros(txn, micros, "{:08d}".format, mode=mode, locking=locking)

        if len(micros) == 1:
            return await self._autocommit(body)
        return await self.transact(body, TxnOptions(), Footprint())

    async def close(self) -> None:
        for pipe in self._connections.values():
            pipe.close()
        await end_tasks([*self._connections])
        await self.txn.close()
