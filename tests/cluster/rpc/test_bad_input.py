"""Stores reject invalid requests with a reason, and lose no data."""

from __future__ import annotations

import asyncio
import shutil
import signal
from typing import Any

import grpc
import grpc.aio
import pytest

from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
from splitbrain.cluster.rpc import metapb_pb2 as metapb

from .processes import Cluster

pytestmark = pytest.mark.processes


def context(**more: Any) -> kvrpcpb.Context:
    """Return the context for the initial region, before any split."""
    epoch = metapb.RegionEpoch(conf_ver=1, version=more.pop("version", 1))
    return kvrpcpb.Context(region_id=more.pop("region_id", 1), region_epoch=epoch, **more)


async def put(channel: Any, key: bytes, value: bytes, **more: Any) -> Any:
    method: Any = channel.unary_unary("/tikvpb.Tikv/RawPut")
    request = kvrpcpb.RawPutRequest(context=context(**more), key=key, value=value)
    response = await method(request.SerializeToString(), timeout=5)
    return kvrpcpb.RawPutResponse.FromString(response)


async def get(channel: Any, key: bytes) -> bytes:
    method: Any = channel.unary_unary("/tikvpb.Tikv/RawGet")
    request = kvrpcpb.RawGetRequest(context=context(), key=key)
    response = kvrpcpb.RawGetResponse.FromString(
        await method(request.SerializeToString(), timeout=5)
    )
    assert not response.HasField("region_error"), response
    value: bytes = response.value
    return value


def test_bad_requests_are_rejected_with_a_reason_and_change_nothing(single: Any) -> None:
    async def main() -> None:
        leader = await single.start_all(store={"max_entry_bytes": 4096})
        async with grpc.aio.insecure_channel(single.addresses[leader]) as channel:
            assert await put(channel, b"k", b"kept") == kvrpcpb.RawPutResponse()

            large = (await put(channel, b"k", b"x" * 5000)).region_error.raft_entry_too_large
            assert large.entry_size > 4096
            large = (await put(channel, b"k" * 5000, b"v")).region_error.raft_entry_too_large
            assert large.entry_size > 4096
            stale = (await put(channel, b"k", b"v", version=7)).region_error
            (current_region,) = stale.epoch_not_match.current_regions
            assert current_region.region_epoch.version == 1
            missing = (await put(channel, b"k", b"v", region_id=99)).region_error
            assert missing.region_not_found.region_id == 99
            with pytest.raises(grpc.aio.AioRpcError, match="for cluster 9") as caught:
                await put(channel, b"k", b"v", cluster_id=9)
            assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT

            await single.ask(leader, "clock-set", offset_ns=-3600 * 10**9)  # an hour back
            assert await put(channel, b"after", b"v") == kvrpcpb.RawPutResponse()
            assert await get(channel, b"k") == b"kept"
        rejections = [line for line in single.log(leader).splitlines() if "rejected" in line]
        assert len(rejections) == 3, (
            "expected one log line for each kind, because logging is rate-limited"
        )
        for line, text in zip(
            rejections,
            (
                "region 1: rejected a RawPut of 5001 bytes (the limit is 4096)",
                "region 1: rejected a RawPut for epoch 1.7 (the current epoch is 1.1)",
                "rejected a RawPutRequest: the request is for cluster 9, but this is cluster 1",
            ),
            strict=True,
        ):
            assert text in line
        assert "Traceback" not in single.log(leader)

    asyncio.run(main())


def test_data_directory_cannot_be_used_by_two_processes(single: Any) -> None:
    """The second process exits with an error before writing, and the first keeps running."""

    async def main() -> None:
        leader = await single.start_all()
        async with grpc.aio.insecure_channel(single.addresses[leader]) as channel:
            await put(channel, b"k", b"kept")
            (single.directory / "other").mkdir()
            second_cluster = Cluster(single.directory / "other", size=1)
            second = second_cluster.start(leader, data_dir=str(single.directory / leader))
            assert second.wait(timeout=20) == 99
            second_cluster.close()
            (line,) = [
                line
                for line in second_cluster.log(leader).splitlines()
                if line.startswith("node: ")
            ]
            assert "another process has locked the data directory" in line
            await put(channel, b"l", b"too")
            assert await get(channel, b"k") == b"kept"

        single.kill(leader)
        restarted = single.start(leader)  # the lock was released when the process exited
        await single.ready(leader)
        assert restarted.poll() is None

    asyncio.run(main())


def test_a_store_with_a_damaged_snapshot_does_not_start(single: Any) -> None:
    """A compacted log starts with a snapshot, and corruption in it prevents startup."""

    async def main() -> None:
        leader = await single.start_all(store={"snapshot_every": 5})
        async with grpc.aio.insecure_channel(single.addresses[leader]) as channel:
            for number in range(40):
                await put(channel, b"%d" % number, b"value" * 20)
        assert (await single.ask(leader, "compact"))["snapshot"] > 40
        assert single.kill(leader, signal.SIGTERM) == 0  # SIGTERM flushes everything to disk
        (path,) = (single.directory / leader).iterdir()
        content = path.read_bytes()
        position = content.index(b"value" * 20)
        shutil.copy(path, single.directory / "whole")
        path.write_bytes(content[:position] + b"eulav" + content[position + 5 :])
        assert single.start(leader).wait(timeout=20) == 96
        assert path.name in single.log(leader)
        # The file is neither repaired nor deleted.
        assert path.read_bytes()[position : position + 5] == b"eulav"

        shutil.copy(single.directory / "whole", path)
        single.start(leader, store={"snapshot_every": 5})
        await single.ready(leader)

    asyncio.run(main())
