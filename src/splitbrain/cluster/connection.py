"""minitikv's asyncio client library. It only needs the address of the placement driver (PD).

    from splitbrain.cluster import TxnOptions, connect

    async with connect(["127.0.0.1:2379"]) as client:
        async with client.begin(pessimistic=True) as txn:
            await txn.put(b"k", b"v")
        await client.txn.run(body, TxnOptions(isolation="serializable"))

This example needs a cluster in transactional mode. In raw mode, use ``await client.raw.put(b"k",
b"v")``. A cluster runs in one mode and rejects operations of the other mode with ``Definite`` (code
mismatch-mode).

An operation that returns has taken effect. Otherwise it raises ``Definite`` (it did not take
effect) or ``Undetermined`` (the outcome is unknown). Both are defined in ``splitbrain.errors``. The
modules ``client.raw`` and ``client.txn`` list the error codes.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import secrets
from collections.abc import AsyncIterator, Sequence
from typing import Any, Literal

import msgspec

from splitbrain.cluster.client.backoff import RetriesExhausted
from splitbrain.cluster.client.gc import GarbageDriver
from splitbrain.cluster.client.options import ClientOptions, TxnOptions
from splitbrain.cluster.client.raw import RawClient, RawOptions
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.client.txn import Transaction, TxnClient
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
from splitbrain.env.random import Random, Stream
from splitbrain.env.real import RealPacer
from splitbrain.errors import Definite, HostError, RequestError

# -- discovery ---------------------------------------------------------------------------------


_ATTEMPT_TIMEOUT_S = 1.0
_NETWORK_ERRORS = (ConnectionError, TimeoutError, EOFError)
_ADDRESS = re.compile(r"[^\s:/]+:\d{1,5}")


class DiscoveredCluster(msgspec.Struct, frozen=True, kw_only=True):
    """The addresses and properties of a cluster, as reported by PD.

    Attributes:
        cluster_id: the ID that PD requires in every request.
        members: maps the name of each PD member to its host:port.
        stores: maps the name of each store to its host:port. Store 4 is named ``store-4``.
        tls: the TLS files, or None for plaintext connections.
        is_minitikv: whether the cluster is minitikv, which supports more requests than TiKV.
    """

    cluster_id: int
    members: dict[str, str]
    stores: dict[str, str]
    tls: Tls | None = None
    is_minitikv: bool = False

    def caller(self) -> ClusterCaller:
        return ClusterCaller(self)


class ClusterCaller(GrpcCaller):
    """A caller that learns the addresses of stores that join the cluster later.

    Attributes:
        stores: maps the name of each store known so far to its host:port.
    """

    def __init__(self, cluster: DiscoveredCluster) -> None:
        addresses = {**cluster.stores, **cluster.members}
        foreign = (cluster.cluster_id, NumberedNames())
        super().__init__(addresses, foreign=foreign, tls=cluster.tls)
        self.stores = dict(cluster.stores)

    async def call(self, node: str, request: Any, *, timeout_s: float) -> Any:
        response = await super().call(node, request, timeout_s=timeout_s)
        if isinstance(response, GetAllStoresReply):
            addresses = {store.node: store.address for store in response.stores}
            self.learn(addresses)
            self.stores = {**addresses, **self.stores}
        return response


def is_address(text: str) -> bool:
    """Return whether ``text`` has the form HOST:PORT.

    >>> is_address("10.0.0.1:2379"), is_address("http://10.0.0.1:2379"), is_address("10.0.0.1")
    (True, False, False)
    """
    return _ADDRESS.fullmatch(text) is not None


async def discover(
    endpoints: Sequence[str], pacer: Pacer, timeout_s: float, tls: Tls | None = None
) -> DiscoveredCluster:
    """Query the endpoints in turn until one reports a PD leader and at least one store.

    Raises:
        HostError: discovery did not succeed within ``timeout_s``.
        RequestError: one of the TLS files is invalid.
    """
    end_ns = pacer.monotonic_ns() + int(timeout_s * 1e9)
    problem = "no response"
    while True:
        for endpoint in endpoints:
            try:
                cluster = await _query(endpoint, tls)
            except _NETWORK_ERRORS as error:
                problem = str(error)
                continue
            if cluster.stores:
                return cluster
            problem = f"the cluster at {endpoint} has no stores"
        if pacer.monotonic_ns() >= end_ns:
            endpoint_list = ", ".join(endpoints)
            raise HostError(
                f"cannot connect to a placement driver at {endpoint_list}: "
                f"{problem}{await _hint(endpoints, tls)}"
            )
        await pacer.sleep(0.2)


async def _hint(endpoints: Sequence[str], tls: Tls | None) -> str:
    """Return a hint about TLS if an endpoint accepts TCP connections, or an empty string."""
    for endpoint in endpoints:
        host, _, port = endpoint.rpartition(":")
        try:
            async with asyncio.timeout(_ATTEMPT_TIMEOUT_S):
                _, writer = await asyncio.open_connection(host, int(port))
        except (OSError, OverflowError):
            continue
        writer.close()
        if tls is None:
            return (
                f". {endpoint} accepts TCP connections; if it requires TLS, set ca, cert and "
                "key"
            )
        return (
            f". {endpoint} accepts TCP connections; check that its certificate is signed by "
            f"{tls.ca} and is valid for this address"
        )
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
        raise ConnectionError(f"the placement driver at {endpoint} has no leader")
    caller = GrpcCaller(members, foreign=(reply.cluster_id, NumberedNames()), tls=tls)
    try:
        response: Any = await caller.call(
            reply.leader, GetAllStores(exclude_tombstone=True), timeout_s=_ATTEMPT_TIMEOUT_S
        )
        is_minitikv = await _is_minitikv(caller, reply.leader)
    finally:
        await caller.close()
    if response.error is not None:
        raise ConnectionError(f"{endpoint}: {response.error}")
    stores = {store.node: store.address for store in response.stores}
    return DiscoveredCluster(
        cluster_id=reply.cluster_id,
        members=members,
        stores=stores,
        tls=tls,
        is_minitikv=is_minitikv,
    )


async def _is_minitikv(caller: GrpcCaller, member: str) -> bool:
    """Return whether the PD member supports minitikv's additional requests."""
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
    """Detect whether the cluster holds raw or transactional keys. Return None if it is empty.

    Detection uses the region boundaries, then PD's GC safe point, then the keys themselves.

    With TiKV's API V1, a cluster must not mix the two kinds. Transactional clients cannot decode
    the boundary of a region that was split at a raw key, and garbage collection does not recognize
    raw keys.

    Raises:
        Definite: the cluster did not respond.
    """
    regions = RegionClient(caller, pacer, members, stream, options, encoded=False)
    try:
        reply = await regions.pd.ask(ScanRegions(limit=_REGIONS_MAX), regions.new_budget())
        bounds = {pd_region.region.start for pd_region in reply.regions} - {b""}
        if bounds:
            return "txn" if all(map(_is_encoded, bounds)) else "raw"
        gc_reply = await regions.pd.ask(GetGcSafePoint(), regions.new_budget())
        if gc_reply.safe_point or await _has_versions(regions):
            return "txn"
        return "raw" if await _has_raw_keys(regions) else None
    finally:
        await regions.close()


