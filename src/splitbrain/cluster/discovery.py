"""Finds a cluster by addresses of PD: its id, its members and stores, and the kind of its keys.

A TiKV (API V1) has transactional or raw keys.  They must not be mixed in one cluster: if a region is
split at a raw key, transactional clients cannot decode its bound, and garbage collection does not know
raw keys.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from typing import Any, Literal

import msgspec

from splitbrain.cluster.client.backoff import RetriesExhausted
from splitbrain.cluster.client.options import ClientOptions
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.messages.pd import (
    GetAllStores,
    GetAllStoresReply,
    GetClusterInfo,
    GetGcSafePoint,
    GetMembers,
    GetMembersReply,
    ScanRegions,
)
from splitbrain.cluster.messages.raw import RawScan
from splitbrain.cluster.messages.txn import Scan
from splitbrain.cluster.mvcc.codec import TS_MAX, decode_key
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from splitbrain.cluster.rpc.protobuf_fields import Names, NumberedNames
from splitbrain.env import Caller, Pacer
from splitbrain.env.grpc_channels import Tls
from splitbrain.env.random import Stream
from splitbrain.errors import Definite, HostError

_ATTEMPT_TIMEOUT_S = 1.0
_NETWORK_ERRORS = (ConnectionError, TimeoutError, EOFError)
_ADDRESS = re.compile(r"[^\s:/]+:\d{1,5}")


class DiscoveredCluster(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster that was found.

    Attributes:
        cluster_id: PD requires it in each request.
        members: the members of PD, name to host:port.
        stores: the stores, name to host:port; store 4 is called ``store-4``.
        tls: the files for TLS; None: without TLS.
        is_minitikv: it is a minitikv, which has more requests than a TiKV.
    """

    cluster_id: int
    members: dict[str, str]
    stores: dict[str, str]
    tls: Tls | None = None
    is_minitikv: bool = False

    def caller(self) -> ClusterCaller:
        return ClusterCaller(self)


class ClusterCaller(GrpcCaller):
    """A caller for a cluster that may get more stores.

    Attributes:
        stores: name to host:port, including stores that PD has reported later.
    """

    def __init__(self, cluster: DiscoveredCluster) -> None:
        addresses = {**cluster.stores, **cluster.members}
        foreign = (cluster.cluster_id, NumberedNames())
        super().__init__(addresses, foreign=foreign, tls=cluster.tls)
        self.stores = dict(cluster.stores)

    async def call(self, node: str, request: Any, *, timeout_s: float) -> Any:
        answer = await super().call(node, request, timeout_s=timeout_s)
        if isinstance(answer, GetAllStoresReply):
            addresses = {store.node: store.address for store in answer.stores}
            self.learn(addresses)
            self.stores = {**addresses, **self.stores}
        return answer


def is_address(text: str) -> bool:
    """Whether this is HOST:PORT.

    >>> is_address("10.0.0.1:2379"), is_address("http://10.0.0.1:2379"), is_address("10.0.0.1")
    (True, False, False)
    """
    return _ADDRESS.fullmatch(text) is not None


async def discover(
    endpoints: Sequence[str], pacer: Pacer, timeout_s: float, tls: Tls | None = None
) -> DiscoveredCluster:
    """Query the endpoints in turn until one knows a leader of PD and a store.

    Raises:
        HostError: none did in time.
        RequestError: a file of ``tls`` is invalid.
    """
    end_ns = pacer.monotonic_ns() + int(timeout_s * 1e9)
    problem = "no answer"
    while True:
        for endpoint in endpoints:
            try:
                cluster = await _query(endpoint, tls)
            except _NETWORK_ERRORS as error:
                problem = str(error)
                continue
            if cluster.stores:
                return cluster
            problem = f"{endpoint}: the cluster has no store"
        if pacer.monotonic_ns() >= end_ns:
            endpoint_list = ", ".join(endpoints)
            raise HostError(
                f"no placement driver serves at {endpoint_list}: {problem}{await _hint(endpoints, tls)}"
            )
        await pacer.sleep(0.2)


async def _hint(endpoints: Sequence[str], tls: Tls | None) -> str:
    """A hint for the error: a server that accepts connections without an answer may require TLS."""
    for endpoint in endpoints:
        host, _, port = endpoint.rpartition(":")
        try:
            async with asyncio.timeout(_ATTEMPT_TIMEOUT_S):
                _, writer = await asyncio.open_connection(host, int(port))
        except (OSError, OverflowError):
            continue
        writer.close()
        if tls is None:
            return f"; {endpoint} listens: if it wants TLS, give ca, cert and key"
        return f"; {endpoint} listens: does its certificate fit {tls.ca} and this address?"
    return ""


