"""The clients' tunnel, with both of its ends in this process."""

import asyncio
import contextlib
import random

from splitbrain.substrates.kubernetes.relay import Forward, direct_tunnel
from splitbrain.substrates.kubernetes.tasks import Tasks
from splitbrain.substrates.real.testbed import HOST, ReservedPort


async def echo(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


async def send(address, data):
    reader, writer = await asyncio.open_connection(*address)
    writer.write(data)
    writer.write_eof()
    return reader, writer


async def receive(reader, writer):
    with contextlib.closing(writer):
        return await reader.read()


@contextlib.asynccontextmanager
async def forward():
    tasks = Tasks()
    with contextlib.closing(ReservedPort()) as port:
        try:
            local = Forward(direct_tunnel(tasks), lambda: ([HOST], port.number), tasks)
            yield await local.address(), port.number
        finally:
            await tasks.close()
    assert tasks.failure is None


def test_a_stalled_connection_loses_nothing_and_delays_no_other():
    async def main():
        async with forward() as (address, port), await asyncio.start_server(echo, HOST, port):
            data = random.Random(1).randbytes(12 << 20)
            stalled = await send(address, data)
            for number in range(30):
                assert await receive(*await send(address, b"%d" % number)) == b"%d" % number
            assert await receive(*stalled) == data

    asyncio.run(main())


def test_the_local_port_refuses_connections_while_the_server_does():
    async def outcome(address):
        await asyncio.sleep(0.01)
        try:
            reader, writer = await asyncio.open_connection(*address)
            with contextlib.closing(writer):
                writer.write(b"x")
                return await reader.read(1)
        except ConnectionError as error:
            return type(error)

    async def main():
        async with forward() as (address, port):
            while (result := await outcome(address)) is not ConnectionRefusedError:
                assert result in (ConnectionResetError, BrokenPipeError)
            async with await asyncio.start_server(echo, HOST, port):
                while (result := await outcome(address)) != b"x":
                    assert result is ConnectionRefusedError

    asyncio.run(main())
