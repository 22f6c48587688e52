"""``kafka``: messages are sent to logs, and consumers poll them from their committed offsets.

Each session is a consumer.  It starts after the last committed offset, polls, and commits what it has
received.  At the end every log is read from the beginning.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, Final, Self

from splitbrain.checkers.log import LogChecker
from splitbrain.checkers.messages import MessagesChecker
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, HarnessError, Undecodable, Undetermined
from splitbrain.history.op import Op
from splitbrain.workloads.clients import Rpc, SessionClient
from splitbrain.workloads.keys import FinalReadsByAll, KeyWindow, ReadShare, sliding_keys


class KafkaOptions(KeyWindow, ReadShare):
    keys = 4


OPTIONS = KafkaOptions.declarations()

_POLLS_MAX: Final = 10_000
_WAIT_NS: Final = 2_000_000_000
"""The wait before the final reads, so that all nodes have everything by then."""


class LogClient(SessionClient):
    """``send``, ``poll``, and ``read``, which polls from the beginning to the end of the log."""

    _offsets: dict[str, int]
    """By log, the next offset to poll."""

    async def open(self, node: str) -> Self:
        client = await super().open(node)
        client._offsets = {}
        return client

    async def _do(self, session: Rpc, op: Op) -> Any:
        log = str(op.key)
        if op.f == "send":
            answer = await session.call("send", "offset", key=log, msg=op.value)
            if type(answer["offset"]) is not int:
                raise HarnessError(f"a message was sent to offset {answer['offset']!r}")
            return [answer["offset"], op.value]
        if op.f == "poll":
            return await self._poll_next(session, log)
        if op.f == "read":
            return await _read_all(session, log)
        raise HarnessError(f"a log has no operation {op.f!r}")

    async def _poll_next(self, session: Rpc, log: str) -> list[Any]:
        if log not in self._offsets:
            answer = await session.call("list_committed_offsets", "offsets", keys=[log])
            self._offsets[log] = answer["offsets"].get(log, -1) + 1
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
    """The messages from that offset on, as many as the node returns."""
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
    raise Undetermined("endless", f"log {log} did not end after {_POLLS_MAX} polls")


def kafka(spec: TestSpec) -> Workload:
    """Messages keep their offsets in a log, and no consumer skips one."""
    options = KafkaOptions.of(spec)
    reads = options.read_share

    def draw(stream: Stream, unique: int) -> tuple[str, Any]:
        return ("poll", None) if stream.random() < reads else ("send", unique)

    return Workload(
        name="kafka",
        vocabulary="rpc",
        generator=sliding_keys(draw, options),
        final_generator=FinalReadsByAll(wait_ns=_WAIT_NS),
        client=LogClient,
        checkers={"log": LogChecker(), "messages": MessagesChecker()},
        functions=("send", "poll"),
    )


WORKLOADS = {"kafka": kafka}
