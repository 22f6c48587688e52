"""A test lab of network namespaces connected by a bridge.

The bridge has its own namespace, because in the root namespace a container engine's firewall rules
may drop bridged traffic. A sleeping child process keeps each namespace alive.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import os
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path

import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random
from splitbrain.substrates.packets.client import AGENT_ARGV, netns_prefix
from splitbrain.substrates.packets.net import PacketNet
from splitbrain.substrates.tools.agent import Agent
from tests.runs import run_info

CLONE_NEWNET = 0x40000000
NODES = ("n1", "n2", "n3", "n4", "n5")


def why_not() -> str:
    if os.geteuid() != 0:
        return "network namespaces require root privileges. Run these tests as root"
    for tool in ("ip", "nsenter", "unshare", "iptables"):
        if shutil.which(tool) is None:
            return f"{tool} is not installed"
    result = subprocess.run(["unshare", "-n", "true"], capture_output=True, check=False)
    return (
        ""
        if result.returncode == 0
        else "this machine does not allow creating network namespaces"
    )


class Namespace:
    """A network namespace, kept alive by a child process."""

    def __init__(self) -> None:
        self.process = subprocess.Popen(["unshare", "-n", "sleep", "3600"])
        own_link = os.readlink("/proc/self/ns/net")
        deadline = time.monotonic() + 10
        while os.readlink(f"/proc/{self.pid}/ns/net") == own_link:
            assert time.monotonic() < deadline
            time.sleep(0.002)

    @property
    def pid(self) -> int:
        return self.process.pid

    def run(self, *argv: str, text: str = "") -> str:
        command = ["nsenter", f"--net=/proc/{self.pid}/ns/net", *argv]
        result = subprocess.run(
            command, input=text, capture_output=True, text=True, check=False
        )
        assert result.returncode == 0, f"{argv}: {result.stderr}"
        return result.stdout

    def rules(self) -> str:
        """Return splitbrain's rules from all tables."""
        tables = self.run("iptables-save") + self.run("iptables-legacy-save")
        return "\n".join(line for line in tables.splitlines() if "SPLITBRAIN" in line)

    def queues(self) -> str:
        return self.run("cat", "/proc/net/netfilter/nfnetlink_queue")

    def socket(self, kind: socket.SocketKind) -> socket.socket:
        """Create a socket in the namespace. It can be used from outside the namespace."""
        sockets: list[socket.socket] = []

        def make() -> None:  # runs in a new thread, which is all that setns affects
            libc = ctypes.CDLL(None, use_errno=True)
            fd = os.open(f"/proc/{self.pid}/ns/net", os.O_RDONLY)
            if libc.setns(fd, CLONE_NEWNET) == 0:
                sockets.append(socket.socket(socket.AF_INET, kind))
            os.close(fd)

        thread = threading.Thread(target=make)
        thread.start()
        thread.join()
        (sock,) = sockets
        sock.setblocking(False)
        return sock

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


class LabNode:
    """A node as ``PacketNet`` sees it."""

    def __init__(self, name: str, ip: str, space: Namespace) -> None:
        self.name, self.ip, self.space = name, ip, space
        self.agent: Agent | None = None
        self.is_up = True


class Lab:
    """Five namespaces and this process on one bridge."""

    def __init__(self) -> None:
        subnet = f"10.{200 + os.getpid() % 50}.{os.getpid() // 50 % 250}"
        self.gateway = f"{subnet}.254"
        self.link = f"sb{os.getpid()}"
        self.spaces = [Namespace()]
        self.bridge = self.spaces[0]
        self.bridge.run("ip", "link", "add", "br0", "type", "bridge")
        self.bridge.run("ip", "link", "set", "br0", "up")
        self.nodes = {}
        for number, name in enumerate(NODES, start=1):
            space = Namespace()
            self.spaces.append(space)
            ip = f"{subnet}.{number}"
            self._plug(f"v{number}", "eth0", space.pid)
            self._up(space, "eth0", ip)
            self.nodes[name] = LabNode(name, ip, space)
        self._plug("v0", self.link, os.getpid())
        subprocess.run(
            ["ip", "-batch", "-"], input=_up(self.link, self.gateway), text=True, check=True
        )

    def _plug(self, near: str, far: str, pid: int) -> None:
        self.bridge.run(
            "ip",
            "-batch",
            "-",
            text=f"link add {near} type veth peer name {far} netns {pid}\n"
            f"link set {near} master br0\nlink set {near} up\n",
        )

    def _up(self, space: Namespace, name: str, ip: str) -> None:
        space.run("ip", "-batch", "-", text=_up(name, ip) + "link set lo up\n")

    def close(self) -> None:
        for space in self.spaces:
            space.close()
        subprocess.run(["ip", "link", "del", self.link], capture_output=True, check=False)

    @contextlib.asynccontextmanager
    async def net(
        self,
        directory: Path,
        *,
        nodes: Sequence[str] = NODES,
        seed: int = 7,
        heartbeat_ms: float = 50,
    ) -> AsyncIterator[PacketNet]:
        """Start agents in these nodes, and yield a PacketNet that connects them."""
        lab_nodes = {name: self.nodes[name] for name in nodes}
        net = PacketNet(
            lab_nodes,
            client_ips=dict.fromkeys(lab_nodes, self.gateway),
            run=run_info(TestSpec(workload="none")),
            random=Random(seed),
            heartbeat_ms=heartbeat_ms,
        )
        try:
            await asyncio.gather(*(self.start(node, directory) for node in lab_nodes.values()))
            for name in lab_nodes:
                await net.set_up_agent(name)
            yield net
        finally:
            await net.close()
            for node in lab_nodes.values():
                if node.agent is not None:
                    await node.agent.close()
                    node.agent = None
                node.is_up = True

    async def start(self, node: LabNode, directory: Path) -> None:
        node.agent = await Agent.start(
            (*netns_prefix(node.space.pid), *AGENT_ARGV),
            run=run_info(TestSpec(workload="none")),
            target=f"agent of {node.name}",
            log=str(directory / f"{node.name}.log"),
        )


def _up(name: str, ip: str) -> str:
    return f"addr add {ip}/24 dev {name}\nlink set {name} up\n"


@pytest.fixture(scope="session")
def lab() -> Iterator[Lab]:
    if why := why_not():
        pytest.skip(why)
    lab = Lab()
    try:
        yield lab
    finally:
        lab.close()


@pytest.fixture(autouse=True)
def nothing_left(request: pytest.FixtureRequest) -> Iterator[None]:
    """Check after each lab test that no namespace has leftover rules or queues."""
    yield
    if "lab" in request.fixturenames:
        lab: Lab = request.getfixturevalue("lab")
        for node in lab.nodes.values():
            assert node.space.rules() == ""
            assert node.space.queues() == ""
