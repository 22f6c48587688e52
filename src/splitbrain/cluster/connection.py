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
import secrets
from collections.abc import AsyncIterator, Sequence

import msgspec

from splitbrain.cluster.client.gc import GarbageDriver
from splitbrain.cluster.client.options import ClientOptions, TxnOptions
from splitbrain.cluster.client.pd_client import FOLLOW_WAIT_S, PdClient, follow
from splitbrain.cluster.client.raw import RawClient, RawOptions
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.client.txn import Transaction, TxnClient
from splitbrain.cluster.discovery import DiscoveredCluster, discover, is_address
from splitbrain.env.grpc_channels import Tls
from splitbrain.env.random import Random
from splitbrain.env.real import RealPacer
from splitbrain.errors import RequestError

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
            options: see :class:`TxnOptions`.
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
        life_s: how long versions are kept.

    Returns:
        The safe point: all versions since this timestamp are kept.

    Raises:
        Definite, HostError: the cluster did not answer in time.
    """
    async with connect(members) as client:
        return (await GarbageDriver(client.txn, life_s=life_s).round()).safe_point
