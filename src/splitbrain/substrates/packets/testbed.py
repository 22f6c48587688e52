"""Base classes for testbeds in which each node has its own IP address and an agent.

A new substrate of this kind needs two subclasses. Its ``PacketHost`` launches and observes a node.
Its ``PacketTestbed`` creates the hosts and passes the client addresses to ``make_net``.
"""

from __future__ import annotations

import abc
import json
import subprocess
from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.option import option, split_list
from splitbrain.contracts.option_values import invalid_value
from splitbrain.contracts.testbed import RunInfo
from splitbrain.substrates.addresses import PORT, split_address
from splitbrain.substrates.packets.client import AGENT_ARGV, missing_faults
from splitbrain.substrates.packets.net import PacketNet
from splitbrain.substrates.real.node import Host
from splitbrain.substrates.real.testbed import RealOptions, RealTestbed
from splitbrain.substrates.tools.agent import Agent

_PORT_MAX = 65_535

NEW_NETWORK = ("unshare", "--net")
"""The command prefix that creates a new network namespace."""

LINK_FAULTS = (
    Fault.PARTITION,
    Fault.ONE_WAY,
    Fault.CLIENT_LINKS,
    Fault.DELAY,
    Fault.RATE,
    Fault.LOSS,
    Fault.DUPLICATION,
    Fault.REORDERING,
    Fault.CORRUPTION,
)
"""The faults that need an agent."""


def missing_link_faults(prefix: Sequence[str] = ()) -> Mapping[Fault, str]:
    """Return the link faults that are unavailable on this machine, with the reason for each.

    This starts an agent in a new network namespace, which requires root, or a ``prefix`` for the
    command that provides the privileges.
    """
    argv = (*prefix, *NEW_NETWORK, *AGENT_ARGV)
    request = b'{"n":1,"verb":"hello"}\n'
    try:
        result = subprocess.run(
            argv, input=request, capture_output=True, timeout=20, check=False
        )
        return missing_faults(json.loads(result.stdout.splitlines()[0])["ok"])
    except (OSError, ValueError, IndexError, KeyError, subprocess.TimeoutExpired) as error:
        reason = (
            f"cannot start a test agent in a new network namespace ({error}). Network faults "
            "require the unshare program and the CAP_SYS_ADMIN and CAP_NET_ADMIN "
            "capabilities"
        )
        return dict.fromkeys(LINK_FAULTS, reason)


class PortOptions(RealOptions, owner="docker, ssh"):
    port: int | str | None = option(
        None,
        f"Port that the nodes listen on. The default is {PORT} on SSH hosts, and the exposed "
        "port for existing containers. Containers can have one port each, as in 7001,7002.",
    )

    @property
    def ports(self) -> tuple[int, ...]:
        """The numbers in ``port``, where 0 stands for the default."""
        items = split_list(0 if self.port is None else self.port)
        if not items or not all(item.isdecimal() and int(item) <= _PORT_MAX for item in items):
            raise invalid_value("port", self.port, f"expected an integer from 0 to {_PORT_MAX}")
        return tuple(map(int, items))


class PacketHost(Host):
    """The host of a node that has its own IP address. See ``packets.net.PacketNode``."""

    _agent: Agent | None = None

    @property
    def ip(self) -> str:
        """The source address of the node's packets."""
        return split_address(self.paths.address)[0]

    @property
    @abc.abstractmethod
    def is_up(self) -> bool:
        """Whether the kernel shows the node as running and not paused."""

    @property
    def agent(self) -> Agent | None:
        """The agent in the node's network namespace, or None."""
        return self._agent if self._agent is not None and self._agent.alive else None

    async def end_agent(self) -> None:
        if self._agent is not None:
            await self._agent.close()
            self._agent = None


P = TypeVar("P", bound=PacketHost)


class PacketTestbed(RealTestbed[P]):
    """The base class of testbeds that inject link faults at the packet level."""

    net: PacketNet

    def __init__(self, run: RunInfo, *, keep_data: bool) -> None:
        super().__init__(run, keep_data=keep_data)
        self._has_net = False

    def make_net(
        self,
        client_ips: Mapping[str, str],
        *,
        same_clock: bool = True,
        exempt_ports: Sequence[int] = (),
        networks: Callable[[str], Mapping[str, str]] | None = None,
    ) -> None:
        """Create the network between all nodes. See ``PacketNet`` for the arguments."""
        self.net = PacketNet(
            {name: node.host for name, node in self.nodes.items()},
            client_ips=client_ips,
            run=self.run,
            random=self.random,
            same_clock=same_clock,
            exempt_ports=exempt_ports,
            networks=networks,
        )
        self._has_net = True

    async def _end_links(self) -> None:
        if self._has_net:
            try:
                # Updates the journal (rules end with the agents anyway)
                await self.net.heal(None)
            finally:
                await self.net.close()
