r"""A replicated key-value service without a leader. Each key is a CASPaxos register.

    python3 server.py --name n1 --listen 127.0.0.1:8001 --data /var/lib/kv \
        --peers n2=127.0.0.1:8002,n3=127.0.0.1:8003

A client sends lines of JSON to any node, such as {"op": "get", "key": "x"}. The operation
"put" also takes "new", and "cas" takes "old" and "new". The status of the response is "ok",
"mismatch", "unavailable" (the request had no effect) or "unknown" (it may have an effect).

This file has one deliberate bug.
"""

import argparse
import asyncio
import json
import os
import random
from collections import defaultdict
from contextlib import closing, suppress
from pathlib import Path

PEER_TIMEOUT_S, REQUEST_TIMEOUT_S, MAX_LINE = 0.4, 0.8, 2**24
EMPTY = {"promised": [0, ""], "accepted": [0, ""], "value": None, "writes": {}}


def encode(message):
    return json.dumps(message).encode() + b"\n"


class Acceptor:
    """Votes on proposals. It logs each vote, and compacts the log when it starts."""

    def __init__(self, directory):
        path, self.slots = Path(directory, "log"), {}
        for line in path.read_bytes().splitlines() if path.exists() else []:
            with suppress(ValueError):  # a power loss can tear the last line
                self.slots.update(json.loads(line))
        self.log = path.with_suffix(".new").open("wb")
        self.save(self.slots)
        os.replace(self.log.name, path)
        os.fsync(os.open(directory, os.O_RDONLY))

    def save(self, slots):
        self.log.write(encode(slots))
        self.log.flush()
        os.fsync(self.log.fileno())

    def vote(self, op, key, ballot, **state):
        """Handle a "prepare" or an "accept", unless a higher ballot has been promised."""
        slot = self.slots.get(key, EMPTY)
        if ballot >= slot["promised"]:
            slot = {**slot, "promised": ballot}
            if op == "accept":
                slot.update(state, accepted=ballot)
            self.save({key: slot})
            self.slots[key] = slot
        return slot


class Peer:
    """A pool of connections to another node."""

    def __init__(self, address):
        self.address, self.idle = address.split(":"), []

    async def connect(self):
        return await asyncio.open_connection(*self.address, limit=MAX_LINE)

    async def call(self, message, replies):
        """Put the peer's reply into the queue ``replies``, or None if there is no reply."""
        writer = None
        try:
            async with asyncio.timeout(PEER_TIMEOUT_S):
                reader, writer = self.idle.pop() if self.idle else await self.connect()
                writer.write(encode(message))
                replies.put_nowait(json.loads(await reader.readline()))
            self.idle.append((reader, writer))
        except (OSError, ValueError):
            replies.put_nowait(None)
            if writer:
                writer.close()


class Node:
    """Serves clients and peers, and proposes the clients' operations."""

    def __init__(self, name, directory, peers):
        self.name, self.acceptor, self.peers = name, Acceptor(directory), peers
        self.majority = (len(peers) + 1) // 2 + 1
        self.round, self.locks, self.calls = 0, defaultdict(asyncio.Lock), set()

    async def quorum(self, **message):
        """Send a message to all acceptors. Return the votes of a majority, or None."""
        replies, votes = asyncio.Queue(), []
        # The local vote is logged first, so a ballot is never reused after a restart.
        replies.put_nowait(self.acceptor.vote(**message))
        for peer in self.peers:
            self.calls.add(call := asyncio.create_task(peer.call(message, replies)))
            call.add_done_callback(self.calls.discard)
        for _ in range(len(self.peers) + 1):
            if slot := await replies.get():
                if slot["promised"] != message["ballot"]:
                    self.round = max(self.round, slot["promised"][0])
                    break
                votes.append(slot)
            if len(votes) == self.majority:
                return votes
        return None

    async def execute(self, op, key, old=None, new=None):
        """Read the latest value from a majority, change it, and store it on a majority."""
        request_id, failure, backoff_s = os.urandom(8).hex(), "unavailable", 0
        with suppress(TimeoutError):
            async with asyncio.timeout(REQUEST_TIMEOUT_S), self.locks[key]:
                while True:
                    await asyncio.sleep(random.uniform(0, backoff_s))
                    backoff_s = min(2 * backoff_s + 0.01, 0.2)
                    promised = self.acceptor.slots.get(key, EMPTY)["promised"]
                    self.round = max(self.round, promised[0]) + 1
                    proposal = {"key": key, "ballot": [self.round, self.name]}
                    if not (votes := await self.quorum(op="prepare", **proposal)):
                        continue
                    latest = max(votes, key=lambda vote: vote["accepted"])
                    value, writes, status = latest["value"], latest["writes"], "ok"
                    if op == "get":
                        return {"status": status, "value": value}
                    # "writes" has each node's last request, so that no retry is applied twice.
                    is_applied = writes.get(self.name) == request_id
                    if op == "cas" and value != old and not is_applied:
                        status = "mismatch"
                    elif op in ("put", "cas") and not is_applied:
                        value, writes = new, {**writes, self.name: request_id}
                        failure = "unknown"
                    if await self.quorum(op="accept", **proposal, value=value, writes=writes):
                        return {"status": status, "value": value}
        return {"status": failure}

    async def serve(self, reader, writer):
        with closing(writer), suppress(ConnectionError, TimeoutError, json.JSONDecodeError):
            async for line in reader:
                message = json.loads(line)
                if message["op"] in ("prepare", "accept"):
                    writer.write(encode(self.acceptor.vote(**message)))
                elif message["op"] in ("get", "put", "cas"):
                    writer.write(encode(await self.execute(**message)))
                else:
                    raise ValueError(f"unknown operation in {message}")


async def main():
    parser = argparse.ArgumentParser()
    for option in ("--name", "--listen", "--data", "--peers"):
        parser.add_argument(option, required=True)
    args = parser.parse_args()
    peers = [Peer(peer.split("=")[1]) for peer in args.peers.split(",") if peer]
    node = Node(args.name, args.data, peers)
    server = await asyncio.start_server(node.serve, *args.listen.split(":"), limit=MAX_LINE)
    print(f"{node.name} recovered {len(node.acceptor.slots)} keys", flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
