"""Timestamps in batches, and the search for the placement driver's leader."""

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
    """A client of PD members that answer by the script; without a script they answer as leaders."""

    def __init__(self, script: Any = None) -> None:
        super().__init__(lambda node, request: None, pd=script)
        self.client = PdClient(self, self, NODES, timeout_s=0.1)

    async def timestamp(self, timeout_s: float = 2.0) -> int:
        budget = RetryBudget(self, Backoff(Random(1).stream("x")), timeout_s=timeout_s)
        return await self.client.timestamp(budget)


def test_callers_at_one_time_share_a_request_and_each_gets_its_own() -> None:
    members = Members()

    async def ask(delay_s: float) -> int:
        await asyncio.sleep(delay_s)
        return await members.timestamp()

    async def main() -> list[int]:
        return await asyncio.gather(*map(ask, [0.0, 0.0002, 0.0004, 0.0006, 0.0008, 0.0024]))

    assert len(set(members.run(main()))) == 6
    assert [request.count for _, _, request in members.pd_requests] == [1, 4, 1]
    # Callers that came during the first request got timestamps of the second one.
    assert members.pd_requests[1][0] >= 0.0008


def test_a_timestamp_is_of_a_request_sent_after_it_was_asked_for() -> None:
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


def test_the_leader_is_found() -> None:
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


def test_a_named_leader_is_asked_at_once() -> None:
    def script(node: str, request: Any) -> Any:
        refusal = pd.TsoReply(error=pd_types.PdNotLeader("n2"))
        return pd.TsoReply(7, 1, 1) if node == "n2" else refusal

    members = Members(script)
    members.run(members.timestamp())
    assert [when for when, _, _ in members.pd_requests] == [0.0, 0.001]


def test_who_waits_longest_for_a_timestamp_is_not_held_up_by_the_hasty() -> None:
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


def test_an_error_for_good_is_told() -> None:
    members = Members(lambda node, request: pd.TsoReply(error=pd_types.ClusterMismatch(1, 2)))
    with pytest.raises(PdFailed, match="pd-refused"):
        members.run(members.timestamp())
