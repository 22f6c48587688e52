"""A minitikv cluster of local processes and its load generators, used by ``minitikv.py``."""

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
"""The stores. The placement driver runs on MEMBERS. Every node is a separate process."""
WARM_UP_S = 2.0


class Cluster(msgspec.Struct, frozen=True):
    """A running cluster, and the objects that its clients need."""

    testbed: Testbed
    running: RunningMinitikv
    pacer: RealPacer
    random: Random

    def caller(self) -> GrpcCaller:
        """Create a caller that has its own connections."""
        addresses = {node: self.testbed.client_address(node) for node in self.testbed.nodes}
        return GrpcCaller(addresses, NODES)

    @property
    def stores(self) -> Sequence[Node]:
        """The store nodes."""
        return [self.testbed.node(name) for name in NODES]

    def raw(self, caller: GrpcCaller, count: int, op_timeout_s: float) -> list[RawClient]:
        """Create sessions that share one caller and one region cache."""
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


class Outcomes(msgspec.Struct):
    """The start and end times of successful operations, and failure counts by error code."""

    spans_ns: list[tuple[int, int]] = []
    failed: dict[str, int] = {}

    def rate(self, begin_ns: int, end_ns: int) -> tuple[float, float, float]:
        """Return operations per second, and the median and 99th percentile latency in ms."""
        times = sorted(b - a for a, b in self.spans_ns if begin_ns <= b < end_ns)
        if not times:
            return 0.0, float("nan"), float("nan")
        rate = len(times) / ((end_ns - begin_ns) / 1e9)
        return rate, times[len(times) // 2] / 1e6, times[len(times) * 99 // 100] / 1e6


Step = Callable[[int], Awaitable[object]]


async def repeat(step: Step, outcomes: Outcomes, stop: asyncio.Event) -> None:
    """Run the step repeatedly until ``stop`` is set."""
    count = 0
    while not stop.is_set():
        sent = time.monotonic_ns()
        try:
            await step(count)
        except (Definite, Undetermined) as error:
            outcomes.failed[error.code] = outcomes.failed.get(error.code, 0) + 1
            await asyncio.sleep(0.01)
        else:
            outcomes.spans_ns.append((sent, time.monotonic_ns()))
        count += 1


def cpu_s() -> tuple[float, float]:
    """Return the CPU time used so far by the clients (this process) and by its child processes."""
    parents, ticks = {}, {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):  # the process has just exited
            fields, pid = stat.read_text().rpartition(")")[2].split(), int(stat.parent.name)
            parents[pid], ticks[pid] = int(fields[1]), int(fields[11]) + int(fields[12])

    def ours(pid: int) -> bool:
        return pid in parents and (parents[pid] == os.getpid() or ours(parents[pid]))

    spent = sum(used for pid, used in ticks.items() if ours(pid))
    return time.process_time(), spent / os.sysconf("SC_CLK_TCK")


async def load(steps: Sequence[Step], seconds: float) -> str:
    """Warm up, measure, and return a table row that starts with the operations per second."""
    outcomes, stop = Outcomes(), asyncio.Event()
    clients = [asyncio.create_task(repeat(step, outcomes, stop)) for step in steps]
    await asyncio.sleep(WARM_UP_S)
    begin, used = time.monotonic_ns(), cpu_s()
    await asyncio.sleep(seconds)
    end, since = time.monotonic_ns(), cpu_s()
    stop.set()
    await asyncio.gather(*clients)
    rate, median, tail = outcomes.rate(begin, end)
    failed = ", ".join(f"{count} {code}" for code, count in outcomes.failed.items())
    count = max(1.0, rate * (end - begin) / 1e9)
    cpu = "".join(f"{(b - a) / count * 1e6:10,.0f}" for a, b in zip(used, since, strict=True))
    return f"{rate:9,.0f}{median:10.1f}{tail:10.1f}{cpu}   {failed}"


async def poll(query: Callable[[], Awaitable[Any]]) -> Any:
    """Poll until the result is truthy, for about 10 s."""
    for _ in range(50):
        response = await query()
        if response:
            return response
        await asyncio.sleep(0.2)
    raise SystemExit("no result: timed out waiting for the cluster")


def plans(mode: str, scale: float) -> Mapping[str, NodePlan]:
    """Plan three stores and three placement driver members, each on a separate node."""
    stores = {
        node: StoreConfig(node=node, nodes=NODES, scale=scale, mode=mode, pd=MEMBERS)
        for node in NODES
    }
    members = {node: PdConfig(node=node, nodes=MEMBERS, scale=scale) for node in MEMBERS}
    return {
        node: NodePlan(stores.get(node), members.get(node), NODES) for node in NODES + MEMBERS
    }


async def with_cluster(
    mode: str, scale: float, run_info: RunInfo, body: Callable[[Cluster], Awaitable[None]]
) -> None:
    """Start a cluster, run ``body`` on it, and stop it."""
    test = resolve(run_info.spec, catalogs.builtin())
    testbed = await test.substrate.open(run_info)
    try:
        pacer = RealPacer()
        child = run_info.random.child("system")
        running = await start_nodes(
            run_info.spec, testbed, child, pacer, plans(mode, scale), 2 * 3 * scale
        )
        cluster = Cluster(testbed, running, pacer, run_info.random)
        await running.ready()
        await poll(lambda: _regions_known(cluster))
        await body(cluster)
        await running.stop()
    finally:
        await testbed.close()


async def _regions_known(cluster: Cluster) -> bool:
    """Return whether the first region is registered with the placement driver."""
    caller = cluster.caller()
    responses = [await caller.call(node, GetRegion(b""), timeout_s=2.0) for node in MEMBERS]
    await caller.close()
    return any(response.error is None for response in responses)


def run(mode: str, scale: float, body: Callable[[Cluster], Awaitable[None]]) -> None:
    """Print the load average, and then run ``body`` on a new cluster."""
    print(f"   load average {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores", flush=True)
    spec = TestSpec(workload="register", nodes=NODES + MEMBERS, options={"proxies": False})
    with tempfile.TemporaryDirectory(prefix="minitikv-") as directory:
        run_info = RunInfo(
            spec=spec,
            directory=str(Path(directory) / "run"),
            label=f"splitbrain-minitikv-{os.getpid()}",
            random=Random(spec.seed),
            journal=NullJournal(),
            events=lambda event: None,
        )
        substrate = resolve(spec, catalogs.builtin()).substrate
        substrate.run(lambda: with_cluster(mode, scale, run_info, body))
