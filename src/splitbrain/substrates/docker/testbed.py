"""Testbeds of ``docker``, with containers that are created for the run."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TypeVar

from docker import DockerClient
from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import HostError
from splitbrain.substrates.addresses import (
    PORT,
    address_of,
    free_subnets,
    further_ports,
    gateway_of,
    routes,
    split_address,
)
from splitbrain.substrates.docker.engine import RUN, Engine, EngineEvents, labels, object_name
from splitbrain.substrates.docker.image import Step, ensure_image, image_tag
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
)
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.packets.client import Agent
from splitbrain.substrates.packets.testbed import PacketTestbed
from splitbrain.substrates.real.node import Paths
from splitbrain.substrates.real.testbed import ReservedPort, gather_all

_TRIES = 8

_LOG = logging.getLogger("splitbrain.docker")

C = TypeVar("C", bound=ContainerHost)


class _StepLog:
    """Logs once that an image is being built, and every note of the build."""

    def __init__(self, tag: str) -> None:
        self._tag = tag

    def __call__(self, step: Step) -> None:
        if self._tag:
            _LOG.warning(
                "building the image %s for the nodes, which takes a few minutes, once (splitbrain "
                "image "
                "build shows each step)",
                self._tag,
            )
            self._tag = ""
        if step.name == "note":
            _LOG.warning("%s", step.words)


def find_image(client: DockerClient, options: DockerOptions, needs: Mapping[str, str]) -> str:
    """The image that a run needs, built if it is missing; empty if the run needs none.

    Raises:
        HostError: it cannot be built.
    """
    name = options.attached or options.image
    if name and agents_on_host(options.packets):
        return ""
    packages = () if name else tuple(needs.values())
    return ensure_image(client, packages=packages, on_step=_StepLog(image_tag(packages))).tag


class DockerTestbed(PacketTestbed[C]):
    """The base of testbeds with containers, created for the run or existing ones.

    Args:
        client: of the engine; closed with the testbed.
        image: for nodes, and for the helper containers of agents; see ``find_image``.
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
        """Start an agent on this machine if we are root, else in a helper container."""
        argv = agent_argv(
            container,
            pid,
            image="" if agents_on_host(self._options.packets) else self._image,
            container_labels=labels(self.run.label, node),
        )
        log = self.files.log("agents")
        return await Agent.start(argv, run=self.run, target=f"agent of {node}", log=log)

    def _subscribe(self, **filters: Sequence[str]) -> None:
        """Subscribe to the engine's events about these containers."""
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
    """A network, and for each node a container with an agent in its network namespace."""

    def __init__(
        self, run: RunInfo, options: DockerOptions, client: DockerClient, image: str
    ) -> None:
        super().__init__(run, options, client, image)
        self._ports: dict[
            str, ReservedPort
        ] = {}  # published ports, by the address to which each leads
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
        """Create the network; returns its subnet, which no other network of the engine may have."""
        label, problem = self.run.label, ""
        name = object_name(label)
        url, undo = self.engine.url, "remove-network"
        act = self.run.intend("make-network", name, engine=url, undo=undo)
        api = self.engine.client.api
        used_subnets = await asyncio.to_thread(routes)
        for subnet, _ in zip(free_subnets(label, used_subnets), range(_TRIES), strict=False):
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
        raise HostError(f"cannot create a network in Docker at {api.base_url}: {problem}")

    def _make_host(self, name: str, subnet: str) -> CreatedContainer:
        files = Path(self.files.sockets) / name
        ip = address_of(subnet, self.run.spec.nodes, name)
        address = f"{ip}:{PORT}"
        other_ports = further_ports(address, self.run.ports)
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
        """The node's address, or with ``publish=true`` the port of 127.0.0.1 that leads there."""
        address = super().client_address(node, near=near, port=port)
        return f"127.0.0.1:{self._ports[address].number}" if address in self._ports else address

    async def _clean_hosts(self) -> None:
        try:
            if self._options.keep_data:
                await gather_all(
                    node.host.copy_data(self.files.data(name))
                    for name, node in self.nodes.items()
                    if node.host.container and node.host.disk is None
                )
        finally:
            await super()._clean_hosts()
            await gather_all(
                node.host.unmount_disk(keep=self._options.keep_data)
                for node in self.nodes.values()
            )
            if self._network is not None:
                id_, act = self._network
                await self.engine.call("remove_network", id_)
                self.run.journal.undone(act)
                self._network = None

    async def _disconnect(self) -> None:
        for port in self._ports.values():
            port.close()
        await super()._disconnect()
