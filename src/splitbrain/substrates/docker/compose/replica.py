"""Creates and removes the Docker objects of a copied project."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Network
from pathlib import Path
from typing import Any, Final

from docker import DockerClient
from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import CannotError, HostError, NodeFailed
from splitbrain.substrates.addresses import free_subnets, gateway_of, routes
from splitbrain.substrates.docker.compose import namespace
from splitbrain.substrates.docker.compose.config import Project, ServiceMount
from splitbrain.substrates.docker.compose.container import Container
from splitbrain.substrates.docker.compose.firewall import ServiceFirewall, joining
from splitbrain.substrates.docker.compose.packet_log import PacketLog
from splitbrain.substrates.docker.compose.router import Router
from splitbrain.substrates.docker.compose.tracing import TracedContainer
from splitbrain.substrates.docker.compose.volumes import Volumes
from splitbrain.substrates.docker.engine import Engine, labels, object_name
from splitbrain.substrates.docker.heal import remove_labelled
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.docker.testbed import find_image
from splitbrain.substrates.real.testbed import gather_all
from splitbrain.substrates.tools.child import spawn
from splitbrain.substrates.tools.private import make_private, private_path, remove_private

_SUBNET_ATTEMPTS: Final = 20
_DEAD_END: Final = 9
_BUILD_S: Final = 3600.0
_NAMESPACE_POLLS: Final = 1200


class ProjectReplica:
    """One copy of a project. Call ``build``, then ``open``, and always ``close``.

    Args:
        nodes: the service of each container.

    Attributes:
        templates: Docker's description of the container that Compose creates for each service.
        containers: the container of each node. The caller creates, starts and removes them.
        firewalls: the firewall of each node.
        packet_logs: what each firewall has logged.
    """

    router: Router

    def __init__(
        self, client: DockerClient, project: Project, nodes: Mapping[str, str], run: RunInfo
    ) -> None:
        self._engine = Engine(client)
        self._project = project
        self._nodes = nodes
        self._run = run
        self._name = object_name(run.label).lower().replace(".", "-").replace("_", "-")
        self._logs = Path(run.directory or "") / "logs"
        self._directory = private_path("compose", run.label)
        self._acts: list[int] = []
        self._image = ""
        self.templates: dict[str, Any] = {}
        self.containers: dict[str, TracedContainer] = {}
        self.firewalls: dict[str, ServiceFirewall] = {}
        self.packet_logs: dict[str, PacketLog] = {}
        self.volumes = Volumes(self._engine, run.label)

    async def build(self) -> None:
        """Have Compose build or pull the images, and create the templates."""
        run, engine = self._run, self._engine
        self._project.report_changes(is_sweep=True)
        self._image = await asyncio.to_thread(find_image, engine.client, DockerOptions(), {})
        self._acts = [
            run.intend("copy-project", self._name, engine=engine.url, undo="remove-container"),
            run.intend("make-directory", self._directory, undo="remove-directory"),
        ]
        make_private(self._directory, run.label)
        file = Path(self._directory) / "compose.json"
        log = self._logs / "compose.log"
        compose = (*self._project.command, "-p", self._name, "-f", str(file))
        with self._project.build_plan(self._name, labels(run.label)) as (content, groups):
            file.write_text(json.dumps(content))
            for group in groups:
                await run_compose((*compose, "build", *group), run, log)
        file.write_text(json.dumps(self._project.templates(self._name, labels(run.label))))
        await run_compose((*compose, "up", "--no-start"), run, log)
        for service in self._project.services:
            name = f"{self._name}-{service}"
            self.templates[service] = await engine.call("inspect_container", name)

    async def open(self, proxied: Collection[tuple[str, str]]) -> None:
        """Create the network and the volumes, given the callers and callees that use the proxy."""
        directory = Path(self._directory) / "router"
        volumes = self.volumes
        subnet = await make_internal_network(self._engine, self._name, self._run.label)
        router = Router(subnet, list(self._nodes), directory)
        self.router = router
        mounts = await volumes.replace({node: self._mounts(node) for node in self._nodes})
        config = self._own_config(namespace.COMMAND, router.prepare(list(proxied)))
        routing = self._container("_router", self._attach(config, router.own_address))
        keeper_config = self._own_config(("sleep", "infinity"), volumes.keeper_config())
        await gather_all(
            [
                _start_namespace(routing, router.namespace),
                volumes.open(self._container("_volumes", keeper_config)),
                *(self._start_firewall(node, proxied) for node in self._nodes),
            ]
        )
        for node in self._nodes:
            config, log = self._config(node, mounts[node]), self._logs / f"{node}.log"
            self.containers[node] = TracedContainer(
                self._engine, node, f"{self._name}.{node}", config, log
            )
            self.containers[node].before_start = partial(volumes.check_sources, node)

    def trace(self, node: str) -> str:
        """Report a node's changes to files. Return the socket for them, or "" if that is impossible."""
        directory = Path(self._directory) / f"files{self.router.nodes.index(node)}"
        return self.containers[node].trace(directory, self._image)

    async def _start_firewall(self, node: str, proxied: Collection[tuple[str, str]]) -> None:
        template = self.templates[self._nodes[node]]
        directory = Path(self._directory) / str(self.router.nodes.index(node))
        extra_hosts = template["HostConfig"].get("ExtraHosts") or ()
        firewall = ServiceFirewall(self.router, directory, extra_hosts)
        self.firewalls[node] = firewall
        uses_proxy = any(caller == node for caller, _ in proxied)
        names = self._hosts(node, proxied)
        host = firewall.prepare(names, template["HostConfig"], uses_proxy=uses_proxy)
        config = self._own_config(namespace.COMMAND, host)
        hostname = template["Config"]["Hostname"]
        config["Hostname"] = node if template["Id"].startswith(hostname) else hostname
        firewall.names |= {config["Hostname"].lower(), "localhost"}
        config["Domainname"] = template["Config"].get("Domainname", "")
        config = self._attach(config, self.router.address(node))
        await _start_namespace(self._container(f"_firewall.{node}", config), firewall.namespace)
        self.packet_logs[node] = PacketLog(
            await asyncio.to_thread(firewall.namespace.new_socket)
        )

    def _container(self, name: str, config: Mapping[str, Any]) -> Container:
        log = self._logs / f"{name}.log"
        return Container(self._engine, name, f"{self._name}.{name}", config, log)

    def _own_config(self, command: Sequence[str], host: Mapping[str, Any]) -> dict[str, Any]:
        return own_config(self._image, self._run.label, command, host)

    def _attach(self, config: Mapping[str, Any], address: str) -> dict[str, Any]:
        endpoint = {"IPAMConfig": {"IPv4Address": address}}
        return {
            **config,
            "HostConfig": {**config["HostConfig"], "NetworkMode": self._name},
            "NetworkingConfig": {"EndpointsConfig": {self._name: endpoint}},
        }

    def _mounts(self, node: str) -> list[ServiceMount]:
        """Return all mounts of a node. Its template adds secrets, configs and the image's volumes."""
        service = self._nodes[node]
        template = self.templates[service]
        mounts = {mount.target: mount for mount in self._project.services[service].mounts}
        in_memory = template["HostConfig"].get("Tmpfs") or ()
        for entry in template["Mounts"]:
            target = os.path.normpath(entry["Destination"])
            if entry["Type"] == "bind":
                mounts[target] = ServiceMount("bind", entry["Source"], target, not entry["RW"])
            elif entry["Type"] != "tmpfs" and entry["Destination"] not in in_memory:
                mounts.setdefault(target, ServiceMount("volume", "", target))
        return list(mounts.values())

    def _config(self, node: str, mounts: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
        template = self.templates[self._nodes[node]]
        host = joining(template["HostConfig"], f"{self._name}._firewall.{node}")
        in_memory = [mount for mount in host.get("Mounts") or () if mount["Type"] == "tmpfs"]
        host |= {
            "Binds": None,
            "Mounts": [*in_memory, *mounts],
            "LogConfig": {"Type": "json-file"},
        }
        return {
            **template["Config"],
            **dict.fromkeys(("Domainname", "ExposedPorts", "Hostname", "NetworkDisabled")),
            "Image": template["Image"],
            "Labels": dict(labels(self._run.label, node)),
            "HostConfig": host,
        }

    def _hosts(
        self, caller: str, proxied: Collection[tuple[str, str]]
    ) -> Iterator[tuple[str, str]]:
        """Return the names that Compose would resolve in a container, each with its IP address."""
        router = self.router
        for callee in sorted(self._nodes, key=lambda node: node != caller):
            service = self._nodes[callee]
            replicas = [node for node, other in self._nodes.items() if other == service]
            number = replicas.index(callee) + 1
            names = self._project.host_names(self._nodes[caller], service, number)
            is_proxied = (caller, callee) in proxied
            address = router.alias(callee) if is_proxied else router.address(callee)
            yield from ((name, address) for name in names)

    async def close(self) -> None:
        """Save the logs, and remove everything."""
        with contextlib.closing(self._engine):
            if not self._acts:
                return
            for log in self.packet_logs.values():
                log.close()
            removals = (container.remove() for container in self.containers.values())
            await asyncio.gather(*removals, return_exceptions=True)
            _, left = await asyncio.to_thread(
                remove_labelled, self._run.label, self._engine.url
            )
            remove_private(self._directory, self._run.label)
            if left:
                raise HostError(left[0])
            for act in self._acts:
                self._run.journal.undone(act)


async def make_internal_network(engine: Engine, name: str, label: str) -> str:
    """Create a network from which no other network can be reached, and return its subnet.

    Some versions of Docker give even an internal network a default route. It would lead to all
    addresses of this machine, and so to the original's published ports. It gets an unused gateway.
    """
    problem = ""
    subnets = free_subnets(label, await asyncio.to_thread(routes))
    for subnet in itertools.islice(subnets, _SUBNET_ATTEMPTS):
        pool = {
            "Subnet": subnet,
            "Gateway": gateway_of(subnet),
            "AuxiliaryAddresses": {"DefaultGatewayIPv4": str(IPv4Network(subnet)[_DEAD_END])},
        }
        try:
            await engine.call(
                "create_network",
                name,
                driver="bridge",
                internal=True,
                ipam={"Driver": "default", "Config": [pool]},
                labels=dict(labels(label)),
            )
        except HostError as error:
            problem = str(error)
            if "overlap" not in problem:
                break
        else:
            return subnet
    raise HostError(f"cannot create a Docker network: {problem}")


async def run_compose(argv: Sequence[str], run: RunInfo, log: Path) -> None:
    """Run a command of Compose, and raise CannotError with the end of its log if it fails."""
    child = spawn(argv, run=run, target="compose", log=str(log))
    try:
        await child.wait(_BUILD_S)
    finally:
        await child.kill()
    if child.returncode:
        output = await asyncio.to_thread(log.read_text, errors="replace")
        problem = f"Compose could not create the containers. See {log}"
        raise CannotError("\n    ".join([problem, *output.strip().splitlines()[-5:]]))


def own_config(
    image: str, label: str, command: Sequence[str], host: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the request that creates one of splitbrain's own containers."""
    return {
        "Image": image,
        "Cmd": list(command),
        "Labels": dict(labels(label)),
        "HostConfig": {**host, "LogConfig": {"Type": "json-file"}},
    }


async def _start_namespace(container: Container, files: namespace.NetworkNamespace) -> None:
    await container.create()
    await container.restart()
    for _ in range(_NAMESPACE_POLLS):
        if container.state().status != "running":
            break
        if files.socket.exists():
            return
        await asyncio.sleep(0.05)
    problem = "it did not start. A copy of a project requires Docker Engine on this machine"
    raise NodeFailed(container.name.lstrip("_"), problem, await container.log_tail())
