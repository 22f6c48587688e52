"""Faults on programs without a control socket are reported as effective only if they took effect."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Mapping, Sequence
from typing import Any

import pytest

from splitbrain.contracts.fault import Fault, Shape
from splitbrain.contracts.test import Nemesis, RunContext
from splitbrain.contracts.testbed import Program, Testbed
from splitbrain.env.random import Random
from splitbrain.history.op import NEMESIS, Op
from splitbrain.substrates.local import probes
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.real.node import RealNode
from tests.nemesis.conftest import nemesis_of

pytestmark = pytest.mark.processes

SERVERS = {
    "http": "import http.server as h; h.test(h.SimpleHTTPRequestHandler, port=PORT, bind=HOST)",
    "silent": "serve(lambda one: one.recv(999) and time.sleep(99))",
    "closing": "serve(lambda one: one.close())",
    "slow-closing": "serve(lambda one: time.sleep(0.05) or one.close())",
    "greeting": "serve(lambda one: one.send(b'220 welcome') and one.recv(999))",
}
"""Servers with different behaviors, each given as the Python code that follows PREFIX."""

PREFIX = """
import socket, sys, threading, time
HOST, PORT, DIALS = sys.argv[1], int(sys.argv[2]), sys.argv[3:]
links = [socket.create_connection(("127.0.0.1", int(port))) for port in DIALS]
def serve(handle):
    listener = socket.create_server((HOST, PORT))
    while True:
        one, _ = listener.accept()
        threading.Thread(target=handle, args=(one,), daemon=True).start()
"""


def program(testbed: Testbed, name: str, server: str, *dials: str) -> Program:
    """Return a server for the node's address that also connects to the addresses in ``dials``."""
    host, _, port = testbed.node(name).address.partition(":")
    ports = [address.partition(":")[2] for address in dials]
    argv = (sys.executable, "-c", PREFIX + SERVERS[server], host, port, *ports)
    return Program(name=server, argv=argv)


async def start(testbed: Testbed, server: str = "http") -> None:
    """Start a server on each node, and wait until all of them are listening."""
    for name, node in testbed.nodes.items():
        await node.start(program(testbed, name, server))
    for node in testbed.nodes.values():
        await wait_listening(node.address)


async def wait_listening(address: str) -> None:
    host, _, port = address.partition(":")
    for _ in range(200):
        try:
            _, writer = await asyncio.open_connection(host, int(port))
        except OSError:
            await asyncio.sleep(0.05)
            continue
        writer.close()
        return
    raise AssertionError(f"nothing is listening at {address}")


async def send_request(address: str) -> None:
    """Send a request over a link, because a fault on an unused link has no effect."""
    host, _, port = address.partition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(b"HEAD / HTTP/1.0\r\n\r\n")
    assert await reader.read()
    writer.close()


def pairs(testbed: Testbed) -> tuple[tuple[str, str], ...]:
    return tuple((a, b) for a in testbed.nodes for b in testbed.nodes if a != b)


@pytest.mark.deep_except("http", "silent")
@pytest.mark.parametrize("server", SERVERS)
def test_probes_detect_exactly_the_cut_links(local_case, server) -> None:
    """All links are probed concurrently, so that each port receives several probes."""

    async def body(testbed: Testbed) -> None:
        await start(testbed, server)
        links = pairs(testbed)
        assert set((await testbed.net.reach(links, timeout_s=5)).values()) == {True}
        cut = (("n1", "n2"), ("n3", "n1"), ("n3", "n2"))
        open_links = tuple(link for link in links if link not in cut)
        for mode in ("hold", "reset"):
            await testbed.net.cut("p", cut, mode=mode)
            cut_results, open_results = await asyncio.gather(
                testbed.net.reach(cut, timeout_s=0.3),
                testbed.net.reach(open_links, timeout_s=5),
            )
            assert {**cut_results, **open_results} == {
                link: link in open_links for link in (*cut, *open_links)
            }, mode
            await testbed.net.heal("p")
            assert set((await testbed.net.reach(links, timeout_s=5)).values()) == {True}

    local_case.run(body, start=False)


def test_the_result_is_unknown_if_a_probe_cannot_be_observed(local_case, monkeypatch) -> None:
    async def body(testbed: Testbed) -> None:
        await start(testbed)
        await testbed.net.cut("p", pairs(testbed))
        await testbed.node("n1").kill()
        await testbed.node("n3").pause()
        assert set((await testbed.net.reach(pairs(testbed), timeout_s=0.2)).values()) == {None}
        await testbed.net.heal()
        await testbed.node("n3").resume()
        await testbed.node("n1").start(Program(name="not-listening", argv=("sleep", "60")))
        await testbed.node("n1").restart()
        assert set((await testbed.net.reach((("n3", "n2"),), timeout_s=5)).values()) == {True}
        reached = await testbed.net.reach((("n2", "n1"),), timeout_s=0.2)
        assert set(reached.values()) == {None}, "n1 is not listening"
        await testbed.net.cut("q", (("n3", "n2"),))
        monkeypatch.setattr(probes, "connections_of", unavailable)
        assert await testbed.net.reach((("n3", "n2"),), timeout_s=0.2) == {("n3", "n2"): None}

    local_case.run(body, start=False)


def unavailable(port: int) -> Any:
    raise OSError("sock_diag is unavailable")


