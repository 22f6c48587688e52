"""The ``netns`` substrate: processes in separate network namespaces, connected by a bridge.

::

    this machine  sb1f2e3d --- clients |                  |
                  10.130.7.1           | bridge, in its   | n1 --- eth0  10.130.7.10 (n1's
                      namespace)
                                       | own namespace    | n2 --- eth0  10.130.7.11 (n2's
                                           namespace)

The bridge has its own namespace because Docker's firewall rules drop bridged traffic in the
machine's default namespace.

The namespaces are anonymous, so each exists only as long as its agent or one of the node's
processes is running. After they exit or ``heal`` kills them, the kernel removes the namespace and
its interfaces.

Without root, the whole test runs in a user namespace, whose network then takes the place of the
machine's in the diagram. See ``runner.rootless``.
"""

from __future__ import annotations

import asyncio
import functools
import hashlib
import socket
import subprocess
from collections.abc import Mapping, Sequence
from typing import final

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import HostError, NotInstalled, Unsupported
from splitbrain.substrates import user_namespace
from splitbrain.substrates.addresses import (
    PORT,
    additional_ports,
    address_of,
    gateway_of,
    reserve_subnet,
)
from splitbrain.substrates.heal import end_labelled
from splitbrain.substrates.packets.client import AGENT_ARGV, netns_prefix
from splitbrain.substrates.packets.testbed import (
    NEW_NETWORK,
    PacketHost,
    PacketTestbed,
    missing_link_faults,
)
from splitbrain.substrates.real.node import LIMITS_UNSUPPORTED
from splitbrain.substrates.real.process import ProcessHost
from splitbrain.substrates.real.testbed import RealOptions, RealSubstrate, gather_all
from splitbrain.substrates.tools.agent import Agent
from splitbrain.substrates.tools.mounts import NO_PERMISSION
from splitbrain.substrates.tools.procfs import find_program

_REQUIRED_PROGRAMS: Mapping[str, str] = {
    "ip": "iproute2",
    "iptables": "iptables",
    "nsenter": "util-linux",
    "unshare": "util-linux",
}
"""The programs that the substrate requires, each with the Debian package that provides it."""


class NamespaceHost(PacketHost, ProcessHost):
    """A node's host: a dedicated network namespace on this machine."""

    @property
    def is_up(self) -> bool:
        return self.instance is not None and self.instance.program_state() == "running"

    async def start_agent(self, log: str) -> int:
        """Create the node's namespace by starting its agent, and return the agent's PID."""
        self._agent = await _start_agent(self._run, f"agent of {self.name}", log)
        self.command_prefix = netns_prefix(self._agent.pid)
        return self._agent.pid


class NetnsTestbed(PacketTestbed[NamespaceHost]):
    """The testbed of the ``netns`` substrate. See ``contracts.testbed.Testbed``."""

    _bridge: Agent | None = None
    _reservation: socket.socket | None = None

    async def _open(self) -> None:
        """Create the bridge and a namespace for each node."""
        run, log = self.run, self.files.log("agents")
        subnet, self._reservation = reserve_subnet(run.label)
        for name in run.spec.nodes:
            address = f"{address_of(subnet, run.spec.nodes, name)}:{PORT}"
            paths = self.files.paths(name, address, additional_ports(address, run.ports))
            self.add(NamespaceHost(name, paths, run))
        # This agent only keeps the namespace alive.
        self._bridge = await _start_agent(run, "bridge", log)
        hosts = [node.host for node in self.nodes.values()]
        pids = await gather_all(host.start_agent(log) for host in hosts)
        ips_by_pid = {pid: host.ip for pid, host in zip(pids, hosts, strict=True)}
        digest = hashlib.sha256(run.label.encode()).hexdigest()[:8]
        ip_program = find_program("ip") or "ip"  # often not on an ordinary user's PATH
        for pid, commands in ip_commands(
            f"sb{digest}", subnet, self._bridge.pid, ips_by_pid
        ).items():
            argv = (*(netns_prefix(pid) if pid else ()), ip_program, "-batch", "-")
            result = await asyncio.to_thread(
                subprocess.run, argv, input="\n".join(commands), capture_output=True, text=True
            )
            if result.returncode:
                problem = " ".join(result.stderr.split())
                raise HostError(f"cannot connect the nodes' network namespaces: {problem}")
        self.make_net(dict.fromkeys(self.nodes, gateway_of(subnet)))
        await gather_all(self.net.set_up_agent(name) for name in self.nodes)
        self.start_event_reader()

    async def _clean_hosts(self) -> None:
        """Kill leftover node processes, unmount the disks, and destroy the namespaces."""
        await asyncio.to_thread(end_labelled, self.run.label)
        await self._unmount_disks()
        await gather_all(node.host.end_agent() for node in self.nodes.values())
        if self._bridge is not None:
            await self._bridge.close()

    async def _disconnect(self) -> None:
        if self._reservation is not None:
            self._reservation.close()


