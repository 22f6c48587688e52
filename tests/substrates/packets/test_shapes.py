"""Shaped links between namespaces: delay, duplication, reordering, corruption, loss and rate."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import os
import random
import socket
import subprocess
import sys
import time

import pytest

from splitbrain.contracts.fault import Shape
from splitbrain.errors import HostError, Unsupported
from splitbrain.substrates.packets.client import AGENT_ARGV, netns_prefix

pytestmark = pytest.mark.processes

SIGMAS = 6.0


def within(count: int, trials: int, probability: float) -> bool:
    """Return whether a count of independent events is within six sigma of its expectation."""
    sigma = (trials * probability * (1 - probability)) ** 0.5
    return (
        abs(count - trials * probability) <= SIGMAS * sigma + 3
    )  # allows for a few datagrams that are still in flight


def both_ways(a: str, b: str):
    return ((a, b), (b, a))


async def set_heartbeat(net, interval_ms: float) -> None:
    net._heartbeat_ms = interval_ms
    for name in net._nodes:
        await net.set_up_agent(name)


async def counts_at_rest(net) -> dict:
    """Stop the heartbeats, and return the counts once no datagram is in flight."""
    await set_heartbeat(net, 60_000)
    previous, counts = None, await net.counts()
    while previous != counts:
        await asyncio.sleep(0.4)
        previous, counts = counts, await net.counts()
    return counts


async def quickest_ms(net, a: str, b: str) -> float:
    """Return the fastest of several echoes, because a busy machine can only slow them down."""
    return min([await net.round_trip_ms(a, b) for _ in range(8)])


async def counts_after(net, links, datagrams: int, before) -> dict:
    """Return the counts once each link has sent ``datagrams`` more than in ``before``."""
    deadline = time.monotonic() + 60
    while True:
        counts = await net.counts()
        if all(counts[link].sent - before[link].sent >= datagrams for link in links):
            return counts
        assert time.monotonic() < deadline
        await asyncio.sleep(0.1)


def test_delay_and_jitter_affect_echo_times(lab, tmp_path) -> None:
    async def body() -> None:
        async with lab.net(tmp_path, nodes=("n1", "n2", "n3")) as net:
            await net.shape("d", both_ways("n1", "n2"), Shape(delay_ms=60, jitter_ms=20))
            trips = [await net.round_trip_ms("n1", "n2") for _ in range(8)]
            assert min(trips) >= 120
            assert len({round(trip) for trip in trips}) > 3
            assert await quickest_ms(net, "n1", "n3") < min(trips)
            await net.shape("e", (("n1", "n2"),), Shape(delay_ms=50))
            both_ms = await quickest_ms(net, "n1", "n2")
            assert both_ms >= 170
            await net.heal("d")
            one_ms = await quickest_ms(net, "n1", "n2")
            assert 50 <= one_ms < both_ms
            await net.heal()
            assert await quickest_ms(net, "n1", "n2") < one_ms
            for link in both_ways("client", "n3"):
                await net.shape("c", (link,), Shape(delay_ms=80))
                assert await quickest_ms(net, "client", "n3") >= 80
                assert all((await net.reach(both_ways("client", "n3"), timeout_s=3)).values())
                await net.heal("c")

    asyncio.run(body())


def test_random_faults_occur_at_the_requested_rates(lab, tmp_path) -> None:
    shapes = {
        ("n1", "n2"): Shape(loss=0.3),
        ("n1", "n3"): Shape(duplicate=0.3),
        ("n2", "n1"): Shape(reorder=0.2),
        ("n2", "n3"): Shape(corrupt=0.25),
        ("n3", "n1"): Shape(loss=0.1, duplicate=0.2, reorder=0.1, corrupt=0.1),
    }

    async def body():
        async with lab.net(tmp_path, nodes=("n1", "n2", "n3"), heartbeat_ms=5) as net:
            for link, shape in shapes.items():
                await net.shape("-".join(link), (link,), shape)
            before = await counts_at_rest(net)
            await set_heartbeat(net, 5)
            await counts_after(net, shapes, 600, before)
            during = await counts_at_rest(net)
            await net.heal()
            await set_heartbeat(net, 5)
            await counts_after(net, shapes, 40, during)
            return before, during, await counts_at_rest(net)

    before, during, healed = asyncio.run(body())

    def counted(link, field: str) -> int:
        return getattr(during[link], field) - getattr(before[link], field)

    for link, shape in shapes.items():
        sent = counted(link, "sent")
        lost = sent - (counted(link, "received") - counted(link, "duplicates"))
        loss_probability = 1 - (1 - shape.loss) * (1 - shape.corrupt)
        assert within(lost, sent, loss_probability), (link, lost, sent)
        reached = sent * (1 - shape.loss) * (1 + shape.duplicate)
        assert within(counted(link, "damaged"), round(reached), shape.corrupt), link
        arrived = sent - lost
        assert within(counted(link, "duplicates"), arrived, shape.duplicate), link
        if link == ("n2", "n1"):
            assert within(counted(link, "reordered"), arrived, shape.reorder), link
            unshaped_link = ("n3", "n2")
            usual_ms = (
                counted(unshaped_link, "lateness_ns") / 1e6 / counted(unshaped_link, "received")
            )
            late_ms = counted(link, "lateness_ns") / 1e6 / arrived
            assert late_ms < usual_ms + 30, "a packet is held only until the next one is sent"
        assert (counted(link, "reordered") > 0) == (shape.reorder > 0)
        sent_after_heal = healed[link].sent - during[link].sent
        assert healed[link].received - during[link].received == sent_after_heal, "healed"
    assert counted(("n3", "n2"), "reordered") == counted(("n3", "n2"), "duplicates") == 0


def test_traffic_from_clients_is_also_shaped(lab, tmp_path) -> None:
    datagrams = 1000

    async def body() -> list[bytes]:
        loop = asyncio.get_running_loop()
        far = lab.nodes["n1"].space.socket(socket.SOCK_DGRAM)
        far.bind(("", 0))
        near = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        near.connect((lab.nodes["n1"].ip, far.getsockname()[1]))
        received: list[bytes] = []

        async def listen() -> None:
            while True:
                received.append(await loop.sock_recv(far, 2048))

        async with lab.net(tmp_path, nodes=("n1",)) as net:
            receiver = asyncio.create_task(listen())
            await net.shape("c", (("client", "n1"),), Shape(loss=0.2, duplicate=0.3))
            for number in range(datagrams):
                near.send(number.to_bytes(4, "big"))
                await asyncio.sleep(0.001)
            await asyncio.sleep(0.3)
            receiver.cancel()
            await asyncio.gather(receiver, return_exceptions=True)
        far.close()
        near.close()
        return received

    received = asyncio.run(body())
    arrived = len(set(received))
    assert within(arrived, datagrams, 0.8)
    assert within(len(received) - arrived, arrived, 0.3)


async def transfer(lab, source: str, target: str, data: bytes, timeout_s: float) -> float:
    """Send the data over a new TCP connection, and return the transfer time in seconds."""
    loop = asyncio.get_running_loop()

    def open_socket(name: str) -> socket.socket:
        if name == "client":
            sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
            sock.setblocking(False)
            return sock
        return lab.nodes[name].space.socket(socket.SOCK_STREAM)

    listener, near = open_socket(target), open_socket(source)
    listener.bind(("", 0))
    listener.listen()
    ip = lab.gateway if target == "client" else lab.nodes[target].ip
    start = time.monotonic()
    digest, count = hashlib.sha256(), 0
    try:
        async with asyncio.timeout(timeout_s):
            await loop.sock_connect(near, (ip, listener.getsockname()[1]))
            far, _ = await loop.sock_accept(listener)
            with far:
                # The task group also stops the sender, which could otherwise keep writing to a file
                # descriptor that has been reused for another socket.
                async with asyncio.TaskGroup() as group:
                    group.create_task(loop.sock_sendall(near, data))
                    while count < len(data):
                        chunk = await loop.sock_recv(far, 1 << 16)
                        assert chunk
                        digest.update(chunk)
                        count += len(chunk)
    finally:
        near.close()
        listener.close()
    assert digest.digest() == hashlib.sha256(data).digest()
    return time.monotonic() - start


BYTES = random.Random(1).randbytes(1 << 18)
SHAPES = {
    "nothing": Shape(),
    "delay": Shape(delay_ms=20),
    "jitter": Shape(delay_ms=5, jitter_ms=20),
    "loss": Shape(loss=0.02),
    "duplicate": Shape(duplicate=0.3),
    "reorder": Shape(reorder=0.05),
    "corrupt": Shape(corrupt=0.02),
    "rate": Shape(rate_kbps=16_000),
    "much": Shape(loss=0.05, reorder=0.05, duplicate=0.1),
}


def test_tcp_transfers_complete_intact_under_every_shape(lab, tmp_path) -> None:
    async def body() -> dict[str, float]:
        took_s: dict[str, float] = {}
        async with lab.net(tmp_path, nodes=("n1", "n2")) as net:
            for name, shape in SHAPES.items():
                await net.shape("s", both_ways("n1", "n2"), shape)
                took_s[name] = await transfer(lab, "n1", "n2", BYTES, 60)
            await net.heal()
            clients = both_ways("client", "n1")
            await net.shape("c", clients, Shape(loss=0.02, reorder=0.05, duplicate=0.1))
            took_s["client to node"] = await transfer(lab, "client", "n1", BYTES, 60)
            took_s["node to client"] = await transfer(lab, "n1", "client", BYTES, 60)
        return took_s

    took_s = asyncio.run(body())
    assert took_s["rate"] >= 0.12, "2.1 Mbit at 16 Mbit/s"
    assert took_s["delay"] >= 0.04


def test_the_lowest_of_several_rates_applies(lab, tmp_path) -> None:
    async def body() -> None:
        async with lab.net(tmp_path, nodes=("n1", "n2")) as net:
            await net.shape("a", (("n1", "n2"),), Shape(rate_kbps=2000))
            await net.shape("b", (("n1", "n2"),), Shape(rate_kbps=9000))
            took_s = await transfer(lab, "n1", "n2", BYTES, 30)
            assert took_s >= 0.95, "2.1 Mbit at 2 Mbit/s"

    asyncio.run(body())


def test_faults_can_be_injected_and_healed_under_load(lab, tmp_path) -> None:
    names = ("n1", "n2", "n3", "client")
    links = [(a, b) for a in names for b in names if a != b]
    draw = random.Random(5)

    def random_shape() -> Shape:
        return Shape(
            delay_ms=draw.choice([0, 1, 30]),
            loss=draw.choice([0, 0.1]),
            duplicate=draw.choice([0, 0.3]),
            reorder=draw.choice([0, 0.3]),
            rate_kbps=draw.choice([0, 0, 5000]),
        )

    async def transfer_forever() -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                await transfer(lab, *draw.sample(names, 2), BYTES[:200_000], 5)

    async def body() -> None:
        async with lab.net(tmp_path, nodes=("n1", "n2", "n3"), heartbeat_ms=2) as net:
            transfers = [asyncio.create_task(transfer_forever()) for _ in range(3)]
            for _ in range(100):
                chosen_links = tuple(draw.sample(links, draw.randint(1, 6)))
                name = draw.choice("abc")
                action = draw.choice(("cut", "shape", "shape", "heal", "heal"))
                if action == "cut":
                    await net.cut(name, chosen_links)
                elif action == "shape":
                    await net.shape(name, chosen_links, random_shape())
                else:
                    await net.heal(draw.choice((None, name)))
                await asyncio.sleep(draw.choice((0, 0.02)))
            await net.heal()
            for task in transfers:
                task.cancel()
            outcomes = await asyncio.gather(*transfers, return_exceptions=True)
            assert [type(outcome) for outcome in outcomes] == [asyncio.CancelledError] * 3, (
                outcomes
            )
            assert await net.reach(tuple(links), timeout_s=5) == dict.fromkeys(links, True)

    asyncio.run(body())


def test_loss_works_without_a_packet_queue(lab, tmp_path) -> None:
    async def body() -> tuple[int, int]:
        async with lab.net(tmp_path, nodes=("n1", "n2"), heartbeat_ms=5) as net:
            agent, ip = lab.nodes["n1"].agent, lab.nodes["n2"].ip
            with pytest.raises(HostError, match="NFQUEUE"):
                await agent.call("shape", to={ip: {"delay_ms": 5}}, without_queue=True)
            await agent.call("shape", to={ip: {"loss": 0.4}}, without_queue=True)
            assert "statistic" in lab.nodes["n1"].space.rules()
            link = ("n1", "n2")
            before = await counts_at_rest(net)
            await set_heartbeat(net, 5)
            await counts_after(net, [link], 400, before)
            before, after = before[link], (await counts_at_rest(net))[link]
        return after.sent - before.sent, after.received - before.received

    sent, received = asyncio.run(body())
    assert within(received, sent, 0.6)


def test_a_missing_kernel_feature_is_named_in_the_error(lab, tmp_path, monkeypatch) -> None:
    async def body() -> None:
        async with lab.net(tmp_path, nodes=("n1", "n2")) as net:
            hello = {"missing": {"nfqueue": "the kernel does not support nfnetlink"}}
            monkeypatch.setitem(net._hellos, "n2", hello)
            with pytest.raises(Unsupported, match=r"on n2: delay.*not support nfnetlink"):
                await net.shape("a", both_ways("n1", "n2"), Shape(delay_ms=1))
            await net.shape("b", both_ways("n1", "n2"), Shape(loss=0.5))  # loss needs no queue

    asyncio.run(body())


PARENT = """
import json, subprocess, sys, time
child = subprocess.Popen(sys.argv[2:], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
child.stdin.write(sys.argv[1].encode() + b"\\n")
child.stdin.flush()
print(child.stdout.readline().decode(), child.pid, flush=True)
time.sleep(60)
"""
REQUESTS = {
    "cut": {"from": ["10.9.9.9"], "to": ["10.9.9.8"]},
    "shape": {"from": {"10.9.9.9": {"loss": 0.5}}, "to": {"10.9.9.8": {"delay_ms": 5}}},
}


@pytest.mark.deep_except("cut-parent", "shape-agent")
@pytest.mark.parametrize("who", ["parent", "agent"])
@pytest.mark.parametrize("verb", REQUESTS)
def test_no_rules_remain_after_the_agent_or_its_parent_is_killed(
    lab, who: str, verb: str
) -> None:
    space = lab.nodes["n1"].space
    request = json.dumps({"n": 1, "verb": verb, **REQUESTS[verb]})
    parent = subprocess.Popen(
        [sys.executable, "-c", PARENT, request, *netns_prefix(space.pid), *AGENT_ARGV],
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert parent.stdout is not None
        assert json.loads(parent.stdout.readline()) == {"n": 1, "ok": {}}
        pid = int(parent.stdout.readline())
        assert ("NFQUEUE" if verb == "shape" else "DROP") in space.rules()
        assert bool(space.queues()) == (verb == "shape")
        os.kill(parent.pid if who == "parent" else pid, 9)
        deadline = time.monotonic() + 3.0  # usually under 1 s, but longer on a busy machine
        while space.rules() + space.queues() and time.monotonic() < deadline:
            time.sleep(0.02)
        assert space.rules() + space.queues() == ""
    finally:
        parent.kill()
        parent.communicate()


def test_only_one_agent_runs_at_a_time_even_after_a_kill(lab) -> None:
    space = lab.nodes["n1"].space
    argv = (*netns_prefix(space.pid), *AGENT_ARGV)
    cut = b'{"n": 1, "verb": "cut", "from": ["10.9.9.%d"]}\n'

    def start_agent() -> subprocess.Popen[bytes]:
        return subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    first = start_agent()
    assert first.stdin is not None
    assert first.stdout is not None
    first.stdin.write(cut % 1)
    first.stdin.flush()
    assert b"ok" in first.stdout.readline()
    second = subprocess.run(argv, input=cut % 2, capture_output=True, check=True)
    assert b"another splitbrain agent" in second.stdout
    assert "10.9.9.1" in space.rules()
    first.kill()
    third = start_agent()
    assert third.stdin is not None
    assert third.stdout is not None
    third.stdin.write(cut % 3)
    third.stdin.flush()
    assert b"ok" in third.stdout.readline()
    time.sleep(0.5)  # long enough for the first agent's guard to have removed rules
    rules = space.rules()
    assert "10.9.9.3" in rules
    assert "10.9.9.1" not in rules
    for process in (first, third):
        process.communicate()


def test_a_burst_of_echoes_detects_a_rate_limit(lab, tmp_path) -> None:
    async def body() -> None:
        async with lab.net(tmp_path, nodes=("n1", "n2")) as net:
            free_ms = await net.carry_ms("n1", "n2", 1200, timeout_s=5)
            await net.shape("r", (("n1", "n2"),), Shape(rate_kbps=50))
            slow_ms = None
            for _ in range(5):  # a busy machine may lose an echo
                slow_ms = slow_ms or await net.carry_ms("n1", "n2", 1200, timeout_s=3)
            assert free_ms is not None
            assert slow_ms is not None
            assert slow_ms > max(free_ms, 1200 * 8 / 50)
            await net.cut("c", (("n1", "n2"),))
            assert await net.carry_ms("n1", "n2", 1200, timeout_s=0.3) is None

    asyncio.run(body())