async def _has_versions(regions: RegionClient) -> bool:
    """Return whether a transactional scan finds a key or a lock."""
    scan = Scan(b"", b"", TS_MAX, limit=1)
    try:
        reply = await regions.ask(b"", scan, regions.new_budget())
    except RetriesExhausted:
        raise
    except Definite:  # the cluster rejects transactional requests
        return False
    return bool(reply.pairs) or reply.error is not None


async def _has_raw_keys(regions: RegionClient) -> bool:
    """Return whether the cluster has a raw key, ignoring keys written by transactions."""
    try:
        reply = await regions.ask(
            b"", RawScan(b"", limit=1, key_only=True), regions.new_budget()
        )
    except RetriesExhausted:
        raise
    except Definite:  # the cluster rejects raw requests
        return False
    return any(not _is_encoded(key[:-8]) for key, _ in reply.pairs)


def _is_encoded(key: bytes) -> bool:
    r"""Return whether ``key`` is in the encoding that transactional clusters use.

    >>> _is_encoded(b"abc" + bytes(5) + b"\xfa"), _is_encoded(b"abc")
    (True, False)
    """
    try:
        decode_key(key)
    except ValueError:
        return False
    return True


# -- the client --------------------------------------------------------------------------------


_OPTIONS = ClientOptions(op_timeout_s=5.0, trust_refusals=False)


