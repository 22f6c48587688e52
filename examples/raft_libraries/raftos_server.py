"""A key-value server on raftos. Followers forward requests, and a read first commits an entry."""

import asyncio
import json
import sys
from contextlib import closing, suppress

import raftos
from raftos.cryptors import DummyCryptor
from raftos.exceptions import NotALeaderException
from raftos.serializers import JSONSerializer
from raftos.state import State

directory, listen, own_address, *peers = sys.argv[1:]
client_addresses = dict(peer.split("=") for peer in peers)


class Queue(asyncio.Queue):
    """Accepts the argument ``loop``, which raftos passes and Python 3.10 removed."""

    def __init__(self, maxsize=0, loop=None):
        super().__init__(maxsize)


async def execute(name, key, value=None):
    try:
        async with asyncio.timeout(1.5), one_at_a_time:  # raftos tracks one pending command
            await State.set_value(*((key, value) if name == "put" else ("barrier", 0)))
            return "ok", await State.get_value(key) if name == "get" else None
    except KeyError:
        return "ok", None
    except NotALeaderException:
        return "rejected", "not the leader"
    except TimeoutError:
        return "unknown", "timeout"


async def forward(line, address):
    reader, writer = await asyncio.open_connection(*address.split(":"))
    with closing(writer):
        writer.write(b" " + line)  # the space marks a request that must not be forwarded again
        return await reader.readline()


async def serve(reader, writer):
    with closing(writer), suppress(OSError):
        line, leader = await reader.readline(), client_addresses.get(raftos.get_leader())
        if leader and line.startswith(b"["):
            writer.write(await asyncio.wait_for(forward(line, leader), 1.5))
        elif line:
            writer.write(json.dumps(await execute(*json.loads(line))).encode() + b"\n")


async def main():
    settings = {
        "serializer": JSONSerializer,
        "cryptor": DummyCryptor,
        "heartbeat_interval": 0.1,
    }
    raftos.configure({"log_path": directory, **settings})
    await raftos.register(own_address, cluster=list(client_addresses))
    server = await asyncio.start_server(serve, *listen.split(":"))
    await server.serve_forever()


# raftos predates Python 3.8, and needs these two parts of the asyncio of that time.
asyncio.Queue, asyncio.futures.InvalidStateError = Queue, asyncio.InvalidStateError
one_at_a_time = asyncio.Lock()
asyncio.run(main())