async def _start_agent(run: RunInfo, target: str, log: str) -> Agent:
    return await Agent.start((*NEW_NETWORK, *AGENT_ARGV), run=run, target=target, log=log)


def ip_commands(
    name: str, subnet: str, bridge: int, nodes: Mapping[int, str]
) -> Mapping[int, Sequence[str]]:
    """Return the ``ip`` commands that connect the nodes.

    The result maps a PID to the commands to run in that process's namespace. PID 0 stands for the
    current namespace.

    Args:
        name: the name of the clients' interface in the current namespace.
        subnet: the subnet that contains all addresses.
        bridge: the PID of a process in the bridge's namespace.
        nodes: each node's address, keyed by the PID of a process in its namespace.
    """
    gateway, length = gateway_of(subnet), subnet.partition("/")[2]
    bridge_commands = ["link add bridge type bridge", "link set bridge up"]
    commands: dict[int, Sequence[str]] = {
        0: (
            f"link add {name} type veth peer name clients netns {bridge}",
            f"address add {gateway}/{length} dev {name}",
            f"link set {name} up",
        ),
        bridge: bridge_commands,
    }
    for number, (pid, ip) in enumerate(nodes.items(), 1):
        bridge_commands.append(f"link add n{number} type veth peer name eth0 netns {pid}")
        commands[pid] = (
            "link set lo up",
            f"address add {ip}/{length} dev eth0",
            "link set eth0 up",
            f"route add default via {gateway}",
        )
    for interface in ("clients", *(f"n{number}" for number in range(1, len(nodes) + 1))):
        bridge_commands += [f"link set {interface} master bridge", f"link set {interface} up"]
    return commands


@functools.cache
def _missing(*, needs_user_namespace: bool) -> Mapping[Fault, str]:
    """Return the unavailable faults. The result is cached because probing starts a process."""
    prefix: Sequence[str] = ()
    if needs_user_namespace:
        if reason := user_namespace.why_forbidden():
            return dict.fromkeys(Fault, reason)
        prefix = user_namespace.IN_USER_NAMESPACE
    limit_faults = dict.fromkeys((Fault.CPU, Fault.OOM), LIMITS_UNSUPPORTED)
    return {**missing_link_faults(prefix), **limit_faults}


def _missing_programs() -> str:
    """Return a message that names the required programs that are not installed, or ""."""
    programs = [program for program in _REQUIRED_PROGRAMS if find_program(program) is None]
    if not programs:
        return ""
    packages = dict.fromkeys(_REQUIRED_PROGRAMS[program] for program in programs)
    return (
        f"--on netns requires programs that were not found: {', '.join(programs)}. "
        f"Install them with: sudo apt install {' '.join(packages)}"
    )


@final
class NetnsSubstrate(RealSubstrate):
    """Runs nodes as local processes with separate IP addresses. It needs neither root nor Docker."""

    name = "netns"

    @property
    def missing_here(self) -> Mapping[Fault, str]:
        """The faults that are unavailable because of the kernel or the user's privileges."""
        if reason := _missing_programs():
            return dict.fromkeys(Fault, reason)
        return _missing(needs_user_namespace=user_namespace.is_needed())

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Check the prerequisites and return an empty mapping, since no option rules out a fault.

        Raises:
            NotInstalled: a program needed to create namespaces is missing.
            Unsupported: the user is not root, and the system forbids user namespaces.
        """
        if reason := _missing_programs():
            raise NotInstalled(reason)
        if user_namespace.is_needed() and (reason := user_namespace.why_forbidden()):
            raise Unsupported(reason)
        return {}

    def why_no_mounts(self, spec: TestSpec) -> str | None:
        reason = super().why_no_mounts(spec)
        if reason == NO_PERMISSION and user_namespace.is_needed():
            return None  # the test's process will have its own mount namespace
        return reason

    async def _testbed(self, run: RunInfo) -> NetnsTestbed:
        return NetnsTestbed(run, keep_data=RealOptions.from_spec(run.spec).keep_data)


SUBSTRATES = {"netns": NetnsSubstrate}
OPTIONS = RealOptions.declarations()
