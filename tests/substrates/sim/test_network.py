"""Simulated links: delays, faults by ID, and the receiver's counts."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine
from typing import Any

import pytest
from sim_toys import DEFAULTS, MS, Bench, EchoShell, on_bench

from splitbrain.contracts.fault import Shape, combined
from splitbrain.contracts.testbed import LinkCount
from splitbrain.env.random import Draws, Random
from splitbrain.errors import HarnessError
from splitbrain.substrates.sim.loop import Deadlock, SimLoop
from splitbrain.substrates.sim.network import Envelope, SimNet

ONE_TWO = (("n1", "n2"),)


class Wire:
    """A network with one link and no nodes, which records the arrivals on that link."""

    def __init__(self, seed: int = 1, **settings: int) -> None:
        self.loop = SimLoop()
        times = {"delay_ns": 10 * MS, "jitter_ns": 5 * MS, **settings}
        self.network = SimNet(self.loop, Random(seed), **times)
        self.link = self.network.open("a", "b", None)
        self.arrivals: list[tuple[int, int]] = []

    def arrive(self, envelope: Envelope) -> None:
        link, _, number, sent_ns, _ = envelope
        if not link.cuts:
            link.count_arrival(number, self.loop.now_ns - sent_ns)
            self.arrivals.append((number, self.loop.now_ns))

    def shape(self, id_: str = "x", **settings: float) -> Wire:
        self.run_coroutine(self.network.shape(id_, (("a", "b"),), Shape(**settings)))
        return self

    def run_coroutine(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine that never waits."""
        with contextlib.suppress(StopIteration):
            coroutine.send(None)

    def count(self) -> LinkCount:
        names = LinkCount.__struct_fields__
        return LinkCount(**{name: getattr(self.link, name) for name in names})

    def send(self, count: int, *, every_ns: int = MS) -> Wire:
        start = self.loop.now_ns
        for number in range(count):
            self.loop.post_ns(start + number * every_ns, self._send, None)
        return self

    def _send(self, _: None) -> None:
        self.network.transmit(self.link, self.arrive, None, 1)

    def run(self) -> list[int]:
        with contextlib.suppress(Deadlock):
            self.loop.run_forever()
        return [number for number, _ in self.arrivals]


def test_a_link_without_faults_delays_messages_and_preserves_their_order() -> None:
    wire = Wire().send(500)
    assert wire.run() == list(range(1, 501))
    lateness = [when - (number - 1) * MS for number, when in wire.arrivals]
    assert min(lateness) >= 10 * MS
    assert max(lateness) < 15 * MS + 500
    assert max(lateness) - min(lateness) > 3 * MS
    assert wire.count() == LinkCount(sent=500, received=500, lateness_ns=sum(lateness))


def test_the_fate_of_a_message_depends_only_on_seed_link_and_number() -> None:
    def run(seed: int = 1, **shape: float) -> dict[int, int]:
        wire = Wire(seed)
        if shape:
            wire.shape(f"id of {shape}", **shape)
        wire.send(600, every_ns=100 * MS).run()
        return dict(reversed(wire.arrivals))  # keeps the arrival time of the first copy

    quiet, lossy = run(), run(loss=0.3)
    assert sorted(quiet) == list(range(1, 601))
    assert 350 < len(lossy) < 500
    assert lossy == {number: when for number, when in quiet.items() if number in lossy}
    assert sorted(run(loss=0.3, delay_ms=40, duplicate=0.5)) == sorted(lossy)
    assert run(2, loss=0.3).keys() != lossy.keys()


def test_draws_do_not_depend_on_the_order_of_access() -> None:
    forward = [Draws(Random(1), "a").at(number) for number in range(1000)]
    draws = Draws(Random(1), "a")
    assert [draws.at(number) for number in reversed(range(1000))] == forward[::-1]
    assert 0.45 < sum(forward) / 1000 < 0.55
    assert [Draws(Random(1), "b").at(number) for number in range(3)] != forward[:3]


def test_loss_occurs_at_the_requested_rate_and_is_counted() -> None:
    wire = Wire()
    wire.shape(loss=0.3)
    wire.send(2000).run()
    count = wire.count()
    assert count.sent == 2000
    assert 1300 < count.received < 1500
    assert count.duplicates == count.reordered == 0


def test_the_receiver_counts_duplicates_and_reordering() -> None:
    wire = Wire()
    wire.shape(duplicate=0.2)
    numbers = wire.send(1000).run()
    assert sorted(set(numbers)) == list(range(1, 1001))
    assert 150 < wire.link.duplicates < 250
    assert len(numbers) == 1000 + wire.link.duplicates
    assert wire.link.reordered == 0

    wire = Wire()
    wire.shape(reorder=0.2)
    numbers = wire.send(1000).run()
    assert sorted(numbers) == list(range(1, 1001))
    overtaken = sum(1 for i, n in enumerate(numbers) if i and n < max(numbers[:i]))
    assert 100 < wire.link.reordered == overtaken
    assert wire.link.duplicates == 0


def test_a_held_back_message_eventually_arrives() -> None:
    wire = Wire()
    wire.shape(reorder=1.0)
    assert wire.send(1).run() == [1]
    assert wire.arrivals[0][1] == 200 * MS


def test_a_corrupted_message_is_counted_and_dropped() -> None:
    wire = Wire()
    wire.shape(corrupt=0.25)
    wire.send(1000).run()
    assert 200 < wire.link.damaged < 300
    assert wire.link.received == 1000 - wire.link.damaged


