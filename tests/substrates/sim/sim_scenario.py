"""A small simulation with many events. Run as a program, it prints a hash of the events.

python sim_scenario.py SEED MEGABYTES
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import sys
from collections.abc import Mapping
from typing import Any

from sim_toys import MS, Bench, Message, Toy, on_bench

from splitbrain.contracts.fault import Shape

NODES = ("n1", "n2", "n3", "n4", "n5")


class Gossip(Toy):
    """Exercises all of Env: timers, messages to peers, a log on disk, and responses to clients."""

    def start(self) -> None:
        self.draw = self.env.random.stream("gossip")
        self.count = len(self.env.disk.read("log"))
        self.env.event("start", count=self.count, wall=self.env.clock.wall_ns())
        self._arm()

    def _arm(self) -> None:
        due = self.env.clock.monotonic_ns() + self.draw.randrange(5 * MS, 15 * MS)
        self.env.clock.call_at(due, self._tick)

    def _tick(self) -> None:
        peers = [name for name in self.env.peers if name != self.env.node]
        for number, peer in enumerate(peers):
            self.env.transport.send(peer, Message(f"{self.count}.{number}"))
        self._arm()

    def on_message(self, sender: str, message: Message) -> None:
        self.env.event("received", sender=sender, word=message.word)
        if message.word.startswith("add"):
            self.env.disk.append("log", b"x")
            self.count += 1
            response = Message(f"{message.word} -> {self.count}")
            self.env.disk.fsync("log", lambda _: self.env.transport.send(sender, response))


async def scenario(bench: Bench) -> str:
    testbed, record = bench.testbed, []

    async def client(number: int) -> None:
        for each in range(40):
            node = NODES[(number + each) % 5]
            try:
                response = await bench.request(
                    node, f"add{each}", timeout_s=0.05, client=f"c{number}"
                )
            except (OSError, EOFError) as error:
                response = type(error).__name__
            record.append((testbed.time_ns(), number, node, response))
            await asyncio.sleep(0.01)

    async def nemesis() -> None:
        await testbed.net.cut("p", tuple((i, j) for i in NODES[:2] for j in NODES[2:]))
        lossy = Shape(loss=0.2, duplicate=0.2, reorder=0.2, corrupt=0.1, jitter_ms=3)
        await testbed.net.shape("s", tuple((i, "n5") for i in NODES), lossy)
        record.append(sorted((await testbed.net.reach((("n1", "n3"), ("n3", "n1")))).items()))
        await testbed.clock.drift("n2", 0.1)
        await testbed.clock.strobe("n3", 100, 10)
        await testbed.node("n4").pause()
        await asyncio.sleep(0.1)
        await testbed.node("n1").power()
        await testbed.node("n4").resume()
        await testbed.slow_disk("n5", 20)
        await testbed.net.heal()
        await testbed.node("n1").restart()
        record.append([repr(each) for each in (await testbed.net.counts()).items()])

    async with asyncio.TaskGroup() as group:
        for number in range(6):
            group.create_task(client(number))
        group.create_task(nemesis())
    text = json.dumps([record, bench.events], sort_keys=True)
    return f"{len(bench.events)} {hashlib.sha256(text.encode()).hexdigest()}"


def run(seed: int, options: Mapping[str, Any] | None = None) -> str:
    text: str = on_bench(Gossip, scenario, nodes=NODES, seed=seed, options=options or {})
    return text


if __name__ == "__main__":
    ballast = [bytearray(1000) for _ in range(int(sys.argv[2]) * 1000)]
    sys.stdout.write(run(int(sys.argv[1])))
