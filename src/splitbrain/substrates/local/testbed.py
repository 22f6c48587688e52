"""The testbed of the ``local`` substrate, in which nodes are local processes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping
from typing import Literal, final

from splitbrain.contracts.fault import Fault
from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import (
    DiagnosesLinks,
    DiagnosesMachine,
    DoctorRow,
)
from splitbrain.contracts.testbed import Links, Program, RunInfo, site_of
from splitbrain.env.platforms import is_linux, require_platform
from splitbrain.errors import HostError, RequestError
from splitbrain.substrates.heal import end_labelled
from splitbrain.substrates.interpreter import interpreter_problem
from splitbrain.substrates.local.diagnosis import Traffic, likely_cause, listens_for_udp
from splitbrain.substrates.local.links import (
    CUT_MODES,
    PACKET_FAULTS_UNSUPPORTED,
    LocalNet,
    open_site_proxies,
    proxy_name,
)
from splitbrain.substrates.proxy import LinkSpec
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.real.links import CLIENT, Link
from splitbrain.substrates.real.node import LIMITS_UNSUPPORTED
from splitbrain.substrates.real.process import ProcessHost, ProcessInstance
from splitbrain.substrates.real.testbed import (
    HOST,
    RealOptions,
    RealSubstrate,
    RealTestbed,
    ReservedPort,
    RunFiles,
)

_PROXY_FAULTS = (Fault.PARTITION, Fault.ONE_WAY, Fault.DELAY, Fault.RATE, Fault.CLIENT_LINKS)


class LocalOptions(RealOptions, owner="local"):
    proxies: bool = option(
        True, "Route traffic between nodes through proxies. Network faults require them."
    )
    clients: Literal["cut"] | None = option(
        None,
        "Set clients=cut to route client connections through proxies, so that network faults "
        "can also affect them. By default, clients connect to the nodes directly.",
    )
    cut_mode: str = option(
        "mixed",
        "How a partition affects TCP connections: 'hold' keeps them open but holds back "
        "their data, 'reset' closes them, and 'mixed' chooses one of the two at random for "
        "each partition.",
        one_of=CUT_MODES,
    )
    port_base: int | None = option(
        None,
        "Port of the first node. The other nodes use consecutive ports after it. By "
        "default, any free ports are used.",
        between=(1024, 65535),
    )

    def validate(self, spec: TestSpec) -> None:
        if self.clients and not self.proxies:
            raise RequestError(
                "the options clients=cut and proxies=false cannot be used together. Remove "
                "one of them"
            )
        if spec.topology and not self.proxies:
            raise RequestError(
                f"--topology {spec.topology} needs proxies to add latency between data "
                "centers, but the proxies are disabled. Remove --topology or the option "
                "proxies=false",
                setting="topology",
            )
        if self.port_base and not 1024 <= self.port_base <= 65536 - len(spec.nodes):
            raise RequestError(
                f"invalid value {self.port_base} for option port-base: expected a port from "
                f"1024 to {65536 - len(spec.nodes)}, to leave room for {len(spec.nodes)} "
                "nodes",
                option="port-base",
            )


class LocalHost(ProcessHost):
    """The host of a node whose process listens on the loopback interface.

    Args:
        ports: the node's reserved ports by name. The main port has the empty name.
    """

    def __init__(
        self, name: str, ports: Mapping[str, ReservedPort], files: RunFiles, run: RunInfo
    ) -> None:
        addresses = {port: f"{HOST}:{reserved.number}" for port, reserved in ports.items()}
        super().__init__(name, files.paths(name, addresses.pop(""), addresses), run)
        self._ports = ports

    async def launch(self, program: Program, environment: Mapping[str, str]) -> ProcessInstance:
        """Check that the node's ports are free, then start the program."""
        for port in self._ports.values():
            port.check_free(self.name)
        return await super().launch(program, environment)


