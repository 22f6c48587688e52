"""Links between nodes: ordering, best-effort delivery, and recovery within a second."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from splitbrain.cluster import messages as m
from splitbrain.cluster.messages.region import Epoch
from splitbrain.cluster.raft.types import Message, MessageKind
from splitbrain.cluster.rpc import transport as transport_module
from splitbrain.cluster.rpc.transport import MAGIC, Frame, Greeting, record
from splitbrain.substrates.proxy import Flow, LinkState

HELD = Flow(hold=True)


def batch(number: int) -> m.RaftBatch:
    """Build a message that is identified by its term."""
    kind = next(iter(MessageKind))
    message = Message(kind=kind, sender="n1", to="n2", term=number)
    return m.RaftBatch((m.RegionMessage(1, 1, 2, Epoch(), message),))


def terms(node: Any) -> list[int]:
    return [message.messages[0].message.term for _, message in node.received]


def pair(kit: Any, *, proxy: Any = None) -> tuple[Any, Any]:
    addresses = {"n1": f"127.0.0.1:{kit.find_port()}", "n2": f"127.0.0.1:{kit.find_port()}"}
    dial = {"n2": proxy} if proxy else None
    return kit.toy("n1", addresses, dial), kit.toy("n2", addresses)


def is_up(node: Any, peer: str) -> Callable[[], bool]:
    return lambda: bool(node.transport.counts()[peer].connected)


def test_messages_arrive_intact_and_in_order(kit: Any) -> None:
    async def main() -> None:
        a, b = pair(kit)
        async with kit.closing(a, b):
            await a.start()
            await b.start()
            await kit.wait_until(is_up(a, "n2"))
            for number in range(3000):
                a.transport.send("n2", batch(number))
                if number % 500 == 0:
                    await asyncio.sleep(0)
            await kit.wait_until(lambda: len(b.received) == 3000)
            assert terms(b) == list(range(3000))
            assert {sender for sender, _ in b.received} == {"n1"}
            sent, received = a.transport.counts()["n2"], b.transport.counts()["n1"]
            assert (sent.sent, sent.dropped) == (3000, 0)
            assert (received.received, received.duplicates, received.reordered) == (3000, 0, 0)
            assert 0 < received.lateness_ns < 3000 * 5e9

    asyncio.run(main())


def test_messages_to_a_dead_peer_are_dropped(kit: Any) -> None:
    async def main() -> None:
        a, b = pair(kit)
        async with kit.closing(a, b):
            await a.start()
            for number in range(100):
                a.transport.send("n2", batch(number))
            await asyncio.sleep(0.3)
            await b.start()
            await kit.wait_until(is_up(a, "n2"))
            a.transport.send("n2", batch(1000))
            await kit.wait_until(lambda: bool(b.received))
            await asyncio.sleep(0.1)
            assert terms(b) == [1000]
            counts = a.transport.counts()["n2"]
            assert (counts.sent, counts.dropped) == (101, 100)

    asyncio.run(main())


class Resolver:
    """A fake DNS in which ``n2.test`` resolves to loopback and no other name exists."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, delay_s: float = 0.0) -> None:
        self.names: list[str] = []
        self._delay_s = delay_s
        self._getaddrinfo = socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", self._look_up)

    def _look_up(self, host: str, *arguments: Any, **options: Any) -> Any:
        if host != "127.0.0.1":
            self.names.append(host)
            time.sleep(self._delay_s)
            if host != "n2.test":
                raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self._getaddrinfo("127.0.0.1", *arguments, **options)


def named_pair(kit: Any) -> tuple[Any, Any]:
    """Create n1, which dials n2 by name and also lists a hundred nonexistent stores."""
    port = kit.find_port()
    addresses = {"n1": f"127.0.0.1:{kit.find_port()}", "n2": f"127.0.0.1:{port}"}
    names = {f"n{number}": f"n{number}.test:{port}" for number in range(2, 103)}
    return kit.toy("n1", names | addresses, names), kit.toy("n2", addresses)


@pytest.mark.parametrize("delay_s", [0.0, 0.7])
def test_a_name_is_resolved_only_when_there_is_a_message_for_it(
    kit: Any, monkeypatch: pytest.MonkeyPatch, delay_s: float
) -> None:
    """The first messages arrive even if the lookup takes longer than the connect timeout."""
    resolver = Resolver(monkeypatch, delay_s)

    async def main() -> None:
        a, b = named_pair(kit)
        async with kit.closing(a, b):
            await a.start()
            await b.start()
            await asyncio.sleep(0.2)
            assert resolver.names == []
            for number in range(3):
                a.transport.send("n2", batch(number))
            await kit.wait_until(lambda: terms(b) == [0, 1, 2])
            assert resolver.names == ["n2.test"]

    asyncio.run(main())


@pytest.mark.parametrize("peer", ["n2", "n3"], ids=["refused", "unknown-name"])
def test_an_unreachable_peer_costs_one_lookup_per_second_while_it_has_messages(
    kit: Any, monkeypatch: pytest.MonkeyPatch, peer: str
) -> None:
    resolver = Resolver(monkeypatch)

    async def main() -> None:
        a, _ = named_pair(kit)
        async with kit.closing(a):
            await a.start()
            start_s = time.monotonic()
            for number in range(30):
                a.transport.send(peer, batch(number))
                await asyncio.sleep(0.02)
            await kit.wait_until(lambda: a.transport.counts()[peer].dropped == 30)
            lookups = len(resolver.names)
            assert 1 <= lookups <= 1 + time.monotonic() - start_s
            await asyncio.sleep(1.2)
            assert len(resolver.names) == lookups

    asyncio.run(main())


