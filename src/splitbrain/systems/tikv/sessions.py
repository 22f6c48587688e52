"""Sessions with an existing TiKV cluster."""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterable, Sequence
from typing import Any, Final, NoReturn

from splitbrain.cluster.client.options import ClientOptions, TxnOptions
from splitbrain.cluster.client.raw import RawClient, RawOptions
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.connection import DiscoveredCluster, kind_of_keys
from splitbrain.cluster.messages.pd_types import StoreMeta
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.workload import Kv, Transactions
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import Definite, HostError, NodeFailed
from splitbrain.systems.minitikv.sessions import KvSession, SharedCaller, TxnSession, raw_client
from splitbrain.systems.tikv.options import TikvOptions

_READY_S = 10.0
_MIN_VERSION: Final = (5, 0, 1)
"""The first version that supports every request of splitbrain's client, including compare-and-swap."""


class TikvSessions:
    """An existing TiKV cluster, in which every key of the run has a unique prefix."""

    def __init__(
        self,
        spec: TestSpec,
        random: Random,
        pacer: Pacer,
        cluster: DiscoveredCluster,
        op_timeout_s: float,
    ) -> None:
        self._spec = spec
        self._random = random
        self._pacer = pacer
        self._cluster = cluster
        self._op_timeout_s = op_timeout_s
        self._tikv_options = TikvOptions.of(spec)
        self._caller = cluster.caller()
        self._sessions = 0
        self._stores: list[StoreMeta] = []
        self._prefix = f"splitbrain/{secrets.token_hex(6)}/"
        # Unlike minitikv, TiKV may execute a request even though it returns an error.
        self._options = ClientOptions(op_timeout_s=op_timeout_s, trust_refusals=False)

    async def ready(self) -> None:
        """Wait until a key with the test's prefix can be read.

        Raises:
            NodeFailed: no read succeeds in time.
            HostError: a store is too old, or the test would mix raw and transactional keys.
        """
        await self._check_store_versions()
        # minitikv rejects mixed keys by itself.
        if not self._cluster.is_minitikv and not self._tikv_options.mixed_keys:
            await self._check_key_kinds()
        end_ns = self._pacer.monotonic_ns() + int(_READY_S * 1e9)
        session: Any = await (self.txn if self._spec.vocabulary == "txn" else self.kv)(
            self._spec.nodes[0]
        )
        problem = ""
        while self._pacer.monotonic_ns() < end_ns:
            try:
                await (session.get if isinstance(session, KvSession) else session.peek)("ready")
                return
            except Definite as error:
                problem = str(error)
            await self._pacer.sleep(0.2)
        first_store = next(iter(self._cluster.stores))
        raise NodeFailed(
            first_store,
            f"the TiKV cluster is not ready: no read succeeded within {_READY_S:g} s: "
            f"{problem}",
        )

    async def server_versions(self) -> Sequence[str]:
        name = "minitikv (as TiKV {})" if self._cluster.is_minitikv else "TiKV {}"
        return [name.format(store.version) for store in self._stores if store.version]

    async def _check_store_versions(self) -> None:
        members, caller = tuple(self._cluster.members), SharedCaller(self._caller)
        stream, options = self._stream(), self._options
        regions = RegionClient(caller, self._pacer, members, stream, options, encoded=False)
        try:
            self._stores = list(await regions.pd.stores(regions.new_budget()))
            reject_old_version(self._stores)
        except Definite as error:
            raise HostError(
                f"cannot get the list of stores from {members[0]}: {error}"
            ) from None
        finally:
            await regions.close()

    async def _check_key_kinds(self) -> None:
        members = tuple(self._cluster.members)
        own_kind = "txn" if self._spec.vocabulary == "txn" else "raw"
        caller = SharedCaller(self._caller)
        kind = await kind_of_keys(caller, self._pacer, members, self._stream(), self._options)
        if kind not in (None, own_kind):
            descriptions = {"txn": "transactional keys", "raw": "raw keys"}
            raise HostError(
                f"the cluster holds {descriptions[kind]}, but the workload "
                f"{self._spec.workload} writes {descriptions[own_kind]}, and TiKV does not "
                "support both in one cluster. Use a separate cluster, or override this "
                "check with --option mixed-keys=true."
            )

    async def kv(self, node: str) -> Kv:
        """Open a raw-key session that contacts one of the stores first."""
        stream = self._stream()
        stores = tuple(self._cluster.stores)
        client = raw_client(
            RawClient,
            self._caller,
            self._pacer,
            stores,
            stream,
            node=stores[self._spec.nodes.index(node) % len(stores)],
            options=RawOptions(
                op_timeout_s=self._op_timeout_s,
                trust_refusals=False,
                cas_removes=self._cluster.is_minitikv,
            ),
            members=tuple(self._cluster.members),
        )
        return KvSession(client, _no_comparison, prefix=self._prefix)

    async def txn(self, node: str) -> Transactions:
        client = TxnClient(
            SharedCaller(self._caller),
            self._pacer,
            tuple(self._cluster.members),
            self._stream(),
            options=self._options,
        )
        defaults = TxnOptions()
        return TxnSession(
            client,
            _no_records,
            node=node,
            lock_ttl_ms=int(self._tikv_options.lock_ttl_ms or defaults.lock_ttl_ms),
            limit_s=self._tikv_options.txn_limit_s or defaults.limit_s,
            compare=_no_comparison,
            prefix=self._prefix,
        )

    def _stream(self) -> Any:
        self._sessions += 1
        return self._random.stream("client", self._sessions)

    async def stop(self) -> None:
        """Close the connections, and leave the cluster running."""
        await self._caller.close()


def reject_old_version(stores: Iterable[StoreMeta]) -> None:
    """Raise HostError if a store is too old for splitbrain's client."""
    for store in stores:
        version = re.match(r"v?(\d+)\.(\d+)\.(\d+)", store.version)
        if version is not None and tuple(map(int, version.groups())) < _MIN_VERSION:
            raise HostError(
                f"{store.node} runs TiKV {store.version}, but splitbrain requires "
                f"{'.'.join(map(str, _MIN_VERSION))} or later"
            )


async def _no_records() -> NoReturn:
    raise Definite(
        "no-dump",
        "cannot read the internal transaction records (locks and versions) of an "
        "existing TiKV cluster given with --endpoints",
    )


async def _no_comparison() -> NoReturn:
    raise Definite(
        "not-compared", "cannot compare the replicas of a cluster given with --endpoints"
    )
