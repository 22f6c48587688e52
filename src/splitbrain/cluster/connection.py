"""minitikv's client as a library for asyncio, which needs only addresses of the placement driver.

    from splitbrain.cluster import TxnOptions, connect

    async with connect(["127.0.0.1:2379"]) as client:
        async with client.begin(pessimistic=True) as txn:
            await txn.put(b"k", b"v")
        await client.txn.run(body, TxnOptions(isolation="serializable"))

This is for a cluster in transactional mode.  In raw mode use ``await client.raw.put(b"k", b"v")``.  A
cluster has one mode, and refuses operations of the other one (``Definite``, mismatch-mode).

Every operation returns (it happened), or raises ``Definite`` (it certainly did not) or
``Undetermined`` (nobody knows).  Both are in ``splitbrain.errors``; ``client.raw`` and ``client.txn``
list their codes.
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
from splitbrain.cluster.client.pd_client import FOLLOW_WAIT_S, PdClient, follow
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

    A TiKV (API V1) has transactional or raw keys.  They must not be mixed in one cluster: if a region
    is split at a raw key, transactional clients cannot decode its bound, and garbage collection does
    not know raw keys.

    Raises:
        Definite: the cluster does not answer.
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


# -- the client --------------------------------------------------------------------------------


_OPTIONS = ClientOptions(op_timeout_s=5.0, trust_refusals=False)


class Client:
    """One client; any number of tasks may use it at a time.  Made by :func:`connect`.

    Attributes:
        raw: operations on single keys and batches, in raw mode.
        txn: transactions, in transactional mode; ``run`` retries one after a conflict.
    """

    def __init__(self, cluster: DiscoveredCluster, options: ClientOptions) -> None:
        self._options = options
        self._caller = caller = cluster.caller()
        self._pacer = pacer = RealPacer()
        self._members = members = tuple(cluster.members)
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
        """A transaction that is committed at the end of the block, or rolled back by an exception.

        The block may end it earlier by ``commit`` or ``rollback``.

        Args:
            pessimistic: replaces the value in ``options``.
            version: makes the transaction read-only, at this timestamp.

        Raises:
            Definite: it is not committed, and never will be.
            Undetermined: it may be committed; only the commit raises this.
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
        """Learn at once of regions that split, merge and move; see ``pd_client.follow``."""
        regions, caches = self._regions, (self._regions.cache, self.txn.regions.cache)
        wait_s = FOLLOW_WAIT_S + self._options.pd_timeout_s
        pd = PdClient(self._caller, self._pacer, self._members, timeout_s=wait_s)
        regions.background.start(
            follow(pd, caches, self._pacer, lambda: regions.new_budget(FOLLOW_WAIT_S + wait_s))
        )

    async def close(self) -> None:
        """Finish background work, for at most the timeout of an operation, and close the client.

        Otherwise the locks that remain after a commit or rollback would block other transactions until
        they expire.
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
    """A client of the cluster whose placement driver has these addresses; closed with the block.

    Args:
        endpoints: HOST:PORT of one or more members; the client finds the others.
        options: by default operations have 5 s.  Some refusals of a real TiKV do not prove that a write
            was not applied; by default they count as undetermined (``trust_refusals=False``).
        timeout_s: how long to look for a member that answers.
        follow_topology: minitikv's PD reports each region that changes; otherwise the client learns it
            from the first store that refuses a request.
        tls: the files for a cluster with TLS.

    Raises:
        RequestError: there is no endpoint, one is no address, or a file of ``tls`` is invalid.
        HostError: no placement driver answers at any endpoint, or it knows no store.
    """
    invalid = (
        [endpoints]
        if isinstance(endpoints, str)
        else [endpoint for endpoint in endpoints if not is_address(endpoint)]
    )
    if invalid or not endpoints:
        value = repr(invalid[0]) if invalid else "none"
        raise RequestError(f"endpoints: {value}; give a list of HOST:PORT, members of PD")
    client = Client(await discover(endpoints, RealPacer(), timeout_s, tls), options)
    if follow_topology:
        client.follow()
    try:
        yield client
    finally:
        await client.close()


async def delete_versions(members: Sequence[str], life_s: float) -> int:
    """Let the cluster delete versions that are older than ``life_s``.

    Args:
        members: addresses of the placement driver.

    Returns:
        The safe point: all versions since this timestamp are kept.

    Raises:
        Definite, HostError: the cluster did not answer in time.
    """
    async with connect(members) as client:
        return (await GarbageDriver(client.txn, life_s=life_s).round()).safe_point
