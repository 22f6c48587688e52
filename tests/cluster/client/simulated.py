"""A simulated three-node minitikv cluster and its clients."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from splitbrain.checkers.transactions.evidence import LockRecord
from splitbrain.cluster.client.backoff import Policy
from splitbrain.cluster.client.options import ClientOptions
from splitbrain.cluster.client.raw import RawClient
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.messages.pd import ScanRegions
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.env.random import Random
from splitbrain.harness.setup import LoopPacer
from splitbrain.runner import catalog
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.records import Records
from tests.runs import run_info

NODES = ("n1", "n2", "n3")
CATALOG = catalog.builtin()


class Cluster:
    """A store on each node, plus a placement driver. Set ``encoded`` for transactional mode."""

    def __init__(self, testbed: Testbed, random: Random, *, encoded: bool) -> None:
        self.testbed = testbed
        self.caller = testbed.caller("clients")
        self.pacer = LoopPacer(testbed)
        self.random = random
        self.encoded = encoded
        self.clients = 0

    def client(self, *, coordinator: Any = None, **options: Any) -> TxnClient:
        self.clients += 1
        all_options = {"rpc_timeout_s": 0.3, "backoff": Policy(scale=0.05), **options}
        return TxnClient(
            self.caller,  # type: ignore[arg-type]
            self.pacer,
            NODES,
            self.random.stream("client", self.clients),
            options=ClientOptions(**all_options),
            coordinator=coordinator,
        )

    def raw(self) -> RawClient:
        stream, options = self.random.stream("raw"), ClientOptions()
        regions = RegionClient(self.caller, self.pacer, NODES, stream, options, encoded=False)
        return RawClient(self.caller, self.pacer, NODES, stream, node="n1", regions=regions)

    async def split(self, *keys: bytes) -> None:
        """Split the regions at these keys."""
        client = self.client().regions
        for key in map(encode_key, keys) if self.encoded else keys:
            while True:
                reply = await client.pd.ask(ScanRegions(), client.new_budget())
                regions = [
                    pd_region.region
                    for pd_region in reply.regions
                    if pd_region.region.covers(key)
                ]
                if [region.start for region in regions] == [key]:
                    break
                for node in self.testbed.nodes.values():
                    with contextlib.suppress(
                        ValueError, IndexError
                    ):  # the node is not the leader or does not have the region
                        arguments = {"region": regions[0].id, "keys": [key.hex()]}
                        await node.control("pd-split-region", arguments)
                await asyncio.sleep(0.05)
        await client.close()

    async def locks(self) -> list[LockRecord]:
        """Return the locks in all regions."""
        records = Records(self.testbed, NODES, lambda: self.caller, 1.0)  # type: ignore
        return [lock for part in await records.all() for lock in part.locks]


def on_cluster(
    main: Callable[[Cluster], Awaitable[Any]],
    *,
    workload: str = "bank",
    seed: int = 1,
    **options: Any,
) -> Any:
    """Run ``main`` once the cluster is ready. ``options`` are passed to the system."""
    knobs = {"sim-order": "time", "sim-delay-ms": 0.5, "sim-jitter-ms": 1, "sim-fsync-ms": 0.5}
    spec = TestSpec(
        workload=workload, substrate="sim", nodes=NODES, options={**knobs, **options}
    )
    test, random = resolve(spec, CATALOG), Random(seed)
    info = run_info(test.spec, random=random)

    async def run() -> Any:
        testbed = await test.substrate.open(info)
        pacer = LoopPacer(testbed)
        running = await test.system.start(test.spec, testbed, random, pacer)
        await running.ready()
        try:
            return await main(Cluster(testbed, random, encoded=test.spec.vocabulary == "txn"))
        finally:
            await running.stop()
            await testbed.close()

    return test.substrate.run(run)