def test_a_program_that_bypasses_the_proxies_is_not_reported_as_partitioned(local_case) -> None:
    async def body(testbed: Testbed) -> None:
        await start(testbed)
        await testbed.node("n1").kill()
        direct, proxied = testbed.node("n2").address, testbed.links("n1")["n3"]
        await testbed.node("n1").start(program(testbed, "n1", "silent", direct, proxied))
        await wait_listening(testbed.node("n1").address)
        links = (("n1", "n2"), ("n1", "n3"))
        assert set((await testbed.net.reach(links, timeout_s=5)).values()) == {True}
        await testbed.net.cut("p", links, mode="hold")
        reached = await testbed.net.reach(links, timeout_s=0.5)
        assert reached == {("n1", "n2"): True, ("n1", "n3"): False}

    local_case.run(body, start=False)


@pytest.mark.deep_except("closing", "greeting")
@pytest.mark.parametrize("server", SERVERS)
def test_client_links_are_probed_in_both_directions(local_case, server) -> None:
    local_case.options["clients"] = "cut"
    local_case.nodes = ("n1",)
    forward, backward = ("client", "n1"), ("n1", "client")

    async def body(testbed: Testbed) -> None:
        await start(testbed, server)

        async def probe(timeout_s: float) -> tuple[bool | None, bool | None]:
            reached = await testbed.net.reach((forward, backward), timeout_s=timeout_s)
            return reached[forward], reached[backward]

        is_silent = server == "silent"  # this server never sends anything
        assert await probe(2) == (True, None if is_silent else True)
        await testbed.net.cut("p", (forward,), mode="hold")
        # If the server closes connections immediately, delivery may be undetectable.
        drops_clients = server in ("closing", "slow-closing")
        forward_reached, backward_reached = await probe(0.3)
        assert forward_reached is False or (drops_clients and forward_reached is None)
        assert backward_reached is None
        await testbed.net.heal("p")
        await testbed.net.cut("q", (backward,), mode="hold")
        forward_reached, backward_reached = await probe(2)
        assert forward_reached is True or (drops_clients and forward_reached is None)
        assert backward_reached is False or (
            (drops_clients or is_silent) and backward_reached is None
        )

    local_case.run(body, start=False)


def test_a_delay_increases_the_measured_round_trip_time(local_case) -> None:
    async def body(testbed: Testbed) -> None:
        await start(testbed)
        before = await testbed.net.round_trip_ms("n1", "n2")
        await testbed.net.shape("d", (("n1", "n2"), ("n2", "n1")), Shape(delay_ms=150))
        after = await testbed.net.round_trip_ms("n1", "n2")
        assert before < 150
        assert 300 <= after < before + 600
        await testbed.net.cut("p", (("n2", "n1"),))
        assert await testbed.net.round_trip_ms("n1", "n2", timeout_s=0.3) is None

    local_case.run(body, start=False)


class SystemWithoutPrimaries:
    """A running system that reports no primaries."""

    async def primaries(self) -> Sequence[str]:
        return ()


def make_nemesis(testbed: Testbed, spec: Any) -> Nemesis:
    context = RunContext(
        spec=spec,
        testbed=testbed,
        running=SystemWithoutPrimaries(),  # type: ignore[arg-type]
        random=Random(1),
        faults=frozenset(Fault),
        limits={},
        interval_s=5.0,
        election_s=1.0,
    )
    return nemesis_of(context)


async def effects(nemesis: Nemesis, f: str, **fields: Any) -> set[bool | None]:
    """Invoke a nemesis operation, and return the ``effective`` values of its proofs."""
    value = {"id": "f", "fault": f.partition("-")[2], **fields}
    completion = await nemesis.invoke(Op(process=NEMESIS, type="invoke", f=f, value=value))
    assert isinstance(completion.value, Mapping)
    return {proof.get("effective") for proof in completion.value["proof"]}


FAULTS: list[tuple[str, dict[str, Any]]] = [
    ("partition", {"parameters": {"shape": "isolate-one"}}),
    ("delay", {"targets": ["n1"], "parameters": {"delay_ms": 100.0}}),
    ("kill", {"targets": ["n1"]}),
    ("pause", {"targets": ["n1"]}),
]


@pytest.mark.parametrize("injectors_disabled", [False, True])
def test_faults_are_reported_as_effective_only_if_they_were_injected(
    local_case, monkeypatch, injectors_disabled
) -> None:
    async def nothing(*_: Any) -> None:
        """Do nothing."""

    async def body(testbed: Testbed) -> None:
        await start(testbed)
        for a, b in pairs(testbed):
            await send_request(testbed.links(a)[b])
        nemesis = make_nemesis(testbed, local_case.run_info().spec)
        for fault, fields in FAULTS:
            with monkeypatch.context() as patch:
                if injectors_disabled:
                    patch.setattr(Proxies, "set", nothing)
                    patch.setattr(RealNode, "kill", nothing)
                    patch.setattr(RealNode, "pause", nothing)
                assert await effects(nemesis, f"start-{fault}", **fields) == {
                    not injectors_disabled
                }, fault
            await nemesis.invoke(Op(process=NEMESIS, type="invoke", f="heal-all"))
            for node in testbed.nodes.values():
                await wait_listening(node.address)
            reached = await testbed.net.reach(pairs(testbed), timeout_s=5)
            assert set(reached.values()) == {True}

    local_case.run(body, start=False)