class Client:
    """A client for a minitikv or TiKV cluster. Create one with :func:`connect`.

    Any number of tasks can use one client concurrently.

    Attributes:
        raw: non-transactional reads, writes, scans and batches, for a cluster in raw mode.
        txn: transactions, for a cluster in transactional mode. ``txn.run`` runs a function in a
            transaction and retries it after a conflict.
    """

    def __init__(self, cluster: DiscoveredCluster, options: ClientOptions) -> None:
        self._options = options
        caller = cluster.caller()
        pacer = RealPacer()
        members = tuple(cluster.members)
        random = Random(secrets.randbits(63))
        stream, stores = random.stream("client"), tuple(cluster.stores)
        self._regions = RegionClient(caller, pacer, members, stream, options, encoded=False)
        self.raw = RawClient(
            caller,
            pacer,
            stores,
            stream,
            node=random.stream("raw").choice(stores),
            options=RawOptions(
                op_timeout_s=options.op_timeout_s,
                attempt_timeout_s=options.rpc_timeout_s,
                retry=options.backoff,
                trust_refusals=options.trust_refusals,
                cas_removes=cluster.is_minitikv,
                prefer="leader-cache",
            ),
            regions=self._regions,
        )
        self.txn = TxnClient(caller, pacer, members, stream, options=options)

    @contextlib.asynccontextmanager
    async def begin(
        self,
        options: TxnOptions = TxnOptions(),  # noqa: B008 - frozen
        *,
        pessimistic: bool | None = None,
        version: int = 0,
    ) -> AsyncIterator[Transaction]:
        """Begin a transaction for the duration of an ``async with`` block.

        The transaction commits when the block ends, and rolls back if the block raises an
        exception. To end it earlier, call its ``commit`` or ``rollback`` method.

        Args:
            options: the transaction's settings.
            pessimistic: if not None, overrides ``options.pessimistic``.
            version: if not 0, the transaction is read-only and reads at this timestamp.

        Raises:
            Definite: the transaction did not commit and never will.
            Undetermined: the transaction may have committed. Only the commit raises this.
        """
        if pessimistic is not None:
            options = msgspec.structs.replace(options, pessimistic=pessimistic)
        txn = await self.txn.begin(options, version=version)
        try:
            yield txn
        except BaseException:
            await txn.rollback()
            raise
        if not txn.over:
            await txn.commit()

    def follow(self) -> None:
        """Subscribe to region splits, merges and moves, to keep the region cache up to date."""
        self._regions.follow(self.txn.regions.cache)

    async def close(self) -> None:
        """Wait for background work to finish, then close the client.

        Background work removes the locks that remain after a commit or rollback. These locks would
        otherwise block other transactions until they expire. The wait is limited to
        ``op_timeout_s``.
        """
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._options.op_timeout_s):
                    await self.txn.regions.background.wait_idle()
        finally:
            await self._regions.close()
            await self.txn.close()


@contextlib.asynccontextmanager
async def connect(
    endpoints: Sequence[str],
    *,
    options: ClientOptions = _OPTIONS,
    timeout_s: float = 5.0,
    follow_topology: bool = False,
    tls: Tls | None = None,
) -> AsyncIterator[Client]:
    """Connect to a cluster through its placement driver (PD) and yield a :class:`Client`.

    Use it with ``async with``. The client is closed when the block ends.

    Args:
        endpoints: the HOST:PORT addresses of one or more PD members. The client discovers the other
            members and the stores.
        options: timeouts and retry settings. The default sets ``op_timeout_s=5.0`` and
            ``trust_refusals=False``, because some errors from a real TiKV do not prove that a write
            was not applied.
        timeout_s: how long to keep trying to reach a PD member, in seconds.
        follow_topology: subscribe to region changes from minitikv's PD. Without this, the client
            only learns of a change when a store rejects a request.
        tls: the certificate files, if the cluster uses TLS.

    Raises:
        RequestError: ``endpoints`` is empty or contains an invalid address, or one of the TLS files
            is invalid.
        HostError: no PD member responded in time, or the cluster has no stores.
    """
    invalid = (
        [endpoints]
        if isinstance(endpoints, str)
        else [endpoint for endpoint in endpoints if not is_address(endpoint)]
    )
    if invalid or not endpoints:
        value = repr(invalid[0]) if invalid else "none"
        raise RequestError(
            f"invalid endpoints ({value}): expected a list of HOST:PORT addresses of "
            "placement driver members"
        )
    client = Client(await discover(endpoints, RealPacer(), timeout_s, tls), options)
    if follow_topology:
        client.follow()
    try:
        yield client
    finally:
        await client.close()


async def delete_versions(members: Sequence[str], life_s: float) -> int:
    """Advance the GC safe point, so that the cluster can delete versions older than ``life_s``.

    Args:
        members: the addresses of the placement driver.

    Returns:
        The new safe point. All versions from this timestamp onward are kept.

    Raises:
        Definite, HostError: the cluster did not respond in time.
    """
    async with connect(members) as client:
        return (await GarbageDriver(client.txn, life_s=life_s).round()).safe_point
