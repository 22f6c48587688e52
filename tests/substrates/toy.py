"""A toy node that runs either as a shell in ``sim`` or as a process.

To run it as a process, use ``python toy.py CONFIG.json``, where the file contains {node, peers,
listen, links, data, control}. The process keeps a TCP connection to each peer, which carries one
JSON object per line. It also responds to HTTP/2 pings.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import struct
import sys
import time
from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.env import Env
from splitbrain.env.control import ControlServer, LinkCounts, Verbs
from splitbrain.env.real import RealEnv, crash


class Tick(msgspec.Struct, frozen=True):
    number: int


class ToyShell:
    """Sends a tick to each peer every 100 ms, and counts the ticks that it receives."""

    def __init__(self, env: Env) -> None:
        self.env = env
        self.ticks = 0
        self.received: dict[str, int] = {}
        self.synced = 0

    def start(self) -> None:
        self.env.event("started", ticks=self.ticks)
        self.env.log("toy started")
        self.tick()

    def tick(self) -> None:
        self.ticks += 1
        for peer in self.env.peers:
            if peer != self.env.node:
                self.env.transport.send(peer, Tick(self.ticks))
        self.env.clock.call_at(self.env.clock.monotonic_ns() + 100_000_000, self.tick)

    def on_message(self, sender: str, message: Any) -> None:
        self.received[sender] = self.received.get(sender, 0) + 1

    def status(self) -> Mapping[str, Any]:
        return {"ticks": self.ticks, "received": dict(self.received), "synced": self.synced}

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        if verb == "crash":
            raise AssertionError("the toy crashed on request")
        if verb == "write":
            self.env.disk.append("file", arguments["text"].encode())
            if arguments.get("sync"):
                self.env.disk.fsync("file", self.on_synced)
            return {}
        if verb == "read":
            return {"text": self.env.disk.read("file").decode()}
        raise ValueError(f"unknown verb {verb!r}")

    def on_synced(self, error: Exception | None) -> None:
        assert error is None
        self.synced += 1


class ToyLinks:
    """One outgoing connection to each peer, which is reopened whenever it closes."""

    def __init__(self, env: RealEnv, addresses: Mapping[str, str]) -> None:
        self.env = env
        self.addresses = addresses
        self.writers: dict[str, asyncio.StreamWriter] = {}
        self.arrivals: dict[int, int] = {}
        self.echoes: dict[int, asyncio.Future[None]] = {}
        self.pending: dict[str, list[tuple[float, bytes]]] = {}
        self.sent = dict.fromkeys(addresses, 0)
        self.received = dict.fromkeys(addresses, 0)
        self.lateness = dict.fromkeys(addresses, 0)
        self.tasks = [asyncio.ensure_future(self.dial(peer)) for peer in addresses]

    async def dial(self, peer: str) -> None:
        host, _, port = self.addresses[peer].rpartition(":")
        while True:
            with contextlib.suppress(OSError):
                reader, writer = await asyncio.open_connection(host, int(port))
                self.writers[peer] = writer
                for deadline, line in self.pending.pop(peer, []):
                    if time.monotonic() < deadline:
                        writer.write(line)
                await reader.read()
                del self.writers[peer]
                writer.close()
            await asyncio.sleep(0.05)

    def write_message(self, peer: str, wait_s: float = 0.0, **message: Any) -> bool:
        line = json.dumps({"from": self.env.node, "at": time.monotonic_ns(), **message})
        data = line.encode() + b"\n"
        writer = self.writers.get(peer)
        self.sent[peer] += 1
        if writer is not None:
            writer.write(data)
        elif wait_s:
            self.pending.setdefault(peer, []).append((time.monotonic() + wait_s, data))
        return writer is not None

    def send(self, to: str, message: Any) -> None:
        self.write_message(to, kind="tick", number=message.number)

    def probe_send(self, to: str, nonce: int, wait_s: float) -> bool:
        return self.write_message(to, wait_s, kind="probe", nonce=nonce)

    def probe_seen(self, nonce: int) -> int | None:
        return self.arrivals.get(nonce)

    async def echo(self, to: str, timeout_s: float) -> float | None:
        number = time.monotonic_ns()
        self.echoes[number] = asyncio.get_running_loop().create_future()
        self.write_message(to, timeout_s, kind="echo", number=number)
        try:
            await asyncio.wait_for(self.echoes[number], timeout_s)
        except TimeoutError:
            return None
        finally:
            del self.echoes[number]
        return (time.monotonic_ns() - number) / 1e6

    def counts(self) -> Mapping[str, LinkCounts]:
        return {
            peer: LinkCounts(
                sent=self.sent[peer],
                received=self.received[peer],
                lateness_ns=self.lateness[peer],
                connected=peer in self.writers,
            )
            for peer in self.addresses
        }

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, ValueError, asyncio.IncompleteReadError):
            first = await reader.readexactly(4)
            if first == b"PRI ":
                await self.respond_to_pings(reader, writer)
            while line := first + await reader.readline():
                first = b""
                self.handle(json.loads(line))
        writer.close()

    def handle(self, message: dict[str, Any]) -> None:
        sender = message["from"]
        self.received[sender] += 1
        self.lateness[sender] += time.monotonic_ns() - message["at"]
        kind = message["kind"]
        if kind == "tick":
            self.env.receive(sender, Tick(message["number"]))
        elif kind == "probe":
            self.arrivals[message["nonce"]] = time.monotonic_ns()
        elif kind == "echo":
            self.write_message(sender, 2.0, kind="echoed", number=message["number"])
        elif message["number"] in self.echoes and not self.echoes[message["number"]].done():
            self.echoes[message["number"]].set_result(None)

    async def respond_to_pings(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Implement just enough HTTP/2 for pings: send the settings, then acknowledge each ping."""
        writer.write(b"\0\0\0\x04\0\0\0\0\0")
        await reader.readexactly(20)
        while True:
            head = await reader.readexactly(9)
            size, kind = int.from_bytes(head[:3], "big"), head[3]
            body = await reader.readexactly(size)
            if kind == 6:
                writer.write(struct.pack("!I", 8)[1:] + bytes([6, 1]) + bytes(4) + body)


async def main(config: dict[str, Any]) -> None:
    if config.get("grandchild"):
        await asyncio.create_subprocess_exec("sleep", "600")
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, os._exit, 0)
    if config.get("exit") is not None:
        sys.stdout.write("the toy is exiting at startup\n")
        sys.exit(config["exit"])  # noqa: TID251 - a standalone program
    env = RealEnv(
        node=config["node"],
        peers=tuple(config["peers"]),
        data_dir=config["data"],
        power=config["power"],
        events=os.environ["SPLITBRAIN_EVENTS"],
    )
    links = ToyLinks(env, config["links"])
    env.transport = links
    host, _, port = config["listen"].rpartition(":")
    await asyncio.start_server(links.serve, host, int(port))
    shell = ToyShell(env)
    env.attach(shell)
    await ControlServer(config["control"], Verbs(env, links).handle, crash).start()
    shell.start()
    await asyncio.Event().wait()


if __name__ == "__main__":
    with open(sys.argv[1]) as file:
        asyncio.run(main(json.load(file)))
