"""Timestamp batching, and discovery of the placement driver's leader."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from splitbrain.cluster.client.backoff import Backoff, RetriesExhausted, RetryBudget
from splitbrain.cluster.client.pd_client import PdClient, PdFailed
from splitbrain.cluster.messages import pd, pd_types
from splitbrain.env.random import Random

from .scripted import NODES, Scripted


class Members(Scripted):
    """A client of scripted PD members. Without a script, every member acts as the leader."""

    def __init__(self, script: Any = None) -> None:
        super().__init__(lambda node, request: None, pd=script)
        self.client = PdClient(self, self, NODES, timeout_s=0.1)

    async def timestamp(self, timeout_s: float = 2.0) -> int:
        budget = RetryBudget(self, Backoff(Random(1).stream("x")), timeout_s=timeout_s)
        return await self.client.timestamp(budget)


def test_concurrent_callers_share_a_request_and_get_distinct_timestamps() -> None:
    members = Members()

    async def ask(delay_s: float) -> int:
        await asyncio.sleep(delay_s)
        return await members.timestamp()

    async def main() -> list[int]:
        return await asyncio.gather(*map(ask, [0.0, 0.0002, 0.0004, 0.0006, 0.0008, 0.0024]))

    assert len(set(members.run(main()))) == 6
    assert [request.count for _, _, request in members.pd_requests] == [1, 4, 1]
    # Callers that arrived during the first request were served by the second.
    assert members.pd_requests[1][0] >= 0.0008


def test_timestamp_comes_from_a_request_sent_after_the_call() -> None:
    members = Members()

    async def ask(delay_s: float) -> None:
        for _ in range(20):
            await asyncio.sleep(delay_s)
            last_ts = members.last_ts
            assert await members.timestamp() > last_ts

    async def main() -> None:
        await asyncio.gather(*(ask(0.0002 * n) for n in range(1, 6)))

    members.run(main())
    assert len(members.pd_requests) < 80


def test_leader_is_discovered_and_cached() -> None:
    def script(node: str, request: Any) -> Any:
        if isinstance(request, pd.GetMembers):
            return pd.GetMembersReply((), "n3")
        if node == "n3":
            return pd.TsoReply(7, 1, 1)
        return ConnectionError() if node == "n1" else pd.TsoReply(error=pd_types.PdNotLeader())

    members = Members(script)
    members.run(members.timestamp())
    assert members.run(members.timestamp()) == (7 << 18) + 1
    assert [node for _, node, _ in members.pd_requests] == ["n1", "n2", "n3", "n3"]


def test_leader_hint_is_followed_immediately() -> None:
    def script(node: str, request: Any) -> Any:
        error_reply = pd.TsoReply(error=pd_types.PdNotLeader("n2"))
        return pd.TsoReply(7, 1, 1) if node == "n2" else error_reply

    members = Members(script)
    members.run(members.timestamp())
    assert [when for when, _, _ in members.pd_requests] == [0.0, 0.001]


def test_one_callers_deadline_does_not_fail_the_rest_of_the_batch() -> None:
    def script(node: str, request: Any) -> Any:
        if isinstance(request, pd.GetMembers):
            return pd.GetMembersReply((), "n1")
        answers = members.loop.time() > 0.5
        return pd.TsoReply(7, 9, request.count) if answers else TimeoutError()

    members = Members(script)

    async def main() -> list[Any]:
        asks = map(members.timestamp, (0.2, 2.0))
        return await asyncio.gather(*asks, return_exceptions=True)

    urgent, patient = members.run(main())
    assert isinstance(urgent, RetriesExhausted)
    assert patient == (7 << 18) + 9


def test_non_retryable_error_is_raised() -> None:
    members = Members(lambda node, request: pd.TsoReply(error=pd_types.ClusterMismatch(1, 2)))
    with pytest.raises(PdFailed, match="pd-refused"):
        members.run(members.timestamp())