def test_a_rate_spaces_out_messages_and_a_full_queue_drops_them() -> None:
    wire = Wire(jitter_ns=0)
    wire.shape(rate_kbps=488)  # one 61-byte message per millisecond
    wire.send(100, every_ns=0).run()
    gaps = {b - a for (_, a), (_, b) in zip(wire.arrivals, wire.arrivals[1:], strict=False)}
    assert gaps == {MS}
    slow = Wire()
    slow.shape(rate_kbps=0.488)
    assert slow.send(100, every_ns=0).run() == [1, 2, 3, 4, 5, 6]


def test_overlapping_cuts_drop_new_and_in_flight_messages() -> None:
    wire = Wire(jitter_ns=0)
    wire.send(100)
    post = wire.loop.post_ns
    post(30 * MS, lambda _: wire.run_coroutine(wire.network.cut("p1", (("a", "b"),))), None)
    post(40 * MS, lambda _: wire.run_coroutine(wire.network.cut("p2", (("a", "b"),))), None)
    post(50 * MS, lambda _: wire.run_coroutine(wire.network.heal("p1")), None)
    post(60 * MS, lambda _: wire.run_coroutine(wire.network.heal("p2")), None)
    # Message n is sent at n-1 ms and arrives 10 ms later. The link is cut from 30 to 60 ms.
    assert wire.run() == [*range(1, 21), *range(62, 101)]
    assert wire.count().sent == 100


def test_shapes_with_different_ids_add_up() -> None:
    combined_shape = combined(
        [Shape(delay_ms=5, loss=0.5, rate_kbps=100), Shape(delay_ms=1, rate_kbps=10)]
    )
    assert combined_shape == Shape(delay_ms=6, loss=0.5, rate_kbps=10)
    wire = Wire(jitter_ns=0)
    wire.shape(delay_ms=5)
    wire.shape("y", delay_ms=7)
    wire.send(1).run()
    wire.run_coroutine(wire.network.heal("x"))
    wire.send(1).run()
    wire.run_coroutine(wire.network.heal(None))
    wire.send(1).run()
    starts = [0, 22 * MS, 39 * MS]
    assert [when - start for (_, when), start in zip(wire.arrivals, starts, strict=True)] == [
        22 * MS,
        17 * MS,
        10 * MS,
    ]


def test_a_cut_drops_messages_and_probes_in_flight() -> None:
    async def test(bench: Bench) -> None:
        net = bench.testbed.net
        await bench.send("n1", ["n2"], ["in flight"])
        probing = asyncio.create_task(net.reach(ONE_TWO, timeout_s=0.2))
        await asyncio.sleep(0.0005)
        await net.cut("p", ONE_TWO)
        assert await probing == {("n1", "n2"): False}
        assert bench.received("n2") == []
        await net.heal()
        await bench.send("n1", ["n2"], ["after"])
        await asyncio.sleep(0.1)
        assert bench.received("n2") == ["after"]

    on_bench(EchoShell, test)


def test_probes_tolerate_loss_and_return_none_for_dead_or_paused_nodes() -> None:
    async def test(bench: Bench) -> None:
        net, node = bench.testbed.net, bench.testbed.node
        await net.shape("x", ONE_TWO, Shape(loss=0.4))
        assert await net.reach(ONE_TWO) == {("n1", "n2"): True}
        await node("n2").kill()
        assert await net.reach(ONE_TWO) == {("n1", "n2"): None}
        assert await net.round_trip_ms("n1", "n2") is None
        await node("n2").restart()
        await node("n1").pause()
        assert await net.reach(ONE_TWO) == {("n1", "n2"): None}

    on_bench(EchoShell, test)


def test_cutting_a_client_link_affects_all_clients_in_one_direction() -> None:
    async def test(bench: Bench) -> None:
        net = bench.testbed.net
        assert await bench.request("n1", "hi") == "n1: hi"
        await net.cut("c", (("client", "n1"),))
        with pytest.raises(TimeoutError):
            await bench.request("n1", "lost", timeout_s=0.1)
        with pytest.raises(TimeoutError):  # a link opened after the cut is cut as well
            await bench.request("n1", "lost", timeout_s=0.1, client="new")
        await net.heal("c")
        await net.cut("c", (("n1", "client"),))
        with pytest.raises(TimeoutError):
            await bench.request("n1", "received", timeout_s=0.1)
        assert bench.received("n1") == ["hi", "received"]
        counts = await net.counts()
        assert counts["client", "n1"].sent == 4
        assert counts["client", "n1"].received == 2

    on_bench(EchoShell, test)


def test_a_link_to_an_unknown_node_is_rejected() -> None:
    async def test(bench: Bench) -> None:
        with pytest.raises(
            HarnessError,
            match=r"unknown node 'n9' in link n1->n9: expected one of client, n1, n2, n3",
        ):
            await bench.testbed.net.cut("p", (("n1", "n9"),))

    on_bench(EchoShell, test)


def test_shuffling_reorders_messages_across_links_but_not_within_a_link() -> None:
    async def test(bench: Bench) -> list[str]:
        everyone = ["n1", "n2", "n3"]
        words = [f"{n}" for n in range(20)]
        calls = [
            bench.send(name, ["n3"], [f"{name}/{word}" for word in words]) for name in everyone
        ]
        await asyncio.gather(*calls)
        await asyncio.sleep(0.1)
        return bench.received("n3")

    options = {**DEFAULTS, "sim-order": "shuffled"}
    unshuffled = on_bench(EchoShell, test)
    shuffled = [on_bench(EchoShell, test, seed=seed, options=options) for seed in (1, 2, 1)]
    assert shuffled[0] == shuffled[2]
    assert shuffled[0] != shuffled[1]
    assert unshuffled not in shuffled
    for order in (unshuffled, *shuffled):
        for name in ("n1", "n2", "n3"):
            own_messages = [word for word in order if word.startswith(name)]
            assert own_messages == [f"{name}/{n}" for n in range(20)]
