"""Requests to a server's HTTP API fail with OSError, whatever the server sends."""

import asyncio

import pytest

from splitbrain.systems.common.http import request


@pytest.mark.parametrize(
    "reply", [None, b"", b"-ERR\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\ncut"]
)
def test_a_missing_or_malformed_response_is_an_os_error(reply):
    async def main():
        has_ended = asyncio.Event()

        async def serve(reader, writer):
            await reader.readuntil(b"\r\n\r\n")
            if reply is None:
                await reader.read()
            else:
                writer.write(reply)
            writer.close()
            await writer.wait_closed()
            has_ended.set()

        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            with pytest.raises(TimeoutError if reply is None else ConnectionError):
                await request(address, "/", 0.1 if reply is None else 60)
            await has_ended.wait()

    asyncio.run(main())
