"""The base class of Docker testbeds, and the testbed that creates its own containers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypeVar

from docker import DockerClient
from splitbrain.contracts.fence import OwnAddresses
from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import HostError
from splitbrain.substrates.addresses import (
    PORT,
    additional_ports,
    address_of,
    free_subnets,
    gateway_of,
    routes,
    split_address,
)
from splitbrain.substrates.docker.engine import RUN, Engine, EngineEvents, labels, object_name
from splitbrain.substrates.docker.image import BuildStep, ensure_image, image_tag
from splitbrain.substrates.docker.node import (
    CONFIG,
    CONTROL,
    DATA,
    EVENTS,
    ContainerHost,
    ContainerSettings,
    CreatedContainer,
    agent_argv,
    agents_on_host,
    clock_agent_argv,
)
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.packets.testbed import PacketTestbed
from splitbrain.substrates.real.node import Paths
from splitbrain.substrates.real.testbed import ReservedPort, gather_all
from splitbrain.substrates.tools.agent import Agent

_SUBNET_ATTEMPTS = 8

_LOG = logging.getLogger("splitbrain.docker")

C = TypeVar("C", bound=ContainerHost)


class _StepLog:
    """Logs one message when an image build starts, followed by any notes from the build."""

    def __init__(self, tag: str) -> None:
        self._tag = tag

    def __call__(self, step: BuildStep) -> None:
        if self._tag:
            _LOG.warning(
                "building the Docker image %s for the nodes. This takes a few minutes, but "
                "only the first time. To watch the progress, build the image separately with "
                "'splitbrain image build'",
                self._tag,
            )
            self._tag = ""
        if step.name == "note":
            _LOG.warning("%s", step.words)


def find_image(client: DockerClient, options: DockerOptions, needs: Mapping[str, str]) -> str:
    """Return the image for a run, building it if needed, or "" if the run needs no image.

    Raises:
        HostError: the image cannot be built.
    """
    has_custom_image = options.attached or options.image
    if has_custom_image and agents_on_host(options.packets):
        return ""
    packages = () if has_custom_image else tuple(needs.values())
    return ensure_image(client, packages=packages, on_step=_StepLog(image_tag(packages))).tag


class DockerTestbed(PacketTestbed[C]):
    """The base class of testbeds whose nodes are containers, whether new or existing.

    Args:
        client: the Docker client, which is closed with the testbed.
        image: the image for nodes and for the agents' helper containers. See ``find_image``.
    """

    def __init__(
        self, run: RunInfo, options: DockerOptions, client: DockerClient, image: str
    ) -> None:
        super().__init__(run, keep_data=options.keep_data)
        self.engine = Engine(client)
        self._options = options
        self._image = image
        self._engine_events: EngineEvents | None = None

    async def start_agent(self, node: str, container: str, pid: int) -> Agent:
        """Start an agent, directly on this machine if possible, or else in a helper container."""
        argv = agent_argv(
            container,
            pid,
            image=self._agent_image,
            container_labels=labels(self.run.label, node),
        )
        log = self.files.log("agents")
        return await Agent.start(argv, run=self.run, target=f"agent of {node}", log=log)

    async def start_clock_agent(self, node: str, log: str) -> Agent:
        container_labels = labels(self.run.label, node)
        argv = clock_agent_argv(image=self._agent_image, container_labels=container_labels)
        return await Agent.start(argv, run=self.run, target=f"clock agent of {node}", log=log)

    async def own_addresses(self) -> OwnAddresses:
        """Add the other networks of the containers, and their published ports."""
        own = await super().own_addresses()
        hosts, ports = set(own.hosts), set(own.ports)
        for node in self.nodes.values():
            details = await self.engine.call("inspect_container", node.host.container)
            settings = details["NetworkSettings"]
            for network in (settings.get("Networks") or {}).values():
                hosts.update(filter(None, map(network.get, ("IPAddress", "GlobalIPv6Address"))))
            for bindings in (settings.get("Ports") or {}).values():
                ports.update(int(binding["HostPort"]) for binding in bindings or ())
        return own._replace(hosts=frozenset(hosts), ports=frozenset(ports))

    def process_connections(self) -> Mapping[int, str]:
        """Leave out splitbrain's own requests to Docker."""
        connections = super().process_connections().items()
        return {inode: to for inode, to in connections if not to.endswith("/docker.sock")}

    @property
    def _agent_image(self) -> str:
        return "" if agents_on_host(self._options.packets) else self._image

    def _subscribe(self, **filters: Sequence[str]) -> None:
        """Subscribe to Docker's events for the containers that match the filters."""
        self._engine_events = EngineEvents(self.engine, filters, self._on_event)

    def _on_event(self, container: str, action: str, attributes: Mapping[str, str]) -> None:
        for node in self.nodes.values():
            if node.host.container == container:
                node.host.on_event(action, attributes)

    async def _clean_hosts(self) -> None:
        await gather_all(node.host.remove() for node in self.nodes.values())

    async def _disconnect(self) -> None:
        if self._engine_events is not None:
            await self._engine_events.close()
        self.engine.close()