def test_a_peer_that_starts_much_later_is_dialed_on_demand(
    kit: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport_module, "_EAGER_DIALS", 1)

    async def main() -> None:
        a, b = pair(kit)
        async with kit.closing(a, b):
            await a.start()
            await asyncio.sleep(0.2)
            await b.start()
            await asyncio.sleep(1.2)
            assert not is_up(a, "n2")()
            a.transport.send("n2", batch(1))
            assert await a.transport.echo("n2", 5.0) is not None
            assert terms(b) == [1]

    asyncio.run(main())


def test_a_full_queue_drops_the_newest_messages(
    kit: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport_module, "MAX_FRAMES", 10)

    async def main() -> None:
        a, b = pair(kit)
        async with kit.closing(a, b):
            await a.start()
            await b.start()
            await kit.wait_until(is_up(a, "n2"))
            for number in range(25):  # without yielding to the event loop
                a.transport.send("n2", batch(number))
            await kit.wait_until(lambda: len(b.received) >= 10)
            await asyncio.sleep(0.1)
            assert terms(b) == list(range(10))
            assert a.transport.counts()["n2"].dropped == 15

    asyncio.run(main())


def test_a_large_message_is_delivered(kit: Any) -> None:
    async def main() -> None:
        a, b = pair(kit)
        async with kit.closing(a, b):
            await a.start()
            await b.start()
            await kit.wait_until(is_up(a, "n2"))
            a.transport.send("n2", m.RawPut(key=b"k", value=b"x" * (9 << 20)))
            await kit.wait_until(lambda: bool(b.received), 10)
            assert len(b.received[0][1].value) == 9 << 20

    asyncio.run(main())


def test_probes_and_echoes_are_handled_by_the_transport(kit: Any) -> None:
    async def main() -> None:
        a, b = pair(kit)
        async with kit.closing(a, b):
            await a.start()
            await b.start()
            await kit.wait_until(lambda: is_up(a, "n2")() and is_up(b, "n1")())
            before = time.monotonic_ns()
            assert a.transport.probe_send("n2", 41, 0.5)
            await kit.wait_until(lambda: b.transport.probe_seen(41) is not None)
            assert before <= b.transport.probe_seen(41) <= time.monotonic_ns()
            assert b.transport.probe_seen(42) is None
            took_ms = await a.transport.echo("n2", 2.0)
            assert took_ms > 0
            assert a.received == b.received == []  # probes and echoes do not reach the node
            with pytest.raises(ValueError, match="unknown peer 'n9': expected one of n2"):
                await a.transport.echo("n9", 1.0)

    asyncio.run(main())


def test_a_probe_waits_for_its_link_until_its_deadline(kit: Any) -> None:
    async def main() -> None:
        a, b = pair(kit)
        async with kit.closing(a, b):
            await a.start()
            assert not a.transport.probe_send("n2", 1, 0.05)
            assert not a.transport.probe_send("n2", 2, 30.0)
            await asyncio.sleep(0.1)
            await b.start()
            await kit.wait_until(lambda: b.transport.probe_seen(2) is not None)
            assert b.transport.probe_seen(1) is None

    asyncio.run(main())


def test_a_greeting_for_another_node_is_rejected(kit: Any) -> None:
    """If the port has been reused by another node, that node must not receive the messages."""

    async def main() -> None:
        a, b = pair(kit)
        async with kit.closing(a, b):
            await b.start()
            frames = msgspec.msgpack.encode([Frame(1, 1, batch(1))])
            for sender, to, accepted in (("n1", "n3", 0), ("n9", "n2", 0), ("n1", "n2", 1)):
                greeting = msgspec.msgpack.encode(Greeting(sender, to, 1))
                reader, writer = await asyncio.open_connection(*b.listen_address)
                writer.write(MAGIC + record(greeting) + record(frames))
                with contextlib.suppress(ConnectionResetError):
                    assert len(await reader.read(1)) == accepted
                writer.close()
                assert len(b.received) == accepted

    asyncio.run(main())


def test_a_link_is_used_again_after_healing(kit: Any) -> None:
    async def link(cut: LinkState) -> None:
        proxy = kit.proxy(f"127.0.0.1:{kit.find_port()}")
        addresses = {
            "n1": f"127.0.0.1:{kit.find_port()}",
            "n2": f"127.0.0.1:{proxy.spec.port}",
        }
        await proxy.start()
        a = kit.toy("n1", addresses, {"n2": proxy.address})
        b = kit.toy("n2", addresses)
        async with kit.closing(a, b, proxy):
            await a.start()
            await b.start()
            await cut_and_return(kit, a, b, proxy, cut, cut_s=6.0)

    async def main() -> None:
        await asyncio.gather(
            link(LinkState(forward=HELD, backward=HELD)), link(LinkState(reset=True))
        )

    asyncio.run(main())


async def cut_and_return(
    kit: Any, a: Any, b: Any, proxy: Any, cut: LinkState, cut_s: float
) -> None:
    await kit.wait_until(lambda: is_up(a, "n2")() and is_up(b, "n1")())
    proxy.set(cut)
    await asyncio.sleep(0.05)
    start_s = time.monotonic()
    number = 0
    while time.monotonic() - start_s < cut_s:
        number += 1
        a.transport.send("n2", batch(number))
        b.transport.send("n1", batch(number))
        await asyncio.sleep(0.05)
    assert b.received == []  # n1 -> n2 is cut
    assert len(terms(a)) > 0.9 * number  # n2 -> n1 still works
    assert not is_up(a, "n2")()

    proxy.set(LinkState())
    while max(terms(b), default=0) < 1_000_000:
        a.transport.send("n2", batch(1_000_000))
        await asyncio.sleep(0.01)
