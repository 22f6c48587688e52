"""The ``watch`` session for etcd."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final

import grpc.aio

import splitbrain.systems.etcd.etcd_pb2 as pb
from splitbrain import (
    Compacted,
    Definite,
    WatchBatch,
    WatchEvent,
    WatchStart,
    decode_value,
    report_revision,
)
from splitbrain.systems.etcd.member import Member
from splitbrain.systems.etcd.session import KvSession, change_of, end_of
from splitbrain.systems.etcd.settings import EtcdOptions

_REQUEST_INTERVAL_S: Final = 0.2
"""The minimum time between two requests for a progress notification."""


class WatchSession(KvSession):
    """Implements ``contracts.watch.Watches``. Each watch has its own gRPC stream."""

    def __init__(self, member: Member, options: EtcdOptions) -> None:
        super().__init__(member, serializable=False)
        self._progress = options.watch_progress
        self._watch_copies = options.watch_copies
        if options.watch_copies:
            member.limit_buffering()

    async def write_many(self, prefix: str, changes: Mapping[str, Any]) -> None:
        steps = [
            change_of(f"{prefix}{name}".encode(), value) for name, value in changes.items()
        ]
        report_revision((await self._member.ask(pb.TxnRequest(success=steps))).header.revision)

    async def watch(self, prefix: str, start: WatchStart) -> AsyncIterator[WatchBatch]:
        revision = start.revision
        if revision is None:
            # The revision of the ``created`` response can be newer than the watch's first event.
            request = pb.RangeRequest(key=prefix.encode(), serializable=True)
            revision = (await self._member.ask(request, leaderless=True)).header.revision + 1
        create = pb.WatchCreateRequest(
            key=prefix.encode(),
            range_end=end_of(prefix),
            start_revision=revision,
            progress_notify=self._progress != "none",
            prev_kv=True,
        )
        next_request_s = 0.0
        async with self._member.watch_stream() as call:
            for _ in range(1 + self._watch_copies):
                await call.write(pb.WatchRequest(create_request=create))
            while (response := await call.read()) is not grpc.aio.EOF:  # type: ignore[attr-defined]
                if response.watch_id > 0:  # a copy, which only keeps the stream busy
                    continue
                if response.compact_revision:
                    oldest = response.compact_revision
                    raise Compacted(f"the oldest revision is {oldest}", oldest=oldest)
                if response.canceled:
                    raise Definite("watch-canceled", response.cancel_reason)
                if self._progress == "requested" and time.monotonic() >= next_request_s:
                    next_request_s = time.monotonic() + _REQUEST_INTERVAL_S
                    await call.write(
                        pb.WatchRequest(progress_request=pb.WatchProgressRequest())
                    )
                if response.events:
                    yield WatchBatch([_event_of(event) for event in response.events])
                elif not response.created:
                    yield WatchBatch(progress=response.header.revision)
                elif start.revision is None:
                    yield WatchBatch(progress=revision - 1)


def _event_of(event: pb.Event) -> WatchEvent:
    key, revision = event.kv.key.decode(errors="replace"), event.kv.mod_revision
    value = None if event.type == pb.Event.DELETE else decode_value(event.kv.value, key)
    if event.HasField("prev_kv"):
        return WatchEvent(revision, key, value, decode_value(event.prev_kv.value, key))
    if event.kv.create_revision == revision:
        return WatchEvent(revision, key, value, None)
    return WatchEvent(revision, key, value)