class CreatedTestbed(DockerTestbed[CreatedContainer]):
    """A testbed that creates a network, and a container and an agent for each node."""

    def __init__(
        self, run: RunInfo, options: DockerOptions, client: DockerClient, image: str
    ) -> None:
        super().__init__(run, options, client, image)
        self._ports: dict[str, ReservedPort] = {}  # published ports, keyed by node address
        self._network: tuple[str, int] | None = None

    async def _open(self) -> None:
        """Create the network, the volumes and the files for the containers."""
        subnet = await self._make_network()
        for name in self.run.spec.nodes:
            self.add(self._make_host(name, subnet))
        self.make_net(dict.fromkeys(self.nodes, gateway_of(subnet)))
        self._subscribe(label=[f"{RUN}={self.run.label}"])
        await gather_all(node.host.prepare() for node in self.nodes.values())
        self.start_event_reader()

    async def _make_network(self) -> str:
        """Create the network with a subnet that Docker is not yet using, and return the subnet."""
        label, problem = self.run.label, ""
        name = object_name(label)
        url, undo = self.engine.url, "remove-network"
        act = self.run.intend("make-network", name, engine=url, undo=undo)
        api = self.engine.client.api
        used_subnets = await asyncio.to_thread(routes)
        for subnet, _ in zip(
            free_subnets(label, used_subnets), range(_SUBNET_ATTEMPTS), strict=False
        ):
            pool = {"Subnet": subnet, "Gateway": gateway_of(subnet)}
            try:
                created = await self.engine.call(
                    "create_network",
                    name,
                    driver="bridge",
                    ipam={"Driver": "default", "Config": [pool]},
                    labels=dict(labels(label)),
                )
            except HostError as error:
                problem = str(error)
                if "overlap" not in problem:
                    break
                continue
            self._network = (str(created["Id"]), act)
            self.run.journal.done(act, id=created["Id"], subnet=subnet)
            return subnet
        self.run.journal.undone(act)
        raise HostError(
            f"cannot create a Docker network on the engine at {api.base_url}: {problem}"
        )

    def _make_host(self, name: str, subnet: str) -> CreatedContainer:
        files = Path(self.files.sockets) / name
        ip = address_of(subnet, self.run.spec.nodes, name)
        address = f"{ip}:{PORT}"
        other_ports = additional_ports(address, self.run.ports)
        addresses = (address, *other_ports.values()) if self._options.publish else ()
        published = {endpoint: ReservedPort() for endpoint in addresses}
        self._ports |= published
        paths = Paths(
            address=address,
            ports=other_ports,
            data_dir=DATA,
            config_dir=CONFIG,
            control_path=CONTROL,
            events_path=EVENTS,
            log=self.files.log(name),
            events=self.files.events(name),
            control_file=str(files / "run" / "control"),
        )
        settings = ContainerSettings(
            image=self._options.image or self._image,
            network=object_name(self.run.label),
            memory=self._options.memory_limit,
            cpus=self._options.cpus,
            files=str(files),
            data=self.files.data(name),
            published={
                split_address(at)[1]: reserved.number for at, reserved in published.items()
            },
        )
        return CreatedContainer(name, paths, self, settings)

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        """Return the node's address, or its published port on 127.0.0.1 if ``publish=true``."""
        address = super().client_address(node, near=near, port=port)
        return f"127.0.0.1:{self._ports[address].number}" if address in self._ports else address

    async def _clean_hosts(self) -> None:
        volumes = {
            name: node.host
            for name, node in self.nodes.items()
            if node.host.container and node.host.disk is None
        }
        try:
            if self._options.keep_data:
                await gather_all(
                    host.copy_data(self.files.data(name)) for name, host in volumes.items()
                )
            await self._fetch_failed_data(
                {name: host.pack_data for name, host in volumes.items()}
            )
        finally:
            await super()._clean_hosts()
            await self._unmount_disks()
            if self._network is not None:
                id_, act = self._network
                await self.engine.call("remove_network", id_)
                self.run.journal.undone(act)
                self._network = None

    async def _disconnect(self) -> None:
        for port in self._ports.values():
            port.close()
        await super()._disconnect()
