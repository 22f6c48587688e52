"""Small shells for testing the simulator, and a bench that runs a test in a new testbed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Program, RunInfo
from splitbrain.env import Env, Shell
from splitbrain.substrates.sim import SimSubstrate
from splitbrain.substrates.sim.testbed import SimTestbed
from tests.runs import run_info

MS = 1_000_000
DEFAULTS = {"sim-order": "time", "sim-delay-ms": 1.0, "sim-jitter-ms": 0.0, "sim-fsync-ms": 1.0}


class Message(msgspec.Struct, frozen=True):
    """The only message type that these shells use."""

    word: str


class Toy:
    """A shell that does nothing. Subclasses override the methods that they need."""

    def __init__(self, env: Env) -> None:
        self.env = env

    def start(self) -> None:
        return None

    def on_message(self, sender: str, message: Any) -> None:
        return None

    def status(self) -> Mapping[str, Any]:
        return {}

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        raise ValueError(f"unknown verb {verb!r}")


class EchoShell(Toy):
    """Echoes each client's word. The word ``crash`` crashes it, and ``silence`` gets no response."""

    def on_message(self, sender: str, message: Message) -> None:
        self.env.event("received", sender=sender, word=message.word)
        if message.word == "crash":
            raise AssertionError("crashed on request")
        if message.word.startswith("forward "):
            _, to, word = message.word.split(" ", 2)
            self.env.transport.send(to, Message(word))
        elif message.word != "silence" and sender.startswith("client:"):
            self.env.transport.send(sender, Message(f"{self.env.node}: {message.word}"))

    def control(self, verb: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        if verb == "fall":
            raise RuntimeError("fell")
        if verb == "send":
            for to in arguments["to"]:
                for word in arguments["words"]:
                    self.env.transport.send(to, Message(word))
            return {"sent": len(arguments["words"])}
        return super().control(verb, arguments)


class CounterShell(Toy):
    """A counter on disk. ``add`` appends a byte and responds once it is durable. ``get`` reads it."""

    def start(self) -> None:
        self.count = len(self.env.disk.read("count"))
        self.env.event("recovered", count=self.count)

    def on_message(self, sender: str, message: Message) -> None:
        if message.word == "get":
            self.env.transport.send(sender, Message(str(self.count)))
            return
        self.env.disk.append("count", b"x")
        self.count += 1
        count = self.count
        if message.word == "add":
            self.env.disk.fsync(
                "count",
                lambda error: self.env.transport.send(sender, Message(str(error or count))),
            )

    def status(self) -> Mapping[str, Any]:
        return {"count": self.count}


class TickShell(Toy):
    """Records its monotonic clock every 10 ms."""

    def start(self) -> None:
        self.ticks: list[int] = []
        self._arm()

    def _arm(self) -> None:
        self.due = self.env.clock.monotonic_ns() + 10 * MS
        self.env.clock.call_at(self.due, self._tick)

    def _tick(self) -> None:
        now = self.env.clock.monotonic_ns()
        assert now >= self.due, "a timer fired early"
        self.ticks.append(now)
        self.env.event("tick", late_ns=now - self.due)
        self._arm()

    def status(self) -> Mapping[str, Any]:
        return {"ticks": len(self.ticks)}


class Bench:
    """One testbed with the same program on every node."""

    def __init__(self, testbed: SimTestbed, events: list[Mapping[str, Any]]) -> None:
        self.testbed = testbed
        self.events = events

    def received(self, node: str) -> list[str]:
        """Return the words that the node's shell has received, in order."""
        return [e["word"] for e in self.events if e["kind"] == "received" and e["node"] == node]

    async def request(
        self, node: str, word: str, *, timeout_s: float = 1.0, client: str = "c"
    ) -> str:
        response: Message = await self.testbed.caller(client).call(
            node, Message(word), timeout_s=timeout_s
        )
        return response.word

    async def send(self, node: str, to: list[str], words: list[str]) -> None:
        await self.testbed.node(node).control("send", {"to": to, "words": words})


def run_info_of(
    nodes: tuple[str, ...] = ("n1", "n2", "n3"),
    seed: int = 1,
    options: Mapping[str, Any] = DEFAULTS,
    events: list[Mapping[str, Any]] | None = None,
    directory: str | None = None,
) -> RunInfo:
    spec = TestSpec(
        workload="toy", substrate="sim", nodes=nodes, seed=seed, options=dict(options)
    )
    return run_info(spec, directory=directory, events=([] if events is None else events).append)


def on_bench(
    build: Callable[[Env], Shell], test: Callable[[Bench], Awaitable[Any]], **settings: Any
) -> Any:
    """Start the nodes, run ``test``, and return its result."""
    substrate = SimSubstrate()
    events: list[Mapping[str, Any]] = []

    async def main() -> Any:
        testbed = await substrate.open(run_info_of(events=events, **settings))
        for node in testbed.nodes.values():
            await node.start(Program(name="toy", build=build))
        try:
            return await test(Bench(testbed, events))
        finally:
            await testbed.close()

    return substrate.run(main)
