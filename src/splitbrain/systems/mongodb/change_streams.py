"""The ``watch`` sessions, which read MongoDB's change streams.

The revision of an event is its ``clusterTime``, with the seconds in the upper 32 bits.
"""

from __future__ import annotations

import contextlib
import logging
import re
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final

import pymongo
from bson import Timestamp
from pymongo import errors

from splitbrain import (
    Compacted,
    Footprint,
    Txn,
    TxnOptions,
    Undecodable,
    WatchBatch,
    WatchEvent,
    WatchStart,
)
from splitbrain.systems.mongodb import driver
from splitbrain.systems.mongodb.session import Session

_AWAIT_MS: Final = 200
"""How long the server waits for an event before it sends an empty batch."""
_HISTORY_LOST: Final = 286
_TOKEN_TIME: Final = re.compile("82([0-9A-F]{16})")
"""A resume token begins with the type code of a timestamp, and the cluster time."""
# The driver logs a traceback whenever it cannot close the cursor of an unreachable server.
logging.getLogger("pymongo").addHandler(logging.NullHandler())


class WatchSession(Session):
    """Implements ``contracts.watch.Watches``. Watches are resumed by their resume tokens."""

    async def watch(self, prefix: str, start: WatchStart) -> AsyncIterator[WatchBatch]:
        """Yield one batch for each event, and a progress notification for each empty response."""
        keys = {"$match": {"documentKey._id": {"$regex": f"^{re.escape(prefix)}"}}}
        time = None if start.revision is None else Timestamp(*divmod(start.revision, 2**32))
        async with self._stream_operation() as collection:
            stream = await collection.watch(
                [keys],
                resume_after=None if start.token is None else {"_data": start.token},
                start_at_operation_time=time,
                max_await_time_ms=_AWAIT_MS,
            )
        try:
            while stream.alive:
                async with self._stream_operation():
                    change = await stream.try_next()
                token = stream.resume_token["_data"] if stream.resume_token else None
                if change is not None:
                    yield WatchBatch([_event_of(change)], token=token)
                elif token is not None:
                    yield WatchBatch(progress=_progress_of(token), token=token)
        finally:
            with contextlib.suppress(errors.PyMongoError), pymongo.timeout(0.2):
                await stream.close()

    @contextlib.asynccontextmanager
    async def _stream_operation(self) -> AsyncIterator[Any]:
        with driver.reading():
            try:
                async with self._operation() as collection:
                    yield collection
            except errors.OperationFailure as error:
                if error.code == _HISTORY_LOST:
                    raise Compacted(driver.describe(error)[1]) from error
                raise


class ReplicaSetWatchSession(WatchSession):
    """Also writes several keys at one revision. Each shard would commit them at its own time."""

    async def write_many(self, prefix: str, changes: Mapping[str, Any]) -> None:
        async def write(txn: Txn) -> None:
            for name, value in changes.items():
                key = prefix + name
                await (txn.delete(key) if value is None else txn.put(key, value))

        await self.transact(write, TxnOptions(), Footprint())


def _event_of(change: Mapping[str, Any]) -> WatchEvent:
    """Convert a change event, or raise Undecodable if the test cannot have caused it."""
    try:
        time, key = change["clusterTime"], change["documentKey"]["_id"]
        if change["operationType"] == "delete":
            value = None
        elif change["operationType"] == "update":
            value = change["updateDescription"]["updatedFields"]["v"]
        else:
            value = change["fullDocument"]["v"]
    except KeyError:
        raise Undecodable(repr(change)) from None
    return WatchEvent(time.time << 32 | time.inc, key, value)


def _progress_of(token: str) -> int | None:
    """Return the last revision that is complete, given the token of an empty response.

    More events can have the token's own time. MongoDB does not document the format of tokens, so
    one in another format gives no progress notification.

    >>> _progress_of("8200000001000000052B0229296E04") == 1 << 32 | 4
    True
    """
    time = _TOKEN_TIME.match(token)
    return int(time[1], 16) - 1 if time else None
