"""A single-node store with every vocabulary, and a blocking and an asynchronous client for it.

Run as a script, this file is the server.
"""

import asyncio
import contextlib
import json
import logging
import socket
import socketserver
import sys
import threading
from collections import defaultdict, deque
from pathlib import Path


class Handler(socketserver.StreamRequestHandler):
    """Serves lines of JSON. A transaction holds one global lock, unless the server is broken."""

    data, queues, holders, changes = {}, defaultdict(deque), {}, []
    transaction, statement = threading.Lock(), threading.Lock()
    is_broken = "broken" in sys.argv

    def handle(self):
        for line in self.rfile:
            name, *arguments = json.loads(line)
            with contextlib.nullcontext() if name == "begin" else self.statement:
                result = getattr(self, f"do_{name}")(*arguments)
            self.wfile.write(json.dumps(result).encode() + b"\n")

    def do_begin(self):
        return self.is_broken or self.transaction.acquire()

    def do_end(self, writes):
        self.data.update(writes)
        return self.is_broken or self.transaction.release()

    def do_get(self, key):
        return self.data.get(key)

    def do_put(self, key, value):
        self.data[key] = value
        self.changes.append((len(self.changes) + 1, key, value))
        return len(self.changes)

    def do_changes(self, start):
        start = len(self.changes) + 1 if start is None else start
        return self.changes[start - 1 + self.is_broken :], len(self.changes) + 1

    def do_enqueue(self, queue, element):
        self.queues[queue].append(element)

    def do_take(self, queue, count):
        elements = self.queues[queue]
        taken = [elements.popleft() for _ in range(min(count, len(elements)))]
        return taken[(self.is_broken and count > 1) or (self.is_broken and len(elements) % 2) :]

    def do_acquire(self, name):
        return self.holders.setdefault(name, self) is self or self.is_broken

    def do_release(self, name):
        return (
            self.holders.get(name) is self and bool(self.holders.pop(name))
        ) or self.is_broken


if __name__ == "__main__":
    host, port = sys.argv[1].split(":")
    socketserver.ThreadingTCPServer.request_queue_size = 64
    socketserver.ThreadingTCPServer((host, int(port)), Handler).serve_forever()

import splitbrain as sb  # noqa: E402 - the server does not need it


class Txn:
    def __init__(self, client):
        self.client, self.writes = client, {}

    def get(self, key):
        return self.writes[key] if key in self.writes else self.client.request("get", key)

    def put(self, key, value):
        self.writes[key] = value


class Client:
    def __init__(self, address, timeout_s):
        host, port = address.split(":")
        self.stream = socket.create_connection((host, int(port)), timeout_s).makefile("rwb")

    def request(self, *message):
        self.stream.write(json.dumps(message).encode() + b"\n")
        self.stream.flush()
        return json.loads(self.stream.readline())

    def get(self, key):
        return self.request("get", key)

    def put(self, key, value):
        sb.report_revision(self.request("put", key, value))

    def delete(self, key):
        self.put(key, None)

    def transact(self, body, options, footprint):
        txn = Txn(self)
        self.request("begin")
        result = body(txn)
        self.request("end", txn.writes)
        return result

    def enqueue(self, queue, element):
        self.request("enqueue", queue, element)

    def dequeue(self, queue):
        for element in self.request("take", queue, 1):
            return element
        raise sb.Definite("empty")

    def drain(self, queue):
        return self.request("take", queue, 10**6)

    def acquire(self, name):
        if not self.request("acquire", name):
            raise sb.Definite("lock-held")

    def release(self, name):
        if not self.request("release", name):
            raise sb.Definite("not-held")

    def watch(self, prefix, start):
        revision = start.revision
        while True:
            changes, revision = self.request("changes", revision)
            yield sb.WatchBatch([sb.WatchEvent(*it) for it in changes], progress=revision - 1)
            threading.Event().wait(0.05)


class AsyncTxn(Txn):
    async def get(self, key):
        return self.writes[key] if key in self.writes else await self.client.request("get", key)

    async def put(self, key, value):
        self.writes[key] = value


class AsyncClient:
    def __init__(self, address, timeout_s):
        self.address, self.streams = address.split(":"), None

    async def request(self, *message):
        reader, writer = self.streams = self.streams or await asyncio.open_connection(
            *self.address
        )
        writer.write(json.dumps(message).encode() + b"\n")
        return json.loads(await reader.readline())

    async def put(self, key, value):
        sb.report_revision(await self.request("put", key, value))

    async def delete(self, key):
        await self.put(key, None)

    async def transact(self, body, options, footprint):
        txn = AsyncTxn(self)
        await self.request("begin")
        result = await body(txn)
        await self.request("end", txn.writes)
        return result

    async def watch(self, prefix, start):
        revision = start.revision
        while True:
            changes, revision = await self.request("changes", revision)
            yield sb.WatchBatch([sb.WatchEvent(*it) for it in changes], progress=revision - 1)
            await asyncio.sleep(0.05)


class Store(sb.SystemUnderTest):
    name = "store"
    client = Client
    vocabularies = frozenset({"kv", "txn", "queue", "lock", "watch"})
    is_broken = False

    def program(self, spec, node, links):
        argv = (node.python, f"{node.config_dir}/store.py", node.address)
        files = {"store.py": Path(__file__).read_bytes()}
        return sb.Program(name="store", argv=argv + ("broken",) * self.is_broken, files=files)


class AsyncStore(Store):
    client = AsyncClient


class NoisyClient(Client):
    def put(self, key, value):
        Path("data").mkdir(exist_ok=True)
        Path("data/last").write_text(str(value))
        print("writing", value)
        logging.getLogger("driver").warning("slow write")
        super().put(key, value)

    def __del__(self):
        self.request("get", "goodbye")


class NoisyStore(Store):
    client = NoisyClient


class MistakenClient(Client):
    def get(self, key):
        return {}["valeu"]


class MistakenStore(Store):
    client = MistakenClient
