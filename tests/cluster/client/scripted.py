"""A fake network with scripted store responses, a healthy PD and virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from splitbrain.cluster.client.backoff import Policy
from splitbrain.cluster.client.options import ClientOptions, TxnOptions
from splitbrain.cluster.client.outcome import REPLIES
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.messages import pd
from splitbrain.cluster.messages.pd_types import PdMember, PdRegion, StoreMeta, split_ts
from splitbrain.cluster.messages.region import Epoch, Peer, Region
from splitbrain.cluster.mvcc.codec import encode_key
from splitbrain.env.random import Random
from splitbrain.errors import Definite, Undetermined
from splitbrain.substrates.sim.loop import SimLoop
from tests.cluster.scenes import parse, show

NODES = ("n1", "n2", "n3")
PEERS = tuple(Peer(10 + n, n) for n in (1, 2, 3))
STORES = tuple(StoreMeta(n + 1, node, labels=(("dc", node),)) for n, node in enumerate(NODES))
LEFT = Region(1, b"", encode_key(b"m"), Epoch(1, 2), PEERS)
RIGHT = Region(2, encode_key(b"m"), b"", Epoch(1, 2), tuple(Peer(20 + n, n) for n in (1, 2, 3)))
NS_PER_S = 1_000_000_000
T = TypeVar("T")


class Scripted:
    """A Caller and Pacer in which ``script(node, request)`` returns a reply or an exception.

    A reply takes 1 ms. A ``TimeoutError`` takes the caller's full timeout.

    Attributes:
        loop: the event loop of the last ``run``. The next run continues from its time.
        sent: each (node, request) sent to a store, in order.
        timeouts: the timeout of each of those requests.
        pd_requests: each (time in seconds, node, request) sent to the placement driver.
        pd_regions: returns the regions that PD reports, all led by n1.
    """

    def __init__(
        self, script: Callable[[str, Any], Any], pd: Callable[[str, Any], Any] | None = None
    ) -> None:
        self.script = script
        self.pd = pd or self.serve_pd
        self.loop = SimLoop()
        self.sent: list[tuple[str, Any]] = []
        self.timeouts: list[float] = []
        self.sleeps: list[float] = []
        self.pd_regions: Callable[[], tuple[Region, ...]] = lambda: (LEFT, RIGHT)
        self.pd_requests: list[tuple[float, str, Any]] = []
        self.last_ts = 1_000 << 18

    def run(self, work: Awaitable[T]) -> T:
        """Run ``work`` and return its result. Its background tasks stop when it finishes."""
        now_ns, self.loop = self.loop.now_ns, SimLoop()
        self.loop.now_ns = now_ns
        return self.loop.run(lambda: work)

    async def call(self, node: str, request: Any, *, timeout_s: float) -> Any:
        if isinstance(request, pd.PdRequest.__args__):
            self.pd_requests.append((self.loop.time(), node, request))
            reply = self.pd(node, request)
        else:
            self.sent.append((node, request))
            self.timeouts.append(timeout_s)
            reply = self.script(node, request)
        await asyncio.sleep(timeout_s if isinstance(reply, TimeoutError) else 0.001)
        if isinstance(reply, Exception):
            raise reply
        return reply

    def serve_pd(self, node: str, request: Any) -> Any:
        """Return a healthy placement driver's reply."""
        if isinstance(request, pd.Tso):
            self.last_ts += request.count
            return pd.TsoReply(*split_ts(self.last_ts), request.count)
        if isinstance(request, pd.GetAllStores):
            return pd.GetAllStoresReply(STORES)
        if isinstance(request, pd.GetMembers):
            return pd.GetMembersReply((PdMember("n1", 1),), "n1")
        regions = sorted(self.pd_regions(), key=lambda region: region.start)
        if isinstance(request, pd.ScanRegions):
            return pd.ScanRegionsReply(tuple(PdRegion(r, r.peers[0]) for r in regions))
        region = next(r for r in regions if r.covers(request.key))
        if isinstance(request, pd.GetPrevRegion):
            region = next(r for r in regions if r.end == region.start)
        return pd.GetRegionReply(PdRegion(region, region.peers[0]))

    async def close(self) -> None:
        """Nothing to close."""

    def monotonic_ns(self) -> int:
        return self.loop.now_ns

    async def sleep(self, seconds: float) -> None:
        self.sleeps.append(seconds)
        await asyncio.sleep(seconds)

    @property
    def nodes(self) -> list[str]:
        return [node for node, _ in self.sent]

    def kinds(self) -> list[str]:
        return [type(request).__name__ for _, request in self.sent]


def client(network: Scripted, **options: Any) -> TxnClient:
    all_options = {"op_timeout_s": 2.0, "backoff": Policy(scale=0.1), **options}
    return TxnClient(
        network,
        network,
        NODES,
        Random(1).stream("client"),
        options=ClientOptions(**all_options),
    )


def region_error(request: Any, error: Any) -> Any:
    """Build a reply to ``request`` with this region error."""
    reply = REPLIES[type(request)]
    field = "region_error" if "region_error" in reply.__struct_fields__ else "error"
    return reply(**{field: error})


def in_order(*answers: Any) -> Callable[[str, Any], Any]:
    """Return a script that gives these responses in order and then repeats the last one."""
    remaining = list(answers)
    return lambda node, request: remaining.pop(0) if len(remaining) > 1 else remaining[0]


DEFAULT_REPLIES = {
    "Get": "GetReply",
    "Prewrite": "PrewriteReply min_commit_ts=1000ms+500",
    "PessimisticLock": "PessimisticLockReply values=v",
    "CheckTxnStatus": "CheckTxnStatusReply ttl_ms=100000",
}
FAILURES = {kind.__name__: kind for kind in (ConnectionError, TimeoutError, EOFError)}


class Stores(Scripted):
    """Stores whose responses a scene sets for each request type."""

    def __init__(self) -> None:
        super().__init__(self.answer)
        self.answers: dict[str, list[Any]] = {}

    def answer(self, node: str, request: Any) -> Any:
        name = type(request).__name__
        remaining = self.answers.get(name)
        if remaining is None:
            return parse(DEFAULT_REPLIES.get(name, f"{name}Reply"))
        return remaining.pop(0) if len(remaining) > 1 else remaining[0]


async def commit(
    stores: Scripted, path: str, keys: str, pessimistic: str = "", **begin_options: Any
) -> str:
    """Run a transaction that writes these keys, and return its outcome."""
    txn_client = client(stores)
    options = TxnOptions(commit_path=path, pessimistic=bool(pessimistic), heartbeat_s=1e6)  # type: ignore[arg-type]
    txn = await txn_client.begin(options, **begin_options)
    try:
        for key in keys.split(","):
            await txn.put(key.encode(), b"v")
        outcome = f"committed at {show((await txn.commit()).commit_ts)}"
    except Definite as error:
        await txn.rollback()
        outcome = f"definite: {error.code}"
    except Undetermined as error:
        outcome = f"undetermined: {error.code}"
    await txn_client.regions.background.wait_idle()
    await txn_client.close()
    return outcome
