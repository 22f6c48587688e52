"""Measurements for experiments: the cost of old versions, the cost of conflicts, and the load.

A run that sets ``gc-life-s`` records the following gauges. ``gc-life-s=0`` keeps every version.

    stored-bytes, stored-versions           totals over all replicas, each second and at the end
    peak-stored-bytes                       the maximum of stored-bytes
    refused-reads                           reads of old versions that were already collected
    old-read-p50-ms, old-read-p99-ms        latency of successful reads of old versions
    new-read-p50-ms, new-read-p99-ms        latency of reads of the latest versions
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, TypeVar

from splitbrain.checkers.transactions.evidence import Footprint
from splitbrain.cluster.client.gc import Holder
from splitbrain.cluster.client.txn import TxnClient
from splitbrain.contracts.workload import Body, TxnOptions
from splitbrain.env import Caller, Pacer
from splitbrain.env.tasks import start_task
from splitbrain.errors import Definite
from splitbrain.systems.minitikv.sessions import TxnSession

T = TypeVar("T")
_SAMPLE_S = 1.0

Statuses = Mapping[str, Mapping[str, Any]]


# -- old versions ------------------------------------------------------------------------------


class Retention:
    """Samples the data size of the stores, and records the latency of reads.

    Args:
        time_ns: returns the time since the start of the test.
        read_statuses: returns the status of every node that responds.
    """

    def __init__(
        self,
        time_ns: Callable[[], int],
        pacer: Pacer,
        read_statuses: Callable[[], Awaitable[Statuses]],
    ) -> None:
        self.time_ns = time_ns
        self._pacer = pacer
        self._read_statuses = read_statuses
        self._stored_sizes: dict[str, Mapping[str, int]] = {}
        self._samples: list[tuple[int, int, int]] = []
        """(time, bytes, versions) of each sample."""
        self._latencies_ns: dict[str, list[int]] = {"old": [], "new": []}
        self._refused_reads = 0
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        if self._task is None:
            self._task = start_task(self._run())

    async def _run(self) -> None:
        while True:
            self.record(await self._read_statuses())
            await self._pacer.sleep(_SAMPLE_S)

    def record(self, statuses: Statuses) -> None:
        """Record the data size of the stores. An unresponsive store keeps its previous value."""
        self._stored_sizes |= {
            name: status["stored"] for name, status in statuses.items() if "stored" in status
        }
        stored_sizes = self._stored_sizes.values()
        bytes_, versions = (
            sum(sizes[unit] for sizes in stored_sizes) for unit in ("bytes", "versions")
        )
        self._samples.append((self.time_ns(), bytes_, versions))

    def record_read(self, age: str, latency_ns: int) -> None:
        """Record a successful read of an ``old`` or a ``new`` version."""
        self._latencies_ns[age].append(latency_ns)

    def record_refusal(self) -> None:
        """Record a read that was rejected because its version may have been collected."""
        self._refused_reads += 1

    def events(self) -> Iterator[Mapping[str, Any]]:
        """Yield all gauges as events for ``events.jsonl``."""
        for time_ns, bytes_, versions in self._samples:
            yield {"time_ns": time_ns, **_gauge("stored-bytes", bytes_)}
            yield {"time_ns": time_ns, **_gauge("stored-versions", versions)}
        if self._samples:
            yield _gauge("peak-stored-bytes", max(bytes_ for _, bytes_, _ in self._samples))
        yield _gauge("refused-reads", self._refused_reads)
        for age, latencies_ns in self._latencies_ns.items():
            if not latencies_ns:
                continue
            for percentile in (50, 99):
                latency_ns = sorted(latencies_ns)[-(-len(latencies_ns) * percentile // 100) - 1]
                yield _gauge(f"{age}-read-p{percentile}-ms", latency_ns / 1e6)

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)


def _gauge(name: str, value: float) -> dict[str, Any]:
    return {"kind": "gauge", "name": name, "value": value}


class ReaderSession:
    """A session that times its reads, and optionally protects the versions that it reads.

    Args:
        retention: records the reads, unless it is None.
        holder: protects old versions from garbage collection during a read, unless it is None.
    """

    def __init__(
        self, inner: TxnSession, retention: Retention | None, holder: Holder | None
    ) -> None:
        self._inner = inner
        self._retention = retention
        self._holder = holder
        self.replicas = inner.replicas
        self.begin = inner.begin
        self.peek = inner.peek
        self.timestamp = inner.timestamp
        self.safe_timestamp = inner.safe_timestamp
        self.dump = inner.dump
        self.close = inner.close

    async def transact(self, body: Body[T], options: TxnOptions, footprint: Footprint) -> T:
        """Run ``body`` in one transaction and commit it."""
        retention = self._retention
        start_ns = 0 if retention is None else retention.time_ns()
        try:
            if options.version and self._holder is not None:
                await self._holder.keep(options.version)
            result = await self._inner.transact(body, options, footprint)
        except Definite as error:
            if retention is not None and options.version and error.code == "collected":
                retention.record_refusal()
            raise
        if retention is not None and (options.version or options.reads_only):
            retention.record_read(
                "old" if options.version else "new", retention.time_ns() - start_ns
            )
        return result


# -- load and conflicts ------------------------------------------------------------------------

BUCKET_MS = 100


class Load:
    """Counts the requests of all clients in buckets of ``BUCKET_MS``.

    Args:
        time_ns: returns the time since the start of the test.
    """

    def __init__(self, time_ns: Callable[[], int]) -> None:
        self._time_ns = time_ns
        self.counts: list[int] = []

    def count(self) -> None:
        bucket = self._time_ns() // (BUCKET_MS * 1_000_000)
        self.counts += [0] * (bucket + 1 - len(self.counts))
        self.counts[bucket] += 1


class CountingCaller:
    """A caller that counts its requests."""

    def __init__(self, inner: Caller, load: Load) -> None:
        self._inner = inner
        self._load = load
        self.close = inner.close

    async def call(self, node: str, request: Any, *, timeout_s: float) -> Any:
        self._load.count()
        return await self._inner.call(node, request, timeout_s=timeout_s)


def conflict_gauges(clients: Iterable[object]) -> Sequence[dict[str, Any]]:
    """Return the cost of conflicts summed over all clients, or nothing if no transaction ran."""
    tallies = [client.conflict_stats for client in clients if isinstance(client, TxnClient)]
    spent_ns = sum(tally.spent_ns for tally in tallies)
    if not spent_ns:
        return []
    wasted_ns = sum(tally.wasted_ns for tally in tallies)
    gauges = {
        "aborts": sum(tally.aborts for tally in tallies),
        "deadlocks": sum(tally.deadlocks for tally in tallies),
        "wasted-percent": round(100 * wasted_ns / spent_ns, 2),
    }
    return [_gauge(name, value) for name, value in gauges.items()]
