"""The placement driver over gRPC: replies to TiKV's clients, and minitikv's extensions."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import grpc
import grpc.aio
import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages import pd
from splitbrain.cluster.messages.pd_types import ClusterMismatch, PdBusy, PdMember, PdNotLeader
from splitbrain.cluster.messages.region import ReplicaRead
from splitbrain.cluster.rpc import pdpb_pb2 as pdpb
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from splitbrain.cluster.rpc.tikv_service import OWN_PATH

MEMBERS = pd.GetMembersReply((PdMember("n1", 1), PdMember("n2", 2)), "n2")
NOT_LEADER = PdNotLeader("n2")


def follower(request: Any) -> Any:
    """Reply as a member that is not the leader."""
    return {
        pd.GetMembers: MEMBERS,
        pd.GetRegion: pd.GetRegionReply(error=NOT_LEADER),
        pd.AllocId: pd.AllocIdReply(error=NOT_LEADER),
        pd.Tso: pd.TsoReply(error=NOT_LEADER),
    }[type(request)]


class Oracle:
    """A leader that issues consecutive timestamps. A request for exactly 13 fails."""

    def __init__(self) -> None:
        self.logical = 0

    def __call__(self, request: Any) -> Any:
        if isinstance(request, pd.WatchTopology):
            return pd.WatchTopologyReply(term=request.term + 1)
        if isinstance(request, m.RawGet):
            return m.RawGetReply(value=request.context.replica_read.name.encode())
        if request.count == 13:
            return pd.TsoReply(error=PdBusy("thirteen"))
        self.logical += request.count
        return pd.TsoReply(physical=5, logical=self.logical, count=request.count)


def serve(
    kit: Any,
    answer: Callable[[Any], Any],
    body: Callable[[Any, GrpcCaller], Coroutine[Any, Any, None]],
) -> None:
    """Run ``body`` with a channel and a caller that are connected to a PD member."""

    async def main() -> None:
        addresses = {"n1": f"127.0.0.1:{kit.find_port()}", "n2": "127.0.0.1:1"}
        node = kit.toy("n1", addresses, answer=answer, static_pd=False)
        caller = GrpcCaller(addresses, tuple(addresses))
        async with kit.closing(caller, node):
            await node.start()
            async with grpc.aio.insecure_channel(addresses["n1"]) as channel:
                async with asyncio.timeout(10):
                    await body(channel, caller)

    asyncio.run(main())


async def ask(channel: Any, name: str, request: Any, response: Any) -> Any:
    method = channel.unary_unary(f"/pdpb.PD/{name}")
    return response.FromString(await method(request.SerializeToString(), timeout=5))


def test_follower_serves_only_get_members(kit: Any) -> None:
    async def body(channel: Any, caller: GrpcCaller) -> None:
        members = await ask(
            channel, "GetMembers", pdpb.GetMembersRequest(), pdpb.GetMembersResponse
        )
        assert members.header.cluster_id == 7
        assert not members.header.HasField("error")
        assert members.leader.client_urls == ["http://127.0.0.1:1"]
        for name, request, response in (
            ("GetRegion", pdpb.GetRegionRequest(), pdpb.GetRegionResponse),
            ("AllocID", pdpb.AllocIDRequest(), pdpb.AllocIDResponse),
        ):
            with pytest.raises(grpc.RpcError) as caught:
                await ask(channel, name, request, response)
            assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        reply = await caller.call("n1", pd.GetRegion(b"k"), timeout_s=2)
        assert reply == pd.GetRegionReply(error=NOT_LEADER)
        reply = await caller.call("n1", pd.Tso(), timeout_s=2)
        assert reply == pd.TsoReply(error=NOT_LEADER)
        reply = await caller.call("n1", pd.GetMembers(), timeout_s=2)
        assert [(member.name, member.id) for member in reply.members] == [("n1", 1), ("n2", 2)]
        assert reply.members[1].address == "127.0.0.1:1"
        assert (reply.leader, reply.cluster_id, reply.error) == ("n2", 7, None)

    serve(kit, follower, body)


def test_timestamps_arrive_in_order_on_one_stream(kit: Any) -> None:
    """Each request gets one reply, with the same count and the last allocated timestamp."""

    async def body(channel: Any, _: GrpcCaller) -> None:
        call = channel.stream_stream("/pdpb.PD/Tso")()
        counts = (1, 5, 64)
        for count in counts:
            header = pdpb.RequestHeader(cluster_id=7)
            await call.write(pdpb.TsoRequest(header=header, count=count).SerializeToString())
        logical = 0
        for count in counts:
            answer = pdpb.TsoResponse.FromString(await call.read())
            logical += count
            assert answer.header.cluster_id == 7
            assert not answer.header.HasField("error")
            assert (answer.count, answer.timestamp.logical) == (count, logical)
        wrong = pdpb.TsoRequest(header=pdpb.RequestHeader(cluster_id=8), count=1)
        await call.write(wrong.SerializeToString())
        with pytest.raises(grpc.RpcError) as caught:
            await call.read()
        assert caught.value.code() is grpc.StatusCode.FAILED_PRECONDITION
        assert caught.value.details() == "mismatch cluster id, need 7 but got 8"

    serve(kit, Oracle(), body)


def test_caller_gets_timestamps_concurrently_and_after_an_error(kit: Any) -> None:
    async def body(_: Any, caller: GrpcCaller) -> None:
        calls = [caller.call("n1", pd.Tso(count), timeout_s=2) for count in (1, 2, 3)]
        replies = await asyncio.gather(*calls)
        assert [reply.count for reply in replies] == [1, 2, 3]
        timestamps = [
            reply.logical - offset for reply in replies for offset in range(reply.count)
        ]
        assert sorted(timestamps) == [1, 2, 3, 4, 5, 6]  # no timestamp was allocated twice
        reply = await caller.call("n1", pd.Tso(13), timeout_s=2)
        assert reply == pd.TsoReply(error=PdBusy("thirteen"))
        assert (await caller.call("n1", pd.Tso(4), timeout_s=2)).logical == 10
        reply = await caller.call("n1", pd.Tso(1, cluster_id=8), timeout_s=2)
        assert reply == pd.TsoReply(error=ClusterMismatch(8, 7))

    serve(kit, Oracle(), body)


def test_other_requests_use_the_minitikv_service(kit: Any) -> None:
    async def body(channel: Any, caller: GrpcCaller) -> None:
        reply = await caller.call("n1", pd.WatchTopology(term=4), timeout_s=2)
        assert reply == pd.WatchTopologyReply(term=5)
        for kind in ReplicaRead:
            read = m.RawGet(b"k", m.Context(replica_read=kind))
            assert (await caller.call("n1", read, timeout_s=2)).value == kind.name.encode()
        method = channel.unary_unary(OWN_PATH)
        for data, code in (
            (b"nonsense", grpc.StatusCode.INVALID_ARGUMENT),
            (m.encode(m.RaftBatch(())), grpc.StatusCode.UNIMPLEMENTED),
        ):
            with pytest.raises(grpc.RpcError) as caught:
                await method(data, timeout=2)
            assert caught.value.code() is code

    serve(kit, Oracle(), body)
