"""A three-process placement driver with minitikv's and TiKV's clients, across leader failures."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from splitbrain.cluster.messages import pd
from splitbrain.cluster.messages.pd_types import (
    PdBusy,
    PdNotLeader,
    PdRegionNotFound,
    StoreMeta,
    compose_ts,
)
from splitbrain.cluster.messages.region import Peer, Region
from splitbrain.cluster.rpc import eraftpb_pb2 as eraftpb
from splitbrain.cluster.rpc import metapb_pb2 as metapb
from splitbrain.cluster.rpc import pdpb_pb2 as pdpb
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from tests.cluster.rpc.processes import Cluster

from .conftest import ForeignError

pytestmark = [pytest.mark.processes, pytest.mark.interop]

NODES = ("n1", "n2", "n3")
REGION = Region(1, peers=tuple(Peer(number, number) for number in (1, 2, 3)))
TIMEOUT_S = 20.0


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[Cluster]:
    """Start three processes that each run only a PD member."""
    cluster = Cluster(tmp_path)
    for node in NODES:
        member = {"node": node, "nodes": NODES, "scale": 1 / 3, "cluster_id": 7}
        cluster.start(node, store=None, pd=member, stores=NODES, cluster_id=7)
    yield cluster
    cluster.close()


async def ask(caller: GrpcCaller, request: Any) -> tuple[str, Any]:
    """Send a request to the current leader, and return the leader and its response."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        for node in NODES:
            try:
                answer = await caller.call(node, request, timeout_s=1.0)
            except (ConnectionError, TimeoutError, EOFError):
                continue
            if not isinstance(answer.error, PdNotLeader | PdBusy):
                return node, answer
        await asyncio.sleep(0.05)
    raise AssertionError(f"no member responded to {request}")


async def bootstrap(caller: GrpcCaller) -> str:
    """Bootstrap a cluster with one region on three stores, and return PD's leader."""
    stores = [StoreMeta(number, node) for number, node in enumerate(NODES, start=1)]
    leader, answer = await ask(caller, pd.Bootstrap(stores[0], REGION))
    assert answer.error is None
    for store in stores[1:]:
        _, answer = await ask(caller, pd.PutStore(store))
        assert answer.error is None
    return leader


async def stamp(caller: GrpcCaller) -> int:
    _, answer = await ask(caller, pd.Tso(3))
    assert answer.count == 3
    return compose_ts(answer.physical, answer.logical)


def test_pd_keeps_serving_after_its_leader_is_killed(driver: Cluster) -> None:
    async def main() -> None:
        caller = GrpcCaller(driver.addresses, NODES)
        leader = await bootstrap(caller)
        _, placed = await ask(caller, pd.GetRegion(b"k", cluster_id=7))
        assert placed.region.region == REGION
        _, missing = await ask(caller, pd.GetRegionById(9))
        assert missing.error == PdRegionNotFound()
        _, store = await ask(caller, pd.GetStore(2))
        assert (store.store.node, store.store.address) == ("n2", driver.addresses["n2"])
        _, first = await ask(caller, pd.AllocId(5))
        before = await stamp(caller)
        assert before < await stamp(caller)
        driver.kill(leader)
        assert await stamp(caller) > before
        _, again = await ask(caller, pd.GetRegion(b"k"))
        assert again.region.region == REGION
        _, second = await ask(caller, pd.AllocId(5))
        assert second.id - 5 >= first.id
        _, members = await ask(caller, pd.GetMembers())
        assert members.cluster_id == 7
        await caller.close()

    asyncio.run(main())


@pytest.mark.deep
def test_tikvs_client_gets_timestamps_from_the_next_leader(
    driver: Cluster, foreign: Any
) -> None:
    async def main() -> None:
        caller = GrpcCaller(driver.addresses, NODES)
        leader = await bootstrap(caller)
        async with foreign("rust-txn", list(driver.addresses.values())) as call:
            before = await call("timestamp")
            assert int(await call("timestamp")) > int(before)
            driver.kill(leader)
            deadline = time.monotonic() + TIMEOUT_S
            while True:
                try:
                    after = await call("timestamp")
                    break
                except ForeignError:
                    assert time.monotonic() < deadline
                    await asyncio.sleep(0.1)
            assert int(after) > int(before)
        await caller.close()

    asyncio.run(main())


