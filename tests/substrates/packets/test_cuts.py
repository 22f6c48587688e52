"""Cuts between network namespaces, verified with datagrams and with TCP."""

from __future__ import annotations

import asyncio
import json
import socket
import subprocess
import sys

import pytest

from splitbrain.contracts.fault import Cut
from splitbrain.errors import HostError, UnknownName
from splitbrain.substrates.package_tree import AGENT, zip_application
from tests.substrates.test_contract import SHAPES as NODE_SHAPES
from tests.substrates.test_contract import both_ways

pytestmark = pytest.mark.processes

NODES = ("n1", "n2", "n3", "n4", "n5")
CLIENT_LINKS = tuple(link for n in NODES for link in (("client", n), (n, "client")))


def links_among(names) -> Cut:
    return tuple((a, b) for a in names for b in names if a != b)


SHAPES = {
    **NODE_SHAPES,
    "client to node": (("client", "n3"),),
    "node to client": (("n3", "client"),),
    "all": links_among(NODES) + CLIENT_LINKS,
}


async def assert_cut(net, cut: Cut) -> None:
    """Assert that exactly these links are cut."""
    all_links = links_among(NODES) + CLIENT_LINKS
    open_links = tuple(link for link in all_links if link not in cut)
    passed = await net.reach(open_links, timeout_s=3)
    assert passed == dict.fromkeys(open_links, True)
    assert await net.reach(cut, timeout_s=0.25) == dict.fromkeys(cut, False)


def test_each_partition_shape_cuts_exactly_its_links(lab, tmp_path) -> None:
    async def body() -> None:
        async with lab.net(tmp_path) as net:
            await assert_cut(net, ())
            for name, cut in SHAPES.items():
                await net.cut(name, cut)
                await assert_cut(net, cut)
                await net.heal(name)
                await assert_cut(net, ())

    asyncio.run(body())


def test_overlapping_cuts_are_healed_independently(lab, tmp_path) -> None:
    async def body() -> None:
        async with lab.net(tmp_path) as net:
            await net.cut("a", (("n1", "n2"),))
            await net.cut("b", (("n1", "n2"), ("n3", "n1")))
            await assert_cut(net, (("n1", "n2"), ("n3", "n1")))
            await net.heal("a")
            await net.heal("no-such-fault")
            await assert_cut(net, (("n1", "n2"), ("n3", "n1")))
            await net.cut("b", (("n3", "n1"),))
            await assert_cut(net, (("n3", "n1"),))
            await net.cut("c", (("n4", "n5"),))
            await net.heal()
            await assert_cut(net, ())
            with pytest.raises(UnknownName, match="n9"):
                await net.cut("a", (("n1", "n9"),))

    asyncio.run(body())


def test_a_new_agent_receives_the_active_faults(lab, tmp_path) -> None:
    async def body() -> None:
        async with lab.net(tmp_path) as net:
            node = lab.nodes["n2"]
            await node.agent.close()
            node.agent, node.is_up = None, False
            await net.cut("a", both_ways(["n2"], ["n1", "n3"]))
            reached = await net.reach(links_among(("n1", "n2", "n3")), timeout_s=0.3)
            assert {link for link, passed in reached.items() if passed is None} == {
                link for link in reached if "n2" in link
            }
            await lab.start(node, tmp_path)
            await net.set_up_agent("n2")
            node.is_up = True
            await assert_cut(net, both_ways(["n2"], ["n1", "n3"]))

    asyncio.run(body())


def test_faults_and_probes_follow_a_node_to_a_new_address(lab, tmp_path) -> None:
    async def body() -> None:
        first, second = lab.nodes["n1"], lab.nodes["n2"]
        async with lab.net(tmp_path, nodes=NODES[:3]) as net:
            cut = both_ways(["n1"], ["n2"])
            open_links = both_ways(["n1", "n2"], ["n3"])
            await net.cut("p1", cut)
            for node in (first, second):  # restart both nodes and swap their addresses
                await node.agent.close()
                node.agent = None
                node.space.run("ip", "addr", "flush", "dev", "eth0")
            first.ip, second.ip = second.ip, first.ip
            for node in (first, second):
                node.space.run("ip", "addr", "add", f"{node.ip}/24", "dev", "eth0")
                await lab.start(node, tmp_path)
                await net.set_up_agent(node.name)
                assert (await net.reach(open_links, timeout_s=3))[node.name, "n3"] is True
            assert await net.reach(cut, timeout_s=0.3) == dict.fromkeys(cut, False)
            assert await net.reach(open_links, timeout_s=3) == dict.fromkeys(open_links, True)
            await net.heal("p1")
            assert await net.reach(cut, timeout_s=3) == dict.fromkeys(cut, True)

    asyncio.run(body())