async def _query(endpoint: str, tls: Tls | None) -> DiscoveredCluster:
    first_caller = GrpcCaller({endpoint: endpoint}, foreign=(0, Names(())), tls=tls)
    try:
        reply = await first_caller.call(endpoint, GetMembers(), timeout_s=_ATTEMPT_TIMEOUT_S)
    finally:
        await first_caller.close()
    if not isinstance(reply, GetMembersReply) or reply.error is not None:
        raise ConnectionError(f"{endpoint}: {getattr(reply, 'error', reply)}")
    members = {member.name: member.address or endpoint for member in reply.members}
    if reply.leader not in members:
        raise ConnectionError(f"{endpoint}: its placement driver has no leader")
    caller = GrpcCaller(members, foreign=(reply.cluster_id, NumberedNames()), tls=tls)
    try:
        answer: Any = await caller.call(
            reply.leader, GetAllStores(exclude_tombstone=True), timeout_s=_ATTEMPT_TIMEOUT_S
        )
        is_minitikv = await _is_minitikv(caller, reply.leader)
    finally:
        await caller.close()
    if answer.error is not None:
        raise ConnectionError(f"{endpoint}: {answer.error}")
    stores = {store.node: store.address for store in answer.stores}
    return DiscoveredCluster(
        cluster_id=reply.cluster_id,
        members=members,
        stores=stores,
        tls=tls,
        is_minitikv=is_minitikv,
    )


async def _is_minitikv(caller: GrpcCaller, member: str) -> bool:
    """Whether this member serves minitikv's own requests; a TiKV's PD does not."""
    try:
        await caller.call(member, GetClusterInfo(), timeout_s=_ATTEMPT_TIMEOUT_S)
    except (ConnectionError, EOFError):
        return False
    return True


# -- keys -------------------------------------------------------------------------------------------

KeyKind = Literal["txn", "raw"]

_REGIONS_MAX = 1000


async def kind_of_keys(
    caller: Caller, pacer: Pacer, members: Sequence[str], stream: Stream, options: ClientOptions
) -> KeyKind | None:
    """The kind of the cluster's keys; None: it has no keys.

    It follows from the bounds of regions, PD's safe point, or the keys themselves.

    Raises:
        Definite: the cluster does not answer.
    """
    regions = RegionClient(caller, pacer, members, stream, options, encoded=False)
    try:
        return await _key_kind(regions)
    finally:
        await regions.close()


async def _key_kind(regions: RegionClient) -> KeyKind | None:
    reply = await regions.pd.ask(ScanRegions(limit=_REGIONS_MAX), regions.new_budget())
    bounds = {pd_region.region.start for pd_region in reply.regions} - {b""}
    if bounds:
        return "txn" if all(map(_is_encoded, bounds)) else "raw"
    gc_reply = await regions.pd.ask(GetGcSafePoint(), regions.new_budget())
    if gc_reply.safe_point or await _has_versions(regions):
        return "txn"
    return "raw" if await _has_raw_keys(regions) else None


async def _has_versions(regions: RegionClient) -> bool:
    """Whether a transaction would find a key or a lock."""
    scan = Scan(b"", b"", TS_MAX, limit=1)
    try:
        reply = await regions.ask(b"", scan, regions.new_budget())
    except RetriesExhausted:
        raise
    except Definite:  # it refuses transactions
        return False
    return bool(reply.pairs) or reply.error is not None


async def _has_raw_keys(regions: RegionClient) -> bool:
    """Whether there is a raw key; a key that a transaction has stored does not count."""
    try:
        reply = await regions.ask(
            b"", RawScan(b"", limit=1, key_only=True), regions.new_budget()
        )
    except RetriesExhausted:
        raise
    except Definite:  # it refuses raw requests
        return False
    return any(not _is_encoded(key[:-8]) for key, _ in reply.pairs)


def _is_encoded(key: bytes) -> bool:
    r"""Whether this is the encoded key of a transactional cluster.

    >>> _is_encoded(b"abc" + bytes(5) + b"\xfa"), _is_encoded(b"abc")
    (True, False)
    """
    try:
        decode_key(key)
    except ValueError:
        return False
    return True
