"""A cluster of minitikv on processes of this machine, and clients that load it: for ``minitikv.py``."""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.cluster.client.options import ClientOptions
from splitbrain.cluster.client.raw import RawClient, RawOptions
from splitbrain.cluster.client.region_client import RegionClient
from splitbrain.cluster.config import StoreConfig
from splitbrain.cluster.messages.pd import GetRegion
from splitbrain.cluster.pd.config import PdConfig
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Node, NullJournal, RunInfo, Testbed
from splitbrain.env.random import Random
from splitbrain.env.real import RealPacer
from splitbrain.errors import Definite, Undetermined
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.node_roles import MEMBERS
from splitbrain.systems.minitikv.running import NodePlan, RunningMinitikv, start_nodes

NODES = ("n1", "n2", "n3")
"""The stores; the placement driver's members are MEMBERS, a process each."""
WARM_UP_S = 2.0


class World(msgspec.Struct, frozen=True):
    """A cluster that runs, and what the clients need."""

    testbed: Testbed
    running: RunningMinitikv
    pacer: RealPacer
    random: Random

    def caller(self) -> GrpcCaller:
        """Connections of one's own."""
        addresses = {node: self.testbed.client_address(node) for node in self.testbed.nodes}
        return GrpcCaller(addresses, NODES)

    @property
    def stores(self) -> Sequence[Node]:
        """The nodes that are stores."""
        return [self.testbed.node(name) for name in NODES]

    def raw(self, caller: GrpcCaller, count: int, op_timeout_s: float) -> list[RawClient]:
        """Sessions that share a caller and one knowledge of the regions."""
        pick = self.random.stream("access")
        options = ClientOptions(op_timeout_s=op_timeout_s)
        regions = RegionClient(caller, self.pacer, MEMBERS, pick, options, encoded=False)
        return [
            RawClient(
                caller,
                self.pacer,
                NODES,
                self.random.stream("client", number),
                node=NODES[number % len(NODES)],
                options=RawOptions(op_timeout_s=op_timeout_s, prefer="leader-cache"),
                regions=regions,
            )
            for number in range(count)
        ]


class Told(msgspec.Struct):
    """What clients were answered."""

    spans_ns: list[tuple[int, int]] = []
    failed: dict[str, int] = {}

    def rate(self, begin_ns: int, end_ns: int) -> tuple[float, float, float]:
        """A second; median and 99th percentile in ms."""
        times = sorted(b - a for a, b in self.spans_ns if begin_ns <= b < end_ns)
        if not times:
            return 0.0, float("nan"), float("nan")
        rate = len(times) / ((end_ns - begin_ns) / 1e9)
        return rate, times[len(times) // 2] / 1e6, times[len(times) * 99 // 100] / 1e6


Step = Callable[[int], Awaitable[object]]


async def repeat(step: Step, told: Told, stop: asyncio.Event) -> None:
    """One after the other until the end."""
    count = 0
    while not stop.is_set():
        asked = time.monotonic_ns()
        try:
            await step(count)
        except (Definite, Undetermined) as error:
            told.failed[error.code] = told.failed.get(error.code, 0) + 1
            await asyncio.sleep(0.01)
        else:
            told.spans_ns.append((asked, time.monotonic_ns()))
        count += 1


def cpu_s() -> tuple[float, float]:
    """Processor time used so far: by the clients (this process), and by the stores that it started."""
    parents, ticks = {}, {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):  # it has ended meanwhile
            fields, pid = stat.read_text().rpartition(")")[2].split(), int(stat.parent.name)
            parents[pid], ticks[pid] = int(fields[1]), int(fields[11]) + int(fields[12])

    def ours(pid: int) -> bool:
        return pid in parents and (parents[pid] == os.getpid() or ours(parents[pid]))

    spent = sum(used for pid, used in ticks.items() if ours(pid))
    return time.process_time(), spent / os.sysconf("SC_CLK_TCK")


async def load(steps: Sequence[Step], seconds: float) -> str:
    """Warm up, measure: the figures in words, and a second first of all."""
    told, stop = Told(), asyncio.Event()
    clients = [asyncio.create_task(repeat(step, told, stop)) for step in steps]
    await asyncio.sleep(WARM_UP_S)
    begin, used = time.monotonic_ns(), cpu_s()
    await asyncio.sleep(seconds)
    end, since = time.monotonic_ns(), cpu_s()
    stop.set()
    await asyncio.gather(*clients)
    rate, median, tail = told.rate(begin, end)
    failed = ", ".join(f"{count} {code}" for code, count in told.failed.items())
    count = max(1.0, rate * (end - begin) / 1e9)
    cpu = "".join(f"{(b - a) / count * 1e6:10,.0f}" for a, b in zip(used, since, strict=True))
    return f"{rate:9,.0f}{median:10.1f}{tail:10.1f}{cpu}   {failed}"


async def patiently(ask: Callable[[], Awaitable[Any]]) -> Any:
    """Ask until the answer is something."""
    for _ in range(50):
        answer = await ask()
        if answer:
            return answer
        await asyncio.sleep(0.2)
    raise SystemExit("the cluster does not come to terms: no figures")


def plans(mode: str, scale: float) -> Mapping[str, NodePlan]:
    """Three stores and three members, each on a node of its own."""
    stores = {
        node: StoreConfig(node=node, nodes=NODES, scale=scale, mode=mode, pd=MEMBERS)
        for node in NODES
    }
    members = {node: PdConfig(node=node, nodes=MEMBERS, scale=scale) for node in MEMBERS}
    return {
        node: NodePlan(stores.get(node), members.get(node), NODES) for node in NODES + MEMBERS
    }


async def with_cluster(
    mode: str, scale: float, site: RunInfo, body: Callable[[World], Awaitable[None]]
) -> None:
    """Start, do, end."""
    test = resolve(site.spec, catalogs.builtin())
    testbed = await test.substrate.open(site)
    try:
        pacer = RealPacer()
        child = site.random.child("system")
        running = await start_nodes(
            site.spec, testbed, child, pacer, plans(mode, scale), 2 * 3 * scale
        )
        world = World(testbed, running, pacer, site.random)
        await running.ready()
        await patiently(lambda: _regions_known(world))
        await body(world)
        await running.stop()
    finally:
        await testbed.close()


async def _regions_known(world: World) -> bool:
    """Does the placement driver know the first region yet?"""
    caller = world.caller()
    answers = [await caller.call(node, GetRegion(b""), timeout_s=2.0) for node in MEMBERS]
    await caller.close()
    return any(answer.error is None for answer in answers)


def run(mode: str, scale: float, body: Callable[[World], Awaitable[None]]) -> None:
    """A cluster of its own for ``body``; the load average stands above its figures."""
    print(f"   load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores", flush=True)
    spec = TestSpec(workload="register", nodes=NODES + MEMBERS, options={"proxies": False})
    with tempfile.TemporaryDirectory(prefix="minitikv-") as directory:
        site = RunInfo(
            spec=spec,
            directory=str(Path(directory) / "run"),
            label=f"splitbrain-minitikv-{os.getpid()}",
            random=Random(spec.seed),
            journal=NullJournal(),
            events=lambda event: None,
        )
        substrate = resolve(spec, catalogs.builtin()).substrate
        substrate.run(lambda: with_cluster(mode, scale, site, body))
