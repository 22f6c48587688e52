"""The ``kafka`` workload, in which clients append to logs and poll from committed offsets.

Each session is a consumer. It starts after the last committed offset, polls, and commits the offset
of what it received. At the end, every node reads every log from the beginning. These reads
are repeated until they reach the last acknowledged offset, or make no progress for
``catch-up-seconds``.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, Final, Self

from splitbrain.checkers.durability import Access, DataType, Durability, KeyHistory, Write
from splitbrain.checkers.log import LogChecker
from splitbrain.checkers.messages import MessagesChecker
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, HarnessError, Undecodable, Undetermined
from splitbrain.history.op import Op
from splitbrain.workloads.clients import Rpc, SessionClient
from splitbrain.workloads.durability import DurabilityOptions
from splitbrain.workloads.keys import FinalReadsByAll, KeyWindow, ReadShare, sliding_keys


class KafkaOptions(KeyWindow, ReadShare):
    keys = 4


OPTIONS = KafkaOptions.declarations()

_POLLS_MAX: Final = 10_000
_WAIT_NS: Final = 2_000_000_000
"""The delay before the final reads, which lets all nodes catch up."""


class LogClient(SessionClient):
    """Implements ``send``, ``poll`` and ``read``, which polls a whole log from the beginning."""

    _offsets: dict[str, int]
    """The next offset to poll in each log."""

    async def open(self, node: str) -> Self:
        client = await super().open(node)
        client._offsets = {}
        return client

    async def _do(self, session: Rpc, op: Op) -> Any:
        log = str(op.key)
        if op.f == "send":
            response = await session.call("send", "offset", key=log, msg=op.value)
            if type(response["offset"]) is not int:
                raise HarnessError(
                    "the response to a send request contains the invalid offset "
                    f"{response['offset']!r}: expected an integer"
                )
            return [response["offset"], op.value]
        if op.f == "poll":
            return await self._poll_next(session, log)
        if op.f == "read":
            return await _read_all(session, log)
        raise HarnessError(f"unknown log operation {op.f!r}: expected send, poll or read")

    async def _poll_next(self, session: Rpc, log: str) -> list[Any]:
        if log not in self._offsets:
            response = await session.call("list_committed_offsets", "offsets", keys=[log])
            self._offsets[log] = response["offsets"].get(log, -1) + 1
        begin = self._offsets[log]
        messages = await _poll(session, log, begin)
        if messages:
            last = max(offset for offset, _ in messages)
            self._offsets[log] = last + 1
            # If the commit fails, other consumers start from an earlier offset.
            with contextlib.suppress(Definite, Undetermined):
                await session.call("commit_offsets", offsets={log: last})
        return [begin, messages]


async def _poll(session: Rpc, log: str, begin: int) -> list[list[Any]]:
    """Return the messages that the node returns for one poll from the given offset."""
    logs: Mapping[str, Any] = (await session.call("poll", "msgs", offsets={log: begin}))["msgs"]
    messages = logs.get(log) or []
    if not all(
        isinstance(message, list) and len(message) == 2 and type(message[0]) is int
        for message in messages
    ):
        raise Undecodable(messages, key=log)
    return list(messages)


async def _read_all(session: Rpc, log: str) -> list[Any]:
    messages: list[list[Any]] = []
    for _ in range(_POLLS_MAX):
        next_messages = await _poll(session, log, messages[-1][0] + 1 if messages else 0)
        if not next_messages or (messages and next_messages[-1][0] <= messages[-1][0]):
            return [0, messages + next_messages]
        messages += next_messages
    raise Undetermined(
        "endless",
        f"cannot read log {log} to its end: it was still returning new messages after "
        f"{_POLLS_MAX} polls",
    )


class _LastOffset(DataType):
    """A write is the offset of a message, and a read is the last offset that it reached."""

    def missing(self, key: KeyHistory, value: Any) -> Sequence[Write]:
        return [write for write in key.writes if write.end and write.value > value]


def _accesses(op: Op) -> list[Access]:
    if op.f == "send":
        return [("w", op.key, op.value[0] if op.type == "ok" else None)]
    if op.f == "read" and op.type == "ok":
        return [("r", op.key, max((offset for offset, _ in op.value[1]), default=-1))]
    return []


def kafka(spec: TestSpec) -> Workload:
    """Messages in Kafka-style logs must keep their offsets, and consumers must not skip any.

    Clients send unique messages to several logs, poll the logs, and commit offsets. The checker
    reports messages that are lost, duplicated or reordered, and any offset at which two different
    messages were seen.
    """
    options = KafkaOptions.of(spec)
    reads = options.read_share

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        return ("poll", None) if stream.random() < reads else ("send", unique)

    return Workload(
        name="kafka",
        vocabulary="rpc",
        generator=sliding_keys(draw, options),
        final_generator=FinalReadsByAll(wait_ns=_WAIT_NS),
        final_reads="every-node",
        client=LogClient,
        checkers={"log": LogChecker(), "messages": MessagesChecker()},
        functions=("send", "poll"),
        durability=Durability(
            data_type=_LastOffset(),
            accesses=_accesses,
            catch_up_s=DurabilityOptions.of(spec).catch_up_seconds,
            has_stale_reads=False,  # a lagging node returns fewer messages, but skips none
            sim_version=3,
        ),
    )


WORKLOADS = {"kafka": kafka}
