"""Creates and removes the Docker objects of a copied project."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from docker import DockerClient
from splitbrain.contracts.testbed import RunInfo
from splitbrain.errors import CannotError, HostError, NodeFailed
from splitbrain.substrates.addresses import free_subnets, gateway_of, routes
from splitbrain.substrates.docker.compose.config import Mount, Project
from splitbrain.substrates.docker.compose.container import Container
from splitbrain.substrates.docker.compose.router import Router
from splitbrain.substrates.docker.compose.volumes import Volumes
from splitbrain.substrates.docker.engine import Engine, labels, object_name
from splitbrain.substrates.docker.heal import remove_labelled
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.docker.testbed import find_image
from splitbrain.substrates.real.testbed import gather_all
from splitbrain.substrates.tools.child import spawn
from splitbrain.substrates.tools.private import make_private, private_path, remove_private

_SUBNET_ATTEMPTS: Final = 20
_BUILD_S: Final = 3600.0
_ROUTER_POLLS: Final = 1200


class Replica:
    """One copy of a project. Call ``build``, then ``open``, and always ``close``.

    Args:
        nodes: the service of each container.

    Attributes:
        templates: Docker's description of the container that Compose creates for each service.
        containers: the container of each node. The caller creates, starts and removes them.
        routing: the router's container.
    """

    router: Router
    routing: Container

    def __init__(
        self, client: DockerClient, project: Project, nodes: Mapping[str, str], run: RunInfo
    ) -> None:
        self._engine, self._project, self._nodes, self._run = (
            Engine(client),
            project,
            nodes,
            run,
        )
        self._name = object_name(run.label).lower().replace(".", "-").replace("_", "-")
        self._logs = Path(run.directory or "") / "logs"
        self._directory = private_path("compose", run.label)
        self._acts: list[int] = []
        self._image = ""
        self.templates: dict[str, Any] = {}
        self.containers: dict[str, Container] = {}
        self.volumes = Volumes(self._engine, run.label)

    async def build(self) -> None:
        """Have Compose build or pull the images, and create the templates."""
        run, engine = self._run, self._engine
        self._image = await asyncio.to_thread(find_image, engine.client, DockerOptions(), {})
        self._acts = [
            run.intend("copy-project", self._name, engine=engine.url, undo="remove-container"),
            run.intend("make-directory", self._directory, undo="remove-directory"),
        ]
        make_private(self._directory, run.label)
        file, log = Path(self._directory) / "compose.json", self._logs / "compose.log"
        file.write_text(json.dumps(self._project.templates(self._name, labels(run.label))))
        for verb in (["build"], ["up", "--no-start", "--no-build"]):
            argv = (*self._project.command, "-p", self._name, "-f", str(file), *verb)
            child = spawn(argv, run=run, target="compose", log=str(log))
            try:
                await child.wait(_BUILD_S)
            finally:
                await child.kill()
            if child.returncode:
                lines = log.read_text(errors="replace").strip().splitlines()[-5:]
                problem = f"Compose could not create the containers. See {log}"
                raise CannotError("\n    ".join([problem, *lines]))
        for service in self._project.services:
            name = f"{self._name}-{service}"
            self.templates[service] = await engine.call("inspect_container", name)

    async def open(self, proxied: Collection[tuple[str, str]]) -> None:
        """Create the network and the volumes, given the callers and callees that use the proxy."""
        directory = Path(self._directory) / "router"
        directory.mkdir()
        self.router = router = Router(await self._make_network(), list(self._nodes), directory)
        for node in self._nodes:
            self.containers[node] = self._container(node, await self._config(node, proxied))
        config = self._own_config(Router.COMMAND, router.prepare(list(proxied)))
        self.routing = self._container("_router", self._attach(config, router.own_address))
        config = self._own_config(("sleep", "infinity"), self.volumes.keeper_config())
        await gather_all(
            [self._start_router(), self.volumes.open(self._container("_volumes", config))]
        )

    async def _make_network(self) -> str:
        """Create a network from which no other network can be reached, and return its subnet."""
        label, problem = self._run.label, ""
        subnets = free_subnets(label, await asyncio.to_thread(routes))
        for subnet in itertools.islice(subnets, _SUBNET_ATTEMPTS):
            pool = {"Subnet": subnet, "Gateway": gateway_of(subnet)}
            try:
                await self._engine.call(
                    "create_network",
                    self._name,
                    driver="bridge",
                    internal=True,
                    ipam={"Driver": "default", "Config": [pool]},
                    labels=dict(labels(label)),
                )
            except HostError as error:
                if "overlap" not in (problem := str(error)):
                    break
            else:
                return subnet
        raise HostError(f"cannot create a Docker network: {problem}")

    async def _start_router(self) -> None:
        await self.routing.create()
        await self.routing.restart()
        for _ in range(_ROUTER_POLLS):
            if self.routing.state().status != "running":
                break
            if self.router.socket.exists():
                return
            await asyncio.sleep(0.05)
        problem = "it did not start. A copy of a project requires Docker Engine on this machine"
        raise NodeFailed("router", problem, await self.routing.log_tail())

    def _container(self, name: str, config: Mapping[str, Any]) -> Container:
        log = self._logs / f"{name}.log"
        return Container(self._engine, name, f"{self._name}.{name}", config, log)

    def _own_config(self, command: Sequence[str], host: Mapping[str, Any]) -> dict[str, Any]:
        return {
            "Image": self._image,
            "Cmd": list(command),
            "Labels": dict(labels(self._run.label)),
            "HostConfig": {**host, "LogConfig": {"Type": "json-file"}},
        }

    def _attach(self, config: Mapping[str, Any], address: str) -> dict[str, Any]:
        endpoint = {"IPAMConfig": {"IPv4Address": address}}
        return {
            **config,
            "HostConfig": {**config["HostConfig"], "NetworkMode": self._name},
            "NetworkingConfig": {"EndpointsConfig": {self._name: endpoint}},
        }

    async def _config(self, node: str, proxied: Collection[tuple[str, str]]) -> dict[str, Any]:
        template = self.templates[self._nodes[node]]
        config, host = dict(template["Config"]), dict(template["HostConfig"])
        mounts = {it.target: it for it in self._project.services[self._nodes[node]].mounts}
        for each in template["Mounts"]:  # the image's own volumes
            if each["Type"] == "volume" and each["Destination"] not in (
                host.get("Tmpfs") or ()
            ):
                target = os.path.normpath(each["Destination"])  # noqa: ASYNC240
                mounts.setdefault(target, Mount("volume", "", target))
        replaced = [await self.volumes.replace(node, mount) for mount in mounts.values()]
        host |= {
            "Mounts": [*(host.get("Mounts") or ()), *replaced],
            "ExtraHosts": [*(host.get("ExtraHosts") or ()), *self._hosts(node, proxied)],
            "LogConfig": {"Type": "json-file"},
        }
        if template["Id"].startswith(config["Hostname"]):
            config["Hostname"] = node
        config |= {"Image": template["Image"], "Labels": dict(labels(self._run.label, node))}
        config |= {"NetworkDisabled": False, "HostConfig": host}
        return self._attach(config, self.router.address(node))

    def _hosts(self, caller: str, proxied: Collection[tuple[str, str]]) -> list[str]:
        """Return the names that Compose would resolve in a container, each with its IP address."""
        services, router, hosts = self._project.services, self.router, list[str]()
        own = services[self._nodes[caller]]
        for callee in sorted(self._nodes, key=lambda node: node != caller):
            service = self._nodes[callee]
            aliases = services[service].aliases
            names = [name for network in own.aliases for name in aliases.get(network, ())]
            names += (alias for alias, linked in own.links.items() if linked == service)
            address = (router.alias if (caller, callee) in proxied else router.address)(callee)
            hosts += (f"{name}:{address}" for name in dict.fromkeys(names))
        return hosts

    async def close(self) -> None:
        """Save the logs, and remove everything."""
        with contextlib.closing(self._engine):
            if not self._acts:
                return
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
