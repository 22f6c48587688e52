"""Proxied connections, tested with real sockets in one event loop."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

import pytest

from splitbrain.substrates.proxy import Flow, LinkSpec, LinkState, TrapSpec
from splitbrain.substrates.proxy.ports import unassigned_ports
from splitbrain.substrates.proxy.relay import BUFFER_BYTES_MAX, Link
from splitbrain.substrates.proxy.traps import Trap

pytestmark = pytest.mark.processes

HOLD = LinkState(forward=Flow(hold=True))
HOLD_BACK = LinkState(backward=Flow(hold=True))


class FarServer:
    """The server behind the proxy, which records what it receives and can echo it."""

    def __init__(self, *, echo: bool) -> None:
        self.echo = echo
        self.received: list[bytearray] = []
        self.ended_count = 0
        self.writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        data_of_connection = bytearray()
        self.received.append(data_of_connection)
        self.writers.append(writer)
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                data_of_connection += data
                if self.echo:
                    writer.write(data)
            self.ended_count += 1
            writer.write_eof()
        writer.close()


class Bench:
    def __init__(self, link: Link, port: int, far: FarServer, server: asyncio.Server) -> None:
        self.link, self.port, self.far, self.server = link, port, far, server

    async def dial(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection("127.0.0.1", self.port)


@contextlib.asynccontextmanager
async def bench(*, echo: bool = True) -> AsyncIterator[Bench]:
    far = FarServer(echo=echo)
    server = await asyncio.start_server(far.serve, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    link = Link(LinkSpec(name="a->b", port=port), 7)
    bench = Bench(link, await link.listen(), far, server)
    try:
        yield bench
    finally:
        link.set(LinkState(reset=True))
        link._server.close()
        server.close()
        for writer in far.writers:
            writer.close()
        await asyncio.sleep(0.01)


async def wait_until(condition, timeout_s: float = 2.0) -> None:
    async with asyncio.timeout(timeout_s):
        while not condition():  # noqa: ASYNC110 - polls an arbitrary condition
            await asyncio.sleep(0.005)


async def assert_nothing_arrives(reader: asyncio.StreamReader, timeout_s: float = 0.1) -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(reader.read(1), timeout_s)


def test_bytes_are_forwarded_and_counted() -> None:
    async def main() -> None:
        async with bench() as b:
            reader, writer = await b.dial()
            writer.write(b"hello")
            assert await reader.readexactly(5) == b"hello"
            counts = b.link.counts()
            assert (counts.connections, counts.open) == (1, 1)
            assert (counts.forward, counts.backward, counts.held) == (5, 5, 0)
            writer.write_eof()
            assert await reader.read() == b""
            writer.close()
            await wait_until(lambda: b.link.counts().open == 0)
            assert b.link.counts().forward == 5
            assert b.far.ended_count == 1

    asyncio.run(main())


def test_holding_forward_leaves_backward_flowing() -> None:
    async def main() -> None:
        async with bench(echo=False) as b:
            reader, writer = await b.dial()
            await wait_until(lambda: b.far.writers)
            b.link.set(HOLD)
            writer.write(b"held")
            b.far.writers[0].write(b"free")
            assert await reader.readexactly(4) == b"free"
            await asyncio.sleep(0.1)
            assert b.far.received[0] == b""
            assert b.link.counts().held == 4
            writer.write(b", late")
            writer.write_eof()
            b.link.set(LinkState())
            await wait_until(lambda: b.far.ended_count)
            assert b.far.received[0] == b"held, late"
            writer.close()

    asyncio.run(main())


def test_holding_backward_leaves_forward_flowing() -> None:
    async def main() -> None:
        async with bench() as b:
            reader, writer = await b.dial()
            await wait_until(lambda: b.far.writers)
            b.link.set(HOLD_BACK)
            writer.write(b"hello")
            await wait_until(lambda: b.far.received[0] == b"hello")
            await assert_nothing_arrives(reader)
            b.link.set(LinkState())
            assert await reader.readexactly(5) == b"hello"
            writer.close()

    asyncio.run(main())


def test_a_held_new_connection_reaches_the_server_only_after_healing() -> None:
    async def main() -> None:
        async with bench() as b:
            b.link.set(HOLD)
            reader, writer = await b.dial()
            _, given_up = await b.dial()
            writer.write(b"patience")
            given_up.write(b"no patience")
            await wait_until(lambda: b.link.counts().held == 19)
            given_up.close()
            await assert_nothing_arrives(reader)
            assert b.far.received == []
            b.link.set(LinkState())
            assert await reader.readexactly(8) == b"patience"
            await asyncio.sleep(0.05)
            assert b.far.received == [b"patience"]
            writer.close()
            await wait_until(lambda: b.link.counts().open == 0)

    asyncio.run(main())


def test_a_held_new_connection_that_is_reset_never_arrives() -> None:
    async def main() -> None:
        async with bench() as b:
            b.link.set(HOLD)
            _, writer = await b.dial()
            await wait_until(lambda: b.link.counts().open == 1)
            sock = writer.get_extra_info("socket")
            sock.setsockopt(1, 13, b"\1\0\0\0\0\0\0\0")  # SO_LINGER 0: RST
            writer.transport.abort()
            await wait_until(lambda: b.link.counts().open == 0)
            b.link.set(LinkState())
            await asyncio.sleep(0.05)
            assert b.far.received == []

    asyncio.run(main())


def test_a_reset_cut_resets_existing_and_new_connections() -> None:
    async def main() -> None:
        async with bench() as b:
            reader, writer = await b.dial()
            writer.write(b"x")
            assert await reader.readexactly(1) == b"x"
            b.link.set(LinkState(reset=True))
            with pytest.raises(ConnectionResetError):
                await reader.read()
            writer.close()
            for _ in range(3):
                new_reader, new_writer = await b.dial()
                with contextlib.suppress(ConnectionResetError):
                    assert await new_reader.read() == b""
                new_writer.close()
            assert b.link.counts().resets == 4
            assert len(b.far.received) == 1
            b.link.set(LinkState())
            reader, writer = await b.dial()
            writer.write(b"y")
            assert await reader.readexactly(1) == b"y"
            writer.close()

    asyncio.run(main())


def test_a_dead_server_resets_the_client_connection() -> None:
    async def main() -> None:
        async with bench() as b:
            b.server.close()
            await b.server.wait_closed()
            reader, writer = await b.dial()
            with pytest.raises(ConnectionResetError):
                await reader.read()
            writer.close()
            await wait_until(lambda: b.link.counts().open == 0)

    asyncio.run(main())


def test_a_server_close_reaches_the_client_unless_both_directions_are_held() -> None:
    async def main() -> None:
        async with bench(echo=False) as b:
            reader, writer = await b.dial()
            await wait_until(lambda: b.far.writers)
            b.link.set(LinkState(forward=Flow(hold=True), backward=Flow(hold=True)))
            b.far.writers[0].close()
            await assert_nothing_arrives(reader)
            b.link.set(HOLD)
            assert await reader.read() == b""
            writer.close()

    asyncio.run(main())


def test_a_delay_adds_latency_without_limiting_throughput() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        async with bench() as b:
            b.link.set(LinkState(forward=Flow(delay_ms=50), backward=Flow(delay_ms=50)))
            reader, writer = await b.dial()
            trips_s = []
            for _ in range(5):
                start = loop.time()
                writer.write(b"x")
                await reader.readexactly(1)
                trips_s.append(loop.time() - start)
            assert min(trips_s) >= 0.1
            start = loop.time()
            for _ in range(200):
                writer.write(b"y" * 1000)
                await asyncio.sleep(0)
            await reader.readexactly(200_000)
            assert loop.time() - start < 50 * max(trips_s), "the chunks must share their delay"
            writer.close()

    asyncio.run(main())


def test_a_rate_limits_throughput() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        async with bench() as b:
            b.link.set(LinkState(forward=Flow(rate_kbps=800)))  # 100 kB/s
            reader, writer = await b.dial()
            start = loop.time()
            writer.write(bytes(50_000))
            await reader.readexactly(50_000)
            assert loop.time() - start > 0.45
            writer.close()

    asyncio.run(main())


def test_held_bytes_are_bounded_and_all_arrive() -> None:
    async def main() -> None:
        async with bench(echo=False) as b:
            b.link.set(HOLD)
            _, writer = await b.dial()
            data = bytes(range(256)) * (1 << 16)  # 16 MiB, more than the kernel can buffer
            sending = asyncio.ensure_future(_send(writer, data))
            await asyncio.sleep(0.3)
            assert not sending.done()
            assert BUFFER_BYTES_MAX <= b.link.counts().held <= BUFFER_BYTES_MAX + (1 << 18)
            b.link.set(LinkState())
            await sending
            await wait_until(lambda: b.far.received and len(b.far.received[0]) == len(data), 10)
            assert b.far.received[0] == data
            writer.close()

    asyncio.run(main())


async def _send(writer: asyncio.StreamWriter, data: bytes) -> None:
    writer.write(data)
    await writer.drain()


def test_a_slow_reader_applies_backpressure_to_the_writer() -> None:
    async def main() -> None:
        async with bench() as b:
            reader, writer = await b.dial()
            writer.transport.set_write_buffer_limits(high=1 << 16)
            data = bytes(range(256)) * (1 << 16)
            sending = asyncio.ensure_future(_send(writer, data))
            await asyncio.sleep(0.2)  # the echo is not being read yet
            echoed = await reader.readexactly(len(data))
            await sending
            assert echoed == data
            assert b.link.counts().held == 0
            writer.close()

    asyncio.run(main())


# --- traps ----------------------------------------------------------------------------------------


async def trapped(
    bench: Bench, **spec
) -> tuple[Trap, asyncio.StreamReader, asyncio.StreamWriter]:
    """Arm a trap for the second exchange, and complete the first one."""
    trap = Trap(TrapSpec(skip=1, after_ms=20, **spec))
    bench.link.traps.append(trap)
    reader, writer = await bench.dial()
    writer.write(b"begin ")
    assert await reader.readexactly(6) == b"begin "
    writer.write(b"commit")
    await wait_until(lambda: trap.report.caught)
    return trap, reader, writer


@pytest.mark.parametrize("stalls", [False, True])
def test_lost_reply_ends_the_connection_without_a_gap_in_the_stream(stalls: bool) -> None:
    async def main() -> None:
        async with bench() as each:
            trap, reader, writer = await trapped(each, holds="reply", stalls=stalls)
            await wait_until(lambda: trap.report.answered)
            assert each.far.received == [b"begin commit"]
            if stalls:
                writer.write(b" more")
                await assert_nothing_arrives(reader)
                trap.disarm()
            with pytest.raises(ConnectionResetError):
                await reader.read(1)
            writer.close()

    asyncio.run(main())


def test_late_request_is_delivered_only_after_the_client_has_gone() -> None:
    async def main() -> None:
        async with bench() as each:
            trap, reader, writer = await trapped(each, holds="request")
            await assert_nothing_arrives(reader, 0.2)
            writer.write(b" cancel")
            writer.close()
            await asyncio.sleep(0.1)
            assert each.far.received == [b"begin "]
            trap.disarm()
            await wait_until(lambda: each.far.ended_count == 1)
            assert each.far.received == [b"begin commit cancel"]
            assert (trap.report.answered, trap.report.is_over) == (True, True)

    asyncio.run(main())


@pytest.mark.skipif(
    len(unassigned_ports()) < 1000, reason="the kernel assigns the highest ports"
)
def test_a_link_that_recognizes_calls_does_not_inherit_the_port_of_a_closed_server() -> None:
    """That server's clients may still be reconnecting, and their bytes would count as calls."""
    released = set()
    for _ in range(2000):
        with socket.create_server(("127.0.0.1", 0)) as server:
            released.add(server.getsockname()[1])

    async def main() -> None:
        for _ in range(100):
            link = Link(LinkSpec(name="a->b", port=min(released), parses=True), 7)
            port = await link.listen()
            link._server.close()
            assert port not in released

    asyncio.run(main())
