"""Measure minitikv's raw puts, commit paths and failover time, using processes on one machine.

    python benchmarks/minitikv.py [puts] [commits] [failover] [default-timers]
                                  [--seconds 10] [--clients 64] [--kills 10]

Three stores and three placement driver members run on ``local``, each in its own process. They
connect to each other directly, without proxies. Every write is acknowledged after an fsync on a
majority, which ``local_puts.py`` verifies externally. All clients run in this process, which
competes with the cluster for CPU time.

    puts             Each client puts 100-byte values sequentially.
    commits          Optimistic transactions write four uncontended keys, first in one
                     region and then in four. Every commit path is measured.
    failover         The region's leader is killed. Reports the time from the kill
                     request until a put sent after the kill succeeds, in T = 1 s.
    default-timers   One failover at scale 1: heartbeat 1 s, T = 3 s, lease 2 s.

The script prints its results and asserts nothing. It also prints the load average, which shows how
busy the machine was. The result that depends least on load is the CPU time per put or transaction,
reported for all clients together and for all stores together.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import time
from functools import partial
from typing import get_args

from minitikv_cluster import MEMBERS, Cluster, Outcomes, Step, load, poll, repeat, run

from splitbrain.cluster.client.options import ClientOptions, CommitPath, TxnOptions
from splitbrain.cluster.client.raw import RawClient
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.cluster.messages.pd import AllocId
from splitbrain.cluster.rpc.grpc_caller import GrpcCaller

VALUE = b"v" * 100
SPLIT_AT = ("1", "2", "3")
CPU = "CPU us: clients, stores  "
SETTLED_S = 4.0
DOWN_S = 4.0
PARTS = ("puts", "commits", "failover", "default-timers")
PATHS: tuple[CommitPath, ...] = get_args(CommitPath)

# --- raw puts -------------------------------------------------------------------------------------


def put_step(client: RawClient, number: int) -> Step:
    return lambda count: client.put(b"%d/%d" % (number, count % 100), VALUE)


async def written(cluster: Cluster) -> tuple[int, int]:
    """Return the total number of log entries written and syncs performed by the stores."""
    responses = [await node.control("status", {}) for node in cluster.stores]
    found = [response.get("store", response) for response in responses]
    return sum(s["entries_written"] for s in found), sum(s["syncs"] for s in found)


def puts(clients: int, seconds: float) -> None:
    async def body(cluster: Cluster) -> None:
        print(f"{'':10}   puts/s    p50 ms    p99 ms  {CPU}   failed")
        caller = cluster.caller()
        sessions = cluster.raw(caller, clients, 10.0)
        before = await written(cluster)
        line = await load([put_step(one, n) for n, one in enumerate(sessions)], seconds)
        entries, syncs = (b - a for a, b in zip(before, await written(cluster), strict=True))
        print(f"{'':10}{line}", flush=True)
        print(f"{'':10} {entries / max(1, syncs):.1f} entries per sync", flush=True)
        await caller.close()

    print(f"\nRaw puts of {len(VALUE)} bytes by {clients} clients")
    run("raw", 1 / 3, body)


# --- commits --------------------------------------------------------------------------------------


def commit_step(client: TxnClient, number: int, options: TxnOptions) -> Step:
    """Return a transaction step that writes four keys, one per region after the split."""

    async def step(count: int) -> None:
        txn = await client.begin(options)
        for digit in range(4):
            await txn.put(b"%d/%d/%d" % (digit, number, count % 100), VALUE)
        await txn.commit()

    return step


async def split(cluster: Cluster) -> None:
    """Split the key space into four regions, using IDs allocated by the placement driver."""
    caller = cluster.caller()
    for key in SPLIT_AT:
        last = await poll(partial(_ids, caller))
        await poll(partial(_split, cluster, key, last))
        await asyncio.sleep(0.5)
    await caller.close()


async def _ids(caller: GrpcCaller) -> int:
    """Allocate four IDs and return the last, or 0 if no member could allocate them."""
    for node in MEMBERS:
        reply = await caller.call(node, AllocId(4), timeout_s=2.0)
        if reply.error is None:
            return int(reply.id)
    return 0


async def _split(cluster: Cluster, key: str, last: int) -> bool:
    """Request a split of region 1, which always keeps the right-hand part of the key range."""
    arguments = {"key": key, "id": last - 3, "peers": [last - 2, last - 1, last]}
    for node in cluster.stores:
        response = await node.control("split", {**arguments, "region": 1}, timeout_s=2.0)
        if response["started"]:
            return True
    return False


async def wait_until_stable(cluster: Cluster) -> None:
    """Wait until every region has a leader and the placement driver has stopped moving leaders."""
    before, since = "", time.monotonic()
    while time.monotonic() - since < SETTLED_S:
        await asyncio.sleep(0.5)
        now = await leaders(cluster)
        if now != before or sum(int(one.split()[1]) for one in now.split(",")) <= len(SPLIT_AT):
            before, since = now, time.monotonic()


async def leaders(cluster: Cluster) -> str:
    """Describe how many regions each store leads."""
    found = []
    for node in cluster.stores:
        regions = (await node.control("regions", {}, timeout_s=2.0))["regions"]
        found.append(f"{node.name} {sum(one['role'] == 'leader' for one in regions)}")
    return ", ".join(found)


def commits(clients: int, seconds: float) -> None:
    """Measure each commit path with one region, and then with four."""

    async def compare(cluster: Cluster) -> None:
        print(f"{'':10}    txn/s    p50 ms    p99 ms  {CPU}   vs. plain, vs. by-region; failed")
        rates: dict[str, float] = {}
        for path in PATHS:
            caller = cluster.caller()
            options = TxnOptions(commit_path=path, lock_ttl_ms=20_000)
            client = TxnClient(
                caller,
                cluster.pacer,
                MEMBERS,
                cluster.random.stream("txn", path),
                options=ClientOptions(op_timeout_s=10.0),
            )
            line = await load(
                [commit_step(client, n, options) for n in range(clients)], seconds
            )
            rates[path] = float(line[:9].replace(",", ""))
            ratios = [rates[path] / rates[base] for base in PATHS[:2] if rates.get(base)]
            shown = ", ".join(f"{ratio:.2f}" for ratio in ratios)
            print(f"{path:10}{line[:49]}   {shown}; {line[49:].strip()}", flush=True)
            await client.close()

    async def body(cluster: Cluster) -> None:
        print(f" one region, led by: {await leaders(cluster)}")
        await compare(cluster)
        await split(cluster)
        await wait_until_stable(cluster)
        print(f" four regions, led by: {await leaders(cluster)}")
        await compare(cluster)

    print(f"\nTransactions of 4 keys by {clients} clients, over BatchCommands")
    run("txn", 1 / 3, body)


# --- failover -------------------------------------------------------------------------------------


async def gap_s(cluster: Cluster, outcomes: Outcomes) -> float:
    """Kill the leader, and return the time until a later put succeeds. Then restart the store."""
    leading = await poll(cluster.running.primaries)
    node = cluster.testbed.node(leading[0])
    began = time.monotonic_ns()
    await node.kill()
    dead, skipped = time.monotonic_ns(), len(outcomes.spans_ns)
    while time.monotonic_ns() - began < 30e9:
        for sent, acked in outcomes.spans_ns[skipped:]:
            if sent >= dead:
                await asyncio.sleep(max(0.0, DOWN_S - (time.monotonic_ns() - began) / 1e9))
                await node.restart()
                return (acked - began) / 1e9
        await asyncio.sleep(0.02)
    raise SystemExit("no result: no put succeeded within 30 s of the kill")


def failover(kills: int, scale: float) -> None:
    """Print the gap after each kill in seconds, and the median and maximum in units of T."""

    async def body(cluster: Cluster) -> None:
        t_s = 3 * scale
        caller, outcomes, stop = cluster.caller(), Outcomes(), asyncio.Event()
        sessions = cluster.raw(caller, 10, 2 * t_s)
        steps = [_throttled(put_step(one, n)) for n, one in enumerate(sessions)]
        clients = [asyncio.create_task(repeat(step, outcomes, stop)) for step in steps]
        gaps, pause = [], cluster.random.stream("kills")  # avoids aligning kills with ticks
        for _ in range(kills):
            await asyncio.sleep(4 * t_s + pause.random())
            gaps.append(await gap_s(cluster, outcomes))
        stop.set()
        await asyncio.gather(*clients)
        await caller.close()
        print("  seconds: " + "  ".join(f"{gap:.2f}" for gap in gaps))
        print(
            f"  median {statistics.median(gaps) / t_s:.2f} T, longest {max(gaps) / t_s:.2f} T"
        )

    print(f"\nTime from leader kill to first success, {kills} kills, T = {3 * scale:g} s")
    run("raw", scale, body)


def _throttled(step: Step) -> Step:
    """Limit a step to ten executions per second."""

    async def slow(count: int) -> None:
        await asyncio.sleep(0.1)
        await step(count)

    return slow


def main() -> None:
    parser = argparse.ArgumentParser(
        description="Measure minitikv, using processes on one machine."
    )
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}")
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--kills", type=int, default=10)
    given = parser.parse_args()
    parts = given.parts or PARTS
    if set(parts) - set(PARTS):
        parser.error(f"unknown part; choose from {', '.join(PARTS)}")
    if "puts" in parts:
        puts(given.clients, given.seconds)
    if "commits" in parts:
        commits(given.clients, given.seconds)
    if "failover" in parts:
        failover(given.kills, 1 / 3)
    if "default-timers" in parts:
        failover(1, 1.0)


if __name__ == "__main__":
    main()
