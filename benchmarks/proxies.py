"""Measure proxy overhead: throughput and round-trip time, with and without the proxy process.

The script prints its results and asserts nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
import time

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import NullJournal, RunInfo
from splitbrain.env.random import Random
from splitbrain.substrates.proxy import Flow, LinkSpec, LinkState
from splitbrain.substrates.proxy.client import Proxies

MEGABYTES = 64
TRIPS = 3000


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Echo all data until the connection closes."""
    with contextlib.suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
    writer.close()


async def megabytes_per_second(port: int) -> float:
    """Measure throughput while sending and receiving concurrently."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    chunk = bytes(1 << 16)
    began = time.perf_counter()

    async def send() -> None:
        for _ in range(MEGABYTES << 4):
            writer.write(chunk)
            await writer.drain()

    sending = asyncio.ensure_future(send())
    await reader.readexactly(MEGABYTES << 20)
    await sending
    writer.close()
    return MEGABYTES / (time.perf_counter() - began)


async def trip_us(port: int, count: int = TRIPS) -> float:
    """Return the mean round-trip time of a small message, in microseconds."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    began = time.perf_counter()
    for _ in range(count):
        writer.write(b"x" * 100)
        await reader.readexactly(100)
    took = time.perf_counter() - began
    writer.close()
    return took / count * 1e6


async def main() -> None:
    """Measure a direct connection, a proxy without faults, and a proxy that adds a delay."""
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    run = RunInfo(
        spec=TestSpec(workload="none"),
        directory=None,
        label="benchmark",
        random=Random(1),
        journal=NullJournal(),
        events=lambda _: None,
    )
    proxies = await Proxies.start(run, "/dev/null")
    through = (await proxies.open((LinkSpec(name="a", port=port),), 0))["a"]
    for name, where in (("direct", port), ("proxied", through)):
        trip, speed = await trip_us(where), await megabytes_per_second(where)
        print(f"{name:11} {trip:8.0f} us per round trip   {speed:8.0f} MB/s in each direction")
    late = Flow(delay_ms=10)
    await proxies.set({"a": LinkState(forward=late, backward=late)})
    trip, speed = await trip_us(through, 50), await megabytes_per_second(through)
    print(
        f"{'10 ms delay':11} {trip:8.0f} us per round trip   {speed:8.0f} MB/s in each "
        "direction"
    )
    await proxies.close()
    server.close()


if __name__ == "__main__":
    asyncio.run(main())