def test_a_dead_agent_is_reported_unless_its_node_is_down(lab, tmp_path) -> None:
    async def body() -> None:
        async with lab.net(tmp_path, nodes=("n1", "n2", "n3")) as net:
            node = lab.nodes["n2"]
            await node.agent.call("exit")
            await asyncio.wait({node.agent.reader_task}, timeout=10)
            assert (await net.reach((("n1", "n2"),)))["n1", "n2"] is None
            assert (await net.counts())["n1", "n3"].sent > 0
            with pytest.raises(HostError, match="agent of n2 has disconnected"):
                await net.cut("a", both_ways(["n1"], ["n2"]))
            node.is_up = False
            await net.cut("a", both_ways(["n1"], ["n2", "n3"]))
            assert not any((await net.reach(both_ways(["n1"], ["n3"]), timeout_s=0.2)).values())
            await net.heal()
            assert all((await net.reach(both_ways(["n1"], ["n3"]), timeout_s=3)).values())

    asyncio.run(body())


def test_probes_detect_a_cut_that_was_not_applied(lab, tmp_path, monkeypatch) -> None:
    async def body() -> None:
        async with lab.net(tmp_path) as net:

            async def nothing(node, agent, orders) -> None:
                pass

            monkeypatch.setattr(net, "_apply_to_agent", nothing)
            await net.cut("a", SHAPES["halves"])
            assert all((await net.reach(SHAPES["halves"], timeout_s=2)).values())

    asyncio.run(body())


def test_rules_are_restored_after_another_program_flushes_them(lab, tmp_path) -> None:
    async def body() -> None:
        space = lab.nodes["n2"].space
        async with lab.net(tmp_path, nodes=("n1", "n2")) as net:
            await net.cut("a", (("n1", "n2"),))
            space.run("iptables", "-D", "INPUT", "-j", "SPLITBRAIN-IN")
            assert (await net.reach((("n1", "n2"),)))["n1", "n2"] is True
            await net.heal()
            assert space.rules() == ""
            await net.cut("a", (("n1", "n2"),))
            space.run("iptables", "-F")
            space.run("iptables", "-X")
            await net.cut("b", (("client", "n2"),))
            reached = await net.reach((("n1", "n2"), ("client", "n2")))
            assert not any(reached.values())

    asyncio.run(body())


async def dial(lab, source: str, target: str, listener: socket.socket) -> bool:
    loop = asyncio.get_running_loop()
    client = lab.nodes[source].space.socket(socket.SOCK_STREAM)
    try:
        async with asyncio.timeout(0.5):
            await loop.sock_connect(client, (lab.nodes[target].ip, listener.getsockname()[1]))
            connection, _ = await loop.sock_accept(listener)
            connection.close()
        return True
    except TimeoutError:
        return False
    finally:
        client.close()


def test_new_connections_fail_during_a_cut_and_succeed_afterward(lab, tmp_path) -> None:
    async def body() -> None:
        listener = lab.nodes["n2"].space.socket(socket.SOCK_STREAM)
        listener.bind(("", 0))
        listener.listen()
        try:
            async with lab.net(tmp_path, nodes=("n1", "n2", "n3")) as net:
                for cut in ((("n1", "n2"),), (("n2", "n1"),)):
                    assert await dial(lab, "n1", "n2", listener)
                    await net.cut("a", cut)
                    assert not await dial(lab, "n1", "n2", listener)
                    assert await dial(lab, "n3", "n2", listener)
                    await net.heal("a")
                    assert await dial(lab, "n1", "n2", listener)
        finally:
            listener.close()

    asyncio.run(body())


def test_the_agent_runs_standalone_and_survives_invalid_requests(lab, tmp_path) -> None:
    path = tmp_path / "agent.pyz"
    module = "splitbrain.substrates.agent.__main__"
    path.write_bytes(zip_application(module, AGENT))
    assert zip_application(module, AGENT) == path.read_bytes()
    space = lab.nodes["n1"].space
    lines = [
        b'{"n": 1, "verb": "hello"}',
        b"{",
        b"[]",
        b"\xff",
        b'{"n": 2, "verb": "dance"}',
        b'{"n": 3, "verb": "cut", "from": "all"}',
        b'{"n": 4, "verb": "cut", "from": ["10.0.0.300"]}',
        b'{"n": 5, "verb": "probe", "to": "n2", "nonce": 1}',
        b'{"n": 6, "verb": "cut", "from": ["10.9.9.9"]}',
        b'{"n": 7, "verb": "exit"}',
    ]
    result = subprocess.run(
        [*("nsenter", f"--net=/proc/{space.pid}/ns/net"), *(sys.executable, "-I", str(path))],
        input=b"\n".join(lines) + b"\n",
        capture_output=True,
        timeout=30,
        check=False,
        cwd="/",
    )
    responses = [json.loads(line) for line in result.stdout.splitlines()]
    assert [("ok" in response, response["n"]) for response in responses] == [
        (True, 1),
        *[(False, None)] * 3,
        *[(False, n) for n in (2, 3, 4, 5)],
        (True, 6),
        (True, 7),
    ]
    assert responses[0]["ok"]["iptables"]
    assert all(
        len(response["error"].splitlines()) == 1
        for response in responses
        if "error" in response
    )
    assert (result.returncode, result.stderr) == (0, b"")
