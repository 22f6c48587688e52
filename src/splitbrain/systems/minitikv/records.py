"""Reads the stored contents of regions from their leaders, for checks of internal invariants."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from splitbrain.checkers.transactions.evidence import LockRecord, Part, WriteRecord
from splitbrain.cluster.messages import Context
from splitbrain.cluster.messages.txn import ListRecords, ListRecordsReply
from splitbrain.contracts.testbed import Testbed
from splitbrain.env import Caller
from splitbrain.errors import Definite
from splitbrain.systems.minitikv.sessions import as_stored

_STATUS_TIMEOUT_S = 1.0


class Records:
    """Reads the records of one cluster."""

    def __init__(
        self,
        testbed: Testbed,
        stores: tuple[str, ...],
        caller: Callable[[], Caller],
        timeout_s: float,
    ) -> None:
        self._testbed = testbed
        self._stores = stores
        self._caller = caller
        self._timeout_s = timeout_s

    async def all(self) -> list[Part]:
        """Return the contents of all regions that have a leader. Unresponsive stores are skipped."""

        async def parts_led_by(node: str) -> list[Part]:
            try:
                return await self.led_by(node)
            except Definite:
                return []

        parts_by_store = await asyncio.gather(*map(parts_led_by, self._stores))
        return [part for store_parts in parts_by_store for part in store_parts]

    async def led_by(self, node: str) -> list[Part]:
        """Return the contents of the regions that ``node`` leads, confirmed by a majority.

        Raises:
            Definite: the node is down or recovering, or has lost the leadership of a region
                (``no-dump``).
        """
        if self._testbed.node(node).state().status == "new":  # a spare that was not started
            return []
        try:
            answer = await self._testbed.node(node).control(
                "regions", {}, timeout_s=_STATUS_TIMEOUT_S
            )
        except (ConnectionError, TimeoutError, ValueError) as error:
            raise Definite("no-dump", str(error)) from error
        parts = []
        for region in answer["regions"]:
            if region["role"] != "leader":
                continue
            conf_version, version = region["epoch"]
            request = ListRecords(Context(region["id"], conf_version, version))
            try:
                reply = await self._caller().call(node, request, timeout_s=self._timeout_s)
            except (ConnectionError, TimeoutError, EOFError) as error:
                raise Definite("no-dump", str(error)) from error
            if reply.region_error is not None:
                raise Definite("no-dump", f"region {region['id']}: {reply.region_error}")
            parts.append(part_of(region["id"], reply))
        return parts


def _key_text(key: bytes) -> str:
    """Decode a key, escaping any non-UTF-8 bytes that another client wrote."""
    return key.decode(errors="backslashreplace")


def part_of(region: int, reply: ListRecordsReply) -> Part:
    """Convert a region's records to the format of a dump."""
    locks = (
        LockRecord(
            key=_key_text(entry.lock.key),
            kind=entry.lock.kind.name.lower(),  # type: ignore[arg-type]
            start_ts=entry.lock.start_ts,
            primary=_key_text(entry.lock.primary),
            for_update_ts=entry.lock.for_update_ts,
            min_commit_ts=entry.lock.min_commit_ts,
            async_commit=entry.lock.use_async_commit,
            value=as_stored(entry.value, _key_text(entry.lock.key)),
            secondaries=tuple(map(_key_text, entry.lock.secondaries)),
        )
        for entry in reply.locks
    )
    records = (
        WriteRecord(
            key=_key_text(entry.key),
            commit_ts=entry.commit_ts,
            start_ts=entry.start_ts,
            kind=entry.kind,  # type: ignore[arg-type]
            value=as_stored(entry.value, _key_text(entry.key)),
            overlapped_rollback=entry.overlapped_rollback,
        )
        for entry in reply.records
    )
    return Part(
        region=region,
        # Other clients may split regions at arbitrary bytes. Latin-1 preserves the byte order.
        start=reply.start.decode("latin-1"),
        end=reply.end.decode("latin-1"),
        applied=reply.applied,
        fresh=True,
        safe_point=reply.safe_point,
        locks=tuple(locks),
        writes=tuple(records),
    )
