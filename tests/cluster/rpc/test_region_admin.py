"""SplitRegion and UnsafeDestroyRange, sent to a store process through gRPC."""

from __future__ import annotations

import asyncio
from typing import Any

import grpc.aio
import pytest

from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
from splitbrain.cluster.rpc import metapb_pb2 as metapb


class Wire:
    """Sends requests to one store over a real channel."""

    def __init__(self, channel: Any) -> None:
        self._channel = channel

    async def ask(self, name: str, request: Any, response: Any) -> Any:
        call = self._channel.unary_unary(f"/tikvpb.Tikv/{name}")
        return response.FromString(await call(request.SerializeToString(), timeout=5))

    async def split(self, region: metapb.Region, *keys: bytes) -> Any:
        while True:
            request = kvrpcpb.SplitRegionRequest(context=context(region), split_keys=keys)
            answer = await self.ask("SplitRegion", request, kvrpcpb.SplitRegionResponse)
            error = answer.region_error
            if not (error.HasField("not_leader") or error.HasField("server_is_busy")):
                return answer
            await asyncio.sleep(0.1)

    async def get(self, region: metapb.Region, key: bytes) -> Any:
        while True:
            request = kvrpcpb.GetRequest(context=context(region), key=key, version=9 << 40)
            answer = await self.ask("KvGet", request, kvrpcpb.GetResponse)
            if not answer.HasField("region_error"):
                return answer
            await asyncio.sleep(0.1)

    async def put(self, region: metapb.Region, key: bytes, ts: int) -> None:
        mutation = kvrpcpb.Mutation(op=kvrpcpb.Put, key=key, value=b"v")
        prewrite = kvrpcpb.PrewriteRequest(
            context=context(region), mutations=[mutation], primary_lock=key, start_version=ts
        )
        answer = await self.ask("KvPrewrite", prewrite, kvrpcpb.PrewriteResponse)
        assert answer == kvrpcpb.PrewriteResponse()
        commit = kvrpcpb.CommitRequest(
            context=context(region), keys=[key], start_version=ts, commit_version=ts + 1
        )
        answer = await self.ask("KvCommit", commit, kvrpcpb.CommitResponse)
        assert answer == kvrpcpb.CommitResponse(commit_version=ts + 1)


def context(region: metapb.Region) -> Any:
    return kvrpcpb.Context(region_id=region.id, region_epoch=region.region_epoch)


def first() -> metapb.Region:
    return metapb.Region(id=1, region_epoch=metapb.RegionEpoch(conf_ver=1, version=1))


@pytest.mark.processes
def test_a_store_splits_regions_and_destroys_ranges(cluster: Any) -> None:
    options = {
        "store": {"nodes": ["n1"], "mode": "txn", "pd": ["n1"], "scale": 0.1},
        "pd": {"node": "n1", "nodes": ["n1"], "replicas": 1, "scale": 0.1},
    }

    async def main() -> None:
        cluster.start("n1", **options)
        await cluster.ready("n1")
        async with grpc.aio.insecure_channel(cluster.addresses["n1"]) as channel:
            wire = Wire(channel)
            answer = await wire.split(first(), b"m", b"g", b"m")
            bounds = [(each.start_key, each.end_key) for each in answer.regions]
            g, last = encode_key(b"g"), encode_key(b"m")
            assert bounds == [(b"", g), (g, last), (last, b"")]
            low, middle, high = answer.regions
            assert high.id == 1
            assert answer.left == low
            assert answer.right == high
            # Keys outside the region are rejected. Splitting at an existing boundary does nothing.
            assert (await wire.split(low, b"x")).region_error.HasField("key_not_in_region")
            assert (await wire.split(first(), b"x")).region_error.HasField("epoch_not_match")
            assert list((await wire.split(middle, b"g")).regions) == [middle]

            await wire.put(low, b"a", 10)
            await wire.put(middle, b"h", 20)
            await wire.put(high, b"z", 30)
            destroy = kvrpcpb.UnsafeDestroyRangeRequest(start_key=b"b", end_key=b"n")
            response = kvrpcpb.UnsafeDestroyRangeResponse
            assert await wire.ask("UnsafeDestroyRange", destroy, response) == response()

        # After the log is replayed, the destroyed keys are still gone and the others remain.
        cluster.kill("n1")
        cluster.start("n1", **options)
        await cluster.ready("n1")
        async with grpc.aio.insecure_channel(cluster.addresses["n1"]) as channel:
            wire = Wire(channel)
            for region, key, exists in ((low, b"a", True), (middle, b"h", False)):
                answer = await wire.get(region, key)
                assert answer.not_found is not exists
                assert bool(answer.value) is exists

    asyncio.run(asyncio.wait_for(main(), 60))
