"""A private copy of a Compose project as the application of a sweep.

Each attempt gets new containers, and the volumes and servers' files that the setup left behind. If
the result of the setup cannot be saved, each attempt repeats it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from splitbrain.campaigns.sweep.application import Bypass, are_busy
from splitbrain.campaigns.sweep.calls import CLIENT
from splitbrain.campaigns.sweep.roles import Roles
from splitbrain.campaigns.sweep.servers import login
from splitbrain.campaigns.sweep.settings import READY_S
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Journal, RunInfo
from splitbrain.env.random import Random
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import CannotError, NodeFailed, RequestError, UnknownName
from splitbrain.substrates.docker.compose import sockets
from splitbrain.substrates.docker.compose.config import Project, tcp_port
from splitbrain.substrates.docker.image import connect
from splitbrain.substrates.proxy import LinkSpec
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.real.testbed import HOST, gather_all
from splitbrain.substrates.tools import procfs
from splitbrain.systems.stack.running import Starter

if TYPE_CHECKING:
    from splitbrain.substrates.docker.compose.container import Container
    from splitbrain.substrates.docker.compose.replica import Replica

_POLL_S: Final = 0.05
_SETUP_S: Final = 10 * READY_S
"""How long a job or a server may take, which includes initializing a database."""
_LOG: Final = logging.getLogger(__name__)


class ComposeApplication:
    """Implements ``Application``. ``programs`` includes the servers until ``open`` has returned.

    Args:
        protect: the services whose calls get no faults.
        setup: the services that run once, besides those whose completion others depend on.

    Raises:
        RequestError: the project is invalid, or cannot be copied.
        NotInstalled: Compose is missing.
    """

    proxies: Proxies
    _replica: Replica
    _roles: Roles

    def __init__(
        self,
        files: Sequence[str | Path],
        *,
        protect: Collection[str] = (),
        setup: Collection[str] = (),
    ) -> None:
        self._project = project = Project(files)
        for name in (*protect, *setup):
            if name not in project.services:
                raise UnknownName("service", name, project.services)
        self._nodes = {
            f"{name}-{number + 1}": name
            for name, service in project.services.items()
            for number in range(service.replicas)
        }
        # The calls of a service with this name would be indistinguishable from the test's own.
        self.services: Mapping[str, tuple[str, ...]] = {
            f"{name}-service" if name == CLIENT else name: self._nodes_of([name])
            for name in project.services
        }
        self.protected = frozenset(f"{it}-service" if it == CLIENT else it for it in protect)
        self.programs, self._setup = tuple(self._nodes), setup
        self.spec = TestSpec(
            workload="register", system="compose", substrate="docker", nodes=self.programs
        )
        self.links: Mapping[str, tuple[str, str]] = {}
        self._ports: dict[str, tuple[int, ...]] = {}
        """The ports of each service, with those of its image last."""
        self._main_ports: dict[str, int] = {}
        """The port that each node has been seen to listen at."""
        self._entrances: dict[tuple[str, str], int] = {}
        """The test's port on this machine for each port of a node, where "" is the main one."""
        self._starting: list[str] = []
        self._notes: set[str] = set()

    def _nodes_of(self, services: Collection[str]) -> tuple[str, ...]:
        return tuple(node for node, service in self._nodes.items() if service in services)

    def _containers(self, services: Collection[str]) -> list[Container]:
        return [self.node(name) for name in self._nodes_of(services)]

    def node(self, name: str) -> Container:
        return self._replica.containers[name]

    async def open(self, directory: Path, label: str, journal: Journal) -> None:
        client = await asyncio.to_thread(connect)
        # This module imports the docker package. ``connect`` has checked that it is installed.
        from splitbrain.substrates.docker.compose.replica import Replica

        (directory / "logs").mkdir(exist_ok=True)
        run = RunInfo(
            spec=self.spec,
            directory=str(directory),
            label=label,
            random=Random(0),
            journal=journal,
            events=lambda _: None,
        )
        self._replica = replica = Replica(client, self._project, self._nodes, run)
        await replica.build()
        for name, service in self._project.services.items():
            exposed = map(tcp_port, replica.templates[name]["Config"].get("ExposedPorts") or ())
            self._ports[name] = (
                *dict.fromkeys([*service.ports, *sorted(filter(None, exposed))]),
            )
        self._roles = roles = Roles(self._project.services, self._ports, self._setup)
        self.programs = self._nodes_of(roles.programs)
        callers = self._nodes_of([*roles.programs, *roles.jobs])
        pairs = {f"{a}->{b}": (a, b) for a in callers for b in self._nodes if a != b}
        await replica.open(set(pairs.values()))
        self.proxies = await Proxies.start(run, str(directory / "logs" / "_proxy.log"))
        await self.proxies.open([replica.router.link(k, *v) for k, v in pairs.items()], 0)
        self.links = {name: pair for name, pair in pairs.items() if pair[0] in self.programs}
        for node, name in self._nodes.items():
            await self._open_entrance(node, "", 0)  # until the node listens
            for port in self._ports[name]:
                await self._open_entrance(node, str(port), port)
        await self._set_up(pairs)

    async def _open_entrance(self, node: str, field: str, port: int) -> None:
        name, host = f"{CLIENT}->{node}:{field}", self._replica.router.address(node)
        link = LinkSpec(name=name, host=host, port=port, parses=True)
        self._entrances[node, field] = (await self.proxies.open([link], 0))[name]
        self.links = {**self.links, name: (CLIENT, node)}

    async def _set_up(self, pairs: Mapping[str, tuple[str, str]]) -> None:
        """Run the servers and jobs, and save the result if that preserves it."""
        roles, volumes = self._roles, self._replica.volumes
        self._starting = list(self._project.services)
        await volumes.save()
        if not roles.is_setup_separable:
            return
        first = [*roles.servers, *roles.jobs]
        await self._bring_up(first)
        counts = await self.proxies.counts()
        used = {
            self._nodes[pair[1]] for name, pair in pairs.items() if counts[name].connections
        }
        if not any(map(self._is_volatile, used & roles.servers.keys())):
            servers = self._containers(roles.servers)
            await gather_all(server.shut_down() for server in servers)
            await gather_all([volumes.save(), *(server.keep_files() for server in servers)])
            self._starting = [*roles.servers, *roles.programs]
        await gather_all(container.remove() for container in self._containers(first))

    def _is_volatile(self, server: str) -> bool:
        template = self._replica.templates[server]
        has_tmpfs = any(mount["Type"] == "tmpfs" for mount in template["Mounts"])
        kind = self._roles.servers[server]
        return kind.is_volatile or has_tmpfs or bool(template["HostConfig"].get("Tmpfs"))

    async def start(self, starter: Starter, *, may_preload: bool) -> None:
        await self._replica.volumes.restore()
        await self._bring_up(self._starting, starter)

    async def _bring_up(
        self, services: Collection[str], starter: Starter | None = None
    ) -> None:
        """Start the services in their order. A job is omitted if it needs a program that is down."""
        after, tasks = self._roles.after, dict[str, asyncio.Task[bool]]()

        async def bring_up(name: str) -> bool:
            containers = self._containers([name])
            for container in containers:
                await container.create()
            ready = [await asyncio.shield(tasks[other]) for other in after[name] & tasks.keys()]
            if starter and name in self._roles.programs:
                return await starter({each.name: each.restart for each in containers})
            if all(ready) or name not in self._roles.jobs:
                await gather_all(container.restart() for container in containers)
                await gather_all(map(self._await_ready, self._nodes_of([name])))
            return all(ready)

        tasks |= {name: asyncio.create_task(bring_up(name)) for name in services}
        try:
            await asyncio.gather(*tasks.values())
        finally:
            await end_tasks(list(tasks.values()))

    async def _await_ready(self, node: str) -> None:
        container, is_job = self.node(node), self._nodes[node] in self._roles.jobs
        deadline_s, problem = time.monotonic() + _SETUP_S, ""
        while not problem:
            if container.state().status == "exited":
                if (code := await container.exit_code()) == 0 and is_job:
                    return
                problem = f"it exited with exit code {code}"
            elif not is_job and await self.is_listening(node) is not False:
                return
            elif time.monotonic() > deadline_s:
                goal = "finish" if is_job else "listen at a port and pass its health check"
                problem = f"it did not {goal} within {_SETUP_S:g} s"
            else:
                await asyncio.sleep(_POLL_S)
        raise NodeFailed(node, problem, await container.log_tail())

    async def is_listening(self, node: str) -> bool | None:
        """Also run the health check. A port of the image may be unused, as in a worker."""
        container, service = self.node(node), self._nodes[node]
        ports, kind = sockets.listening_ports(container.pid), self._roles.servers.get(service)
        declared = self._project.services[service].ports
        if node not in self._main_ports and (
            ports.intersection(declared) if declared else ports
        ):
            preferred = (*([kind.port] if kind else []), *self._ports[service], min(ports))
            self._main_ports[node] = port = next(it for it in preferred if it in ports)
            await self._open_entrance(node, "", port)
        is_listening = self._main_ports.get(node) in ports
        if not is_listening and (node in self._main_ports or declared or kind):
            return False
        if (is_healthy := await container.is_healthy()) is not None:
            # It may have begun to listen during the check, so its port must be looked up again.
            is_stale = not is_listening and sockets.listening_ports(container.pid)
            return is_healthy and not is_stale
        return is_listening or None

    async def stop(self) -> None:
        try:
            await self._check_containers()
        finally:
            await gather_all(each.remove() for each in self._replica.containers.values())

    async def _check_containers(self) -> None:
        """Report a server that has exited, and any traffic that the proxy has not seen."""
        replica = self._replica
        for server in self._containers(self._roles.servers):
            if server.state().status == "exited":
                problem = f"it exited with exit code {await server.exit_code()}"
                raise NodeFailed(server.name, problem, await server.log_tail())
        for node in self.programs:
            status, service = self.node(node).state().status, self._nodes[node]
            if status == "exited" and await self.node(node).exit_code() == 0:
                self._note(
                    f"{service} has finished. If it runs only once, add --setup {service}"
                )
            if status != "running":
                continue
            called = sockets.called_hosts(self.node(node).pid)
            for other in self._nodes.keys() - {node}:
                if replica.router.address(other) in called:
                    raise CannotError(
                        f"{node} connected to the IP address of {other}, so its calls bypassed "
                        f"the proxy. Configure {other} to advertise its host name"
                    )
        if sockets.undelivered_datagrams(replica.routing.pid):
            self._note("a program sent UDP to another container, which a sweep drops")

    def _note(self, text: str) -> None:
        if text not in self._notes:
            self._notes.add(text)
            _LOG.warning("note: %s", text)

    async def close(self) -> None:
        try:
            if hasattr(self, "proxies"):
                await self.proxies.close()
        finally:
            if hasattr(self, "_replica"):
                await self._replica.close()

    async def is_busy(self, nodes: Collection[str]) -> bool:
        running = (each for each in map(self.node, nodes) if each.state().status == "running")
        return await are_busy(_with_descendants(each.pid for each in running))

    async def bypasses(self) -> Collection[Bypass]:
        return ()

    def remarks(self) -> Sequence[tuple[str, str]]:
        return ()

    def value(self, placeholder: str) -> str:
        name, _, field = placeholder.partition(".")
        nodes = self._nodes_of([name]) or ((name,) if name in self._nodes else ())
        if not nodes:
            raise UnknownName("service", name, self._project.services)
        node, service = nodes[0], self._nodes[nodes[0]]
        if node not in self._main_ports:
            raise RequestError(
                f"{name} has no address, because it does not listen at a port. If it starts "
                "slowly, add its port to expose"
            )
        kind = self._roles.servers.get(service)
        variables = self._replica.templates[service]["Config"].get("Env") or ()
        user, password, database = login(kind, dict(it.partition("=")[::2] for it in variables))
        prefix = user and f"{quote(user, safe='')}:{quote(password, safe='')}@"
        port, path = self._entrances[node, ""], database and f"/{quote(database)}"
        values = {
            "": f"{kind.scheme if kind else 'http'}://{prefix}{HOST}:{port}{path}",
            "host": HOST,
            "port": str(port),
            "user": user,
            "password": password,
        } | {str(it): str(self._entrances[node, str(it)]) for it in self._ports[service]}
        if field not in values:
            raise UnknownName(
                "placeholder", placeholder, [f"{name}.{it}" for it in values if it]
            )
        return values[field]

    def environment(self) -> Mapping[str, str]:
        return {}


def _with_descendants(pids: Iterable[int]) -> set[int]:
    found, processes = set(pids), list(procfs.processes())
    while children := {it.pid for it in processes if it.parent in found} - found:
        found |= children
    return found
