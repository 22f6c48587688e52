"""An in-process imitation of a TiKV cluster with one PD and one store.

It reproduces TiKV's differences from minitikv: it has no ``minitikv.Requests`` service, a
compare-and-swap that should delete a key stores an empty value, and a reverse scan treats an empty
upper bound as the lowest key.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Any

import grpc.aio

from splitbrain.cluster.rpc import kvrpcpb_pb2 as kvrpcpb
from splitbrain.cluster.rpc import metapb_pb2 as metapb
from splitbrain.cluster.rpc import pdpb_pb2 as pdpb
from splitbrain.cluster.rpc.protobuf_fields import Method
from splitbrain.cluster.rpc.tikv_methods import METHODS
from splitbrain.cluster.rpc.tikv_service import BatchService, service, unary

__all__ = ["StandIn", "served", "standing"]

HEADER = pdpb.ResponseHeader(cluster_id=77)


class StandIn:
    """One PD and one store. ``bounds`` are the region boundaries, in stored form."""

    def __init__(self, bounds: Sequence[bytes] = (), safe_point: int = 0) -> None:
        self.raw: dict[bytes, bytes] = {}
        self.committed: dict[bytes, bytes] = {}
        self.address = ""
        self._safe_point = safe_point
        self._bounds = [b"", *bounds, b""]

    async def start(self, credentials: Any = None) -> grpc.aio.Server:
        server = grpc.aio.server()
        server.add_generic_rpc_handlers(
            (
                service(
                    "pdpb.PD",
                    {
                        "GetMembers": _handler(self.members, pdpb.GetMembersRequest),
                        "GetAllStores": _handler(self.all_stores, pdpb.GetAllStoresRequest),
                        "GetGCSafePoint": _handler(
                            self.gc_safe_point, pdpb.GetGCSafePointRequest
                        ),
                        "ScanRegions": _handler(self.scan_regions, pdpb.ScanRegionsRequest),
                        "GetRegion": _handler(self.region, pdpb.GetRegionRequest),
                        "GetPrevRegion": _handler(self.region_before, pdpb.GetRegionRequest),
                    },
                ),
                service(
                    "tikvpb.Tikv",
                    {
                        "RawCompareAndSwap": _handler(self.raw_swap, kvrpcpb.RawCASRequest),
                        "BatchCommands": BatchService(
                            self.answer_batched,
                            lambda _: "",
                            {method.batch_name: method for method in METHODS.values()},
                        ).handler(),
                    },
                ),
            )
        )
        if credentials is None:
            port = server.add_insecure_port("127.0.0.1:0")
        else:
            port = server.add_secure_port("127.0.0.1:0", credentials)
        self.address = f"127.0.0.1:{port}"
        await server.start()
        return server

    async def answer_batched(self, method: Method, request: Any) -> Any:
        handlers = {
            "RawGet": self.raw_get,
            "RawPut": self.raw_put,
            "RawScan": self.raw_scan,
            "Scan": self.scan,
        }
        return handlers[method.batch_name](request)

    def members(self, _: Any) -> Any:
        member = pdpb.Member(name="pd-1", member_id=1, client_urls=[f"https://{self.address}"])
        return pdpb.GetMembersResponse(header=HEADER, members=[member], leader=member)

    def all_stores(self, _: Any) -> Any:
        store = metapb.Store(id=1, address=self.address, version="8.5.0")
        return pdpb.GetAllStoresResponse(header=HEADER, stores=[store])

    def gc_safe_point(self, _: Any) -> Any:
        return pdpb.GetGCSafePointResponse(header=HEADER, safe_point=self._safe_point)

    def _region(self, number: int) -> Any:
        peer = metapb.Peer(id=number, store_id=1)
        region = metapb.Region(
            id=number,
            start_key=self._bounds[number - 1],
            end_key=self._bounds[number],
            region_epoch=metapb.RegionEpoch(conf_ver=1, version=1),
            peers=[peer],
        )
        return pdpb.Region(region=region, leader=peer)

    def _regions(self) -> list[Any]:
        return [self._region(number) for number in range(1, len(self._bounds))]

    def scan_regions(self, _: Any) -> Any:
        return pdpb.ScanRegionsResponse(header=HEADER, regions=self._regions())

    def region(self, request: Any) -> Any:
        last = [one for one in self._regions() if one.region.start_key <= request.region_key][
            -1
        ]
        return pdpb.GetRegionResponse(header=HEADER, region=last.region, leader=last.leader)

    def region_before(self, request: Any) -> Any:
        region_id = self.region(request).region.id - 1
        region = self._region(region_id)
        return pdpb.GetRegionResponse(header=HEADER, region=region.region, leader=region.leader)

    def raw_get(self, request: Any) -> Any:
        value = self.raw.get(request.key)
        return kvrpcpb.RawGetResponse(value=value or b"", not_found=value is None)

    def raw_put(self, request: Any) -> Any:
        self.raw[request.key] = request.value
        return kvrpcpb.RawPutResponse()

    def raw_swap(self, request: Any) -> Any:
        previous = self.raw.get(request.key)
        expected = None if request.previous_not_exist else request.previous_value
        if previous == expected:
            self.raw[request.key] = request.value  # released servers ignore ``delete``
        return kvrpcpb.RawCASResponse(
            succeed=previous == expected,
            previous_not_exist=previous is None,
            previous_value=previous or b"",
        )

    def raw_scan(self, request: Any) -> Any:
        return kvrpcpb.RawScanResponse(kvs=_scan(self.raw, request))

    def scan(self, request: Any) -> Any:
        return kvrpcpb.ScanResponse(pairs=_scan(self.committed, request))


def _handler(reply_to: Callable[[Any], Any], request: Any) -> Any:
    async def handle(message: Any, _: Any) -> Any:
        return reply_to(message)

    return unary(handle, request)


def _scan(keys: dict[bytes, bytes], request: Any) -> list[Any]:
    """Scan as TiKV does: in reverse, ``start_key`` is the upper bound even if it is empty."""
    start, end = request.start_key, request.end_key
    if request.reverse:
        matching_keys = sorted((key for key in keys if end <= key < start), reverse=True)
    else:
        matching_keys = sorted(key for key in keys if start <= key and (not end or key < end))
    return [kvrpcpb.KvPair(key=key, value=keys[key]) for key in matching_keys[: request.limit]]


@contextlib.asynccontextmanager
async def served(stand_in: StandIn, credentials: Any = None) -> AsyncIterator[str]:
    server = await stand_in.start(credentials)
    try:
        yield stand_in.address
    finally:
        await server.stop(None)


@contextlib.contextmanager
def standing(stand_in: StandIn) -> Iterator[str]:
    """Serve on another thread's event loop, for a command that runs in this thread."""
    ready, stop = threading.Event(), asyncio.Event()
    loop = asyncio.new_event_loop()

    async def serve() -> None:
        async with served(stand_in):
            ready.set()
            await stop.wait()

    thread = threading.Thread(target=lambda: loop.run_until_complete(serve()))
    thread.start()
    try:
        assert ready.wait(10)
        yield stand_in.address
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join()
        loop.close()