class Stores:
    """Four fake stores that use only ``pdpb``, with one region led by store 1.

    They apply PD's operator steps immediately and replicate nothing.
    """

    HEADER = pdpb.RequestHeader(cluster_id=7)

    def __init__(self, addresses: dict[str, str]) -> None:
        self._channels = {
            node: grpc.aio.insecure_channel(address) for node, address in addresses.items()
        }
        self.leader = "n1"
        self.region = metapb.Region()
        self.steps: list[str] = []

    async def ask(self, name: str, request: Any, answer: Any) -> Any:
        """Call a method on PD's leader and return the response."""
        data = request.SerializeToString()
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                for node in (self.leader, *self._channels):
                    method = self._channels[node].unary_unary(f"/pdpb.PD/{name}")
                    try:
                        response = answer.FromString(await method(data, timeout=1.0))
                    except grpc.RpcError:
                        continue
                    assert not response.header.HasField("error"), response
                    self.leader = node
                    return response
                await asyncio.sleep(0.05)

    async def bootstrap(self) -> None:
        """Bootstrap as TiKV's first store does: allocate IDs, then create a one-peer region."""
        request = pdpb.IsBootstrappedRequest(header=self.HEADER)
        assert not (
            await self.ask("IsBootstrapped", request, pdpb.IsBootstrappedResponse)
        ).bootstrapped
        allocate = pdpb.AllocIDRequest(header=self.HEADER)  # TiKV omits the count
        ids = [(await self.ask("AllocID", allocate, pdpb.AllocIDResponse)).id for _ in range(2)]
        self.region = metapb.Region(
            id=ids[0],
            region_epoch=metapb.RegionEpoch(conf_ver=1, version=1),
            peers=[metapb.Peer(id=ids[1], store_id=1)],
        )
        stores = [metapb.Store(id=n, address=f"store{n}:20160") for n in range(1, 5)]
        first = pdpb.BootstrapRequest(header=self.HEADER, store=stores[0], region=self.region)
        await self.ask("Bootstrap", first, pdpb.BootstrapResponse)
        for store in stores:
            put = pdpb.PutStoreRequest(header=self.HEADER, store=store)
            await self.ask("PutStore", put, pdpb.PutStoreResponse)

    async def beat(self, until: Callable[[], bool]) -> None:
        """Send heartbeats to PD's leader and apply the steps that it returns."""
        async with asyncio.timeout(TIMEOUT_S):
            while not until():
                for number in range(1, 5):
                    stats = pdpb.StoreStats(store_id=number, capacity=100, available=90)
                    request = pdpb.StoreHeartbeatRequest(header=self.HEADER, stats=stats)
                    await self.ask("StoreHeartbeat", request, pdpb.StoreHeartbeatResponse)
                channel = self._channels[self.leader]
                stream = channel.stream_stream("/pdpb.PD/RegionHeartbeat")(timeout=2.0)
                try:
                    while not until():
                        await self._beat_once(stream)
                        await asyncio.sleep(0.05)
                except grpc.RpcError:
                    continue  # PD's leader has changed
                finally:
                    stream.cancel()

    async def _beat_once(self, stream: Any) -> None:
        leader = self.region.peers[0]
        request = pdpb.RegionHeartbeatRequest(
            header=self.HEADER, region=self.region, leader=leader, term=6, approximate_size=1
        )
        await stream.write(request.SerializeToString())
        data = await stream.read()
        if data is grpc.aio.EOF:
            raise grpc.RpcError
        response = pdpb.RegionHeartbeatResponse.FromString(data)
        assert not response.header.HasField("error"), response
        assert (response.region_id, response.target_peer) == (self.region.id, leader)
        if (
            response.HasField("change_peer")
            and response.region_epoch == self.region.region_epoch
        ):
            self._change(response.change_peer)

    def _change(self, change: pdpb.ChangePeer) -> None:
        self.steps.append(eraftpb.ConfChangeType.Name(change.change_type))
        kept = [peer for peer in self.region.peers if peer.id != change.peer.id]
        if change.change_type != eraftpb.RemoveNode:
            learns = change.change_type == eraftpb.AddLearnerNode
            role = metapb.Learner if learns else metapb.Voter
            kept.append(
                metapb.Peer(id=change.peer.id, store_id=change.peer.store_id, role=role)
            )
        self.region.region_epoch.conf_ver += 1
        del self.region.peers[:]
        self.region.peers.extend(kept)

    async def close(self) -> None:
        for channel in self._channels.values():
            await channel.close()


def test_stores_that_use_only_pdpb_are_supported(driver: Cluster) -> None:
    """The stores bootstrap a cluster, and PD adds the missing replicas despite a leader kill."""

    async def main() -> None:
        stores = Stores(driver.addresses)
        await stores.bootstrap()
        await stores.beat(lambda: len(stores.steps) >= 2)
        driver.kill(stores.leader)
        voters = [metapb.Voter] * 3
        await stores.beat(lambda: [peer.role for peer in stores.region.peers] == voters)
        assert stores.steps == ["AddLearnerNode", "AddNode"] * 2
        split = pdpb.AskBatchSplitRequest(
            header=Stores.HEADER, region=stores.region, split_count=2
        )
        ids = (await stores.ask("AskBatchSplit", split, pdpb.AskBatchSplitResponse)).ids
        fresh = {n for one in ids for n in (one.new_region_id, *one.new_peer_ids)}
        assert len(fresh) == 2 * (1 + 3)
        assert fresh.isdisjoint({stores.region.id, *(p.id for p in stores.region.peers)})
        await stores.close()

    asyncio.run(main())