class LocalTestbed(RealTestbed[LocalHost], DiagnosesLinks):
    """The testbed of the ``local`` substrate. See ``contracts.testbed.Testbed``."""

    net: LocalNet

    def __init__(self, run: RunInfo, options: LocalOptions) -> None:
        super().__init__(run, keep_data=options.keep_data)
        self._options = options
        self._ports: dict[str, dict[str, ReservedPort]] = {}
        self._proxies: Proxies | None = None
        self._site_ports: Mapping[Link, int] = {}
        self._has_given_links = False

    async def _open(self) -> None:
        """Reserve ports for all nodes, and start the proxies."""
        options, run = self._options, self.run
        for number, name in enumerate(run.spec.nodes):
            own_port = ReservedPort(options.port_base + number if options.port_base else 0)
            self._ports[name] = {"": own_port, **{port: ReservedPort() for port in run.ports}}
            self.add(LocalHost(name, self._ports[name], self.files, run))
        self.start_event_reader()
        ports: Mapping[Link, Mapping[str, int]] = {}
        if options.proxies:
            self._proxies = await Proxies.start(run, self.files.log("proxies"))
            links: list[Link] = [(a, b) for a in self.nodes for b in self.nodes if a != b]
            if options.clients:
                links += [(CLIENT, node) for node in self.nodes]
            specs = [
                LinkSpec(name=proxy_name(link, name), port=port.number, parses=run.parses_calls)
                for link in links
                for name, port in self._ports[link[1]].items()
            ]
            opened = await self._proxies.open(specs, self.random.draw("proxies") >> 12)
            ports = {
                link: {name: opened[proxy_name(link, name)] for name in self._ports[link[1]]}
                for link in links
            }
        self.net = LocalNet(
            self.nodes, self._proxies, ports, run=run, random=self.random, mode=options.cut_mode
        )
        if run.spec.topology and self._proxies is not None:
            await self.net.apply_distances()
            addresses = {name: self.client_address(name) for name in self.nodes}
            self._site_ports = await open_site_proxies(self._proxies, run.spec, addresses)

    def links(self, node: str) -> Links:
        """Return the proxy address that ``node`` uses to reach each of the other nodes."""
        self._has_given_links = True

        def addresses_at(port: str) -> Mapping[str, str]:
            return {
                name: self._address((node, name), port) for name in self.nodes if name != node
            }

        return Links(addresses_at(""), {port: addresses_at(port) for port in self.run.ports})

    async def diagnose_links(self) -> str:
        """Return the likely reason why the nodes cannot reach each other, or "" if there is no clue."""
        nodes = self.nodes
        links = [(a, b) for a in nodes for b in nodes if a != b]
        uses_proxies = self._proxies is not None and self._has_given_links
        if not (links and uses_proxies) or any(node.controllable for node in nodes.values()):
            return ""
        counts = await self.net.proxy_counts()
        link_counts = [
            counts[proxy_name(link, port)] for link in links for port in self._ports[link[1]]
        ]
        states = [node.state() for node in nodes.values()]
        traffic = Traffic(
            udp_nodes=await asyncio.to_thread(self._udp_nodes),
            used_links=len(links) - len(await self.net.undialled(tuple(links))),
            closed_connections=sum(count.connections - count.open for count in link_counts),
            is_disturbed=self.net.has_had_faults
            or any(node.has_been_paused for node in nodes.values())
            or any(state.incarnation > 1 or state.status != "running" for state in states),
        )
        return likely_cause(traffic)

    def _udp_nodes(self) -> tuple[str, ...]:
        return tuple(
            name
            for name, ports in self._ports.items()
            if listens_for_udp(
                self.nodes[name].host.pids(), {port.number for port in ports.values()}
            )
        )

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        """Return the address for clients: a proxy if ``clients=cut``, or else the node itself.

        Clients at another site go through an additional proxy, which exists only for the node's
        main port.
        """
        site_port = (
            self._site_ports.get((site_of(self.run.spec, near), node))
            if near and not port
            else None
        )
        if site_port is not None:
            return f"{HOST}:{site_port}"
        return self._address((CLIENT, self.node(node).name), port)

    def _address(self, link: Link, port: str) -> str:
        proxy = self.net.port(link, port)
        return f"{HOST}:{proxy or self._ports[link[1]][port].number}"

    async def _end_links(self) -> None:
        with contextlib.suppress(Exception):
            await self.net.heal()  # updates the journal (faults end with the proxies anyway)
        if self._proxies is not None:
            await self._proxies.close()

    async def _clean_hosts(self) -> None:
        """Kill leftover node processes and unmount the disks."""
        if is_linux():
            await asyncio.to_thread(end_labelled, self.run.label)
        await self._unmount_disks()

    async def _disconnect(self) -> None:
        for ports in self._ports.values():
            for port in ports.values():
                port.close()


@final
class LocalSubstrate(RealSubstrate, DiagnosesMachine):
    """Runs nodes as processes on this machine. It requires neither root nor Docker.

    Example::

        substrate = LocalSubstrate()

        async def main() -> None:
            testbed = await substrate.open(run_info)
            await testbed.node("n1").start(Program(name="toy", argv=("python3", "toy.py")))
            await testbed.close()

        substrate.run(main)
    """

    name = "local"

    @property
    def missing_here(self) -> Mapping[Fault, str]:
        """The unsupported faults: those on individual packets, and CPU and memory limits."""
        packets = (Fault.LOSS, Fault.DUPLICATION, Fault.REORDERING, Fault.CORRUPTION)
        return {
            **dict.fromkeys(packets, PACKET_FAULTS_UNSUPPORTED),
            **dict.fromkeys((Fault.CPU, Fault.OOM), LIMITS_UNSUPPORTED),
        }

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the faults that this test's options rule out, each with a remedy.

        Raises:
            RequestError: a substrate option is invalid.
        """
        options = LocalOptions.from_spec(spec)
        if options.clients:
            return {}
        if options.proxies:
            return {
                Fault.CLIENT_LINKS: "clients connect to the nodes directly. Add --option clients=cut"
            }
        return dict.fromkeys(
            _PROXY_FAULTS,
            "network faults require proxies, which are disabled. Remove --option proxies=false",
        )

    def doctor_rows(self) -> list[DoctorRow]:
        from splitbrain.substrates.local.doctor import local_rows  # runs do not need it

        return local_rows()

    async def _testbed(self, run: RunInfo) -> LocalTestbed:
        if not run.spec.has_endpoints:
            require_platform("starting nodes with --on local")
        if problem := interpreter_problem():
            raise HostError(f"--on local cannot start nodes, because {problem}")
        return LocalTestbed(run, LocalOptions.from_spec(run.spec))
