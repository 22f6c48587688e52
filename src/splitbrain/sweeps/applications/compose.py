"""A private copy of a Compose project as the application of a sweep.

Each attempt gets new containers, and the volumes and servers' files that the setup left behind. If
the result of the setup cannot be saved, each attempt repeats it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Journal, RunInfo
from splitbrain.env.random import Random
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import NodeFailed, RequestError, UnknownName
from splitbrain.substrates.docker.compose import sockets
from splitbrain.substrates.docker.compose.config import Project, tcp_port
from splitbrain.substrates.docker.image import connect
from splitbrain.substrates.proxy import LinkSpec
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.real.testbed import HOST, gather_all
from splitbrain.substrates.sandbox.inside import own_work
from splitbrain.sweeps.applications.application import (
    FILE_BYTES_MAX,
    Bypass,
    ProgramFiles,
    StopPolicy,
    SweptServer,
    are_busy,
    late_timeout_remark,
    unrecorded_files_remark,
)
from splitbrain.sweeps.applications.clock import SharedClock
from splitbrain.sweeps.applications.compose_bypasses import ComposeBypasses
from splitbrain.sweeps.applications.compose_servers import (
    ComposeServer,
    has_saved_data,
)
from splitbrain.sweeps.applications.probing import probe, with_descendants
from splitbrain.sweeps.applications.replicas import Replicas
from splitbrain.sweeps.applications.roles import SERVER, Roles, declared_roles
from splitbrain.sweeps.applications.servers import ServerKind, at_port, login, suspect
from splitbrain.sweeps.calls import CLIENT, FILES
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.settings import LONG_START, MORE_TIME, READY_S
from splitbrain.systems.stack.running import Starter, log_reference

if TYPE_CHECKING:
    from splitbrain.substrates.docker.compose.container import Container
    from splitbrain.substrates.docker.compose.replica import ProjectReplica
    from splitbrain.substrates.docker.compose.tracing import TracedContainer
    from splitbrain.substrates.docker.compose.volumes import MountView

_POLL_S: Final = 0.05
_LOG: Final = logging.getLogger(__name__)


class _NotAServerError(Exception):
    """A suspected server has turned out to be a program, so the setup must begin again."""


class ComposeApplication:
    """Implements ``SweptApplication``. ``programs`` includes the servers until ``open`` has returned.

    Args:
        protect: the services whose calls get no faults.
        passive: the services that work only while they handle a request.
        setup: the services that run once, besides those whose completion others depend on.
        roles: the services that are certainly a ``program``, a ``server`` or a ``setup``.
        ready_s: the sweep's setting. Jobs and servers get ``LONG_START`` times as long.

    Raises:
        RequestError: the project is invalid, or cannot be copied.
        NotInstalled: Compose is missing.
    """

    proxies: Proxies
    action_files: Mapping[str, object] | None = None
    servers: Mapping[str, SweptServer] = {}
    replicas: Mapping[str, Replicas] = {}
    given_data = frozenset[str]()
    _replica: ProjectReplica
    _roles: Roles
    _bypasses: ComposeBypasses

    def __init__(
        self,
        files: Sequence[str | Path],
        *,
        protect: Collection[str] = (),
        passive: Collection[str] = (),
        setup: Collection[str] = (),
        roles: Mapping[str, str] | None = None,
        ready_s: float | None = None,
    ) -> None:
        self._ready_s = ready_s or READY_S
        self.clock = SharedClock("that requires a stack instead of a Compose project")
        with own_work():  # Compose may query Docker
            project = Project(files)
        self._project = project
        for name in (*protect, *passive):
            if name not in project.services:
                raise UnknownName("service", name, project.services)
        self._declared = declared_roles(project.services, roles or {}, setup)
        self._nodes = {
            f"{name}-{number + 1}": name
            for name, service in project.services.items()
            for number in range(service.replicas)
        }
        self.services: Mapping[str, tuple[str, ...]] = {
            _public(name): self._nodes_of([name]) for name in project.services
        }
        self.protected = frozenset(map(_public, protect))
        self.passive = frozenset(map(_public, passive))
        self._running_jobs: set[str] = set()
        self.programs = tuple(self._nodes)
        self.spec = TestSpec(
            workload="register", system="compose", substrate="docker", nodes=self.programs
        )
        self.links: Mapping[str, tuple[str, str]] = {}
        self._ports: dict[str, tuple[int, ...]] = {}
        """The ports of each service, with those of its image last."""
        self._main_ports: dict[str, int] = {}
        """The port that each node has been seen to listen at."""
        self._portless: set[str] = set()
        """The nodes that do not listen at any port that they declare."""
        self._entrances: dict[tuple[str, str], int] = {}
        """The test's port on this machine for each port of a node, where "" is the main one."""
        self._reader_ports: dict[str, int] = {}
        """The port through which splitbrain reads each server's data."""
        self.ports: Collection[int] = ()
        self._starting: list[str] = []
        self._notes: set[str] = set()

    def _nodes_of(self, services: Collection[str]) -> tuple[str, ...]:
        return tuple(node for node, service in self._nodes.items() if service in services)

    def _containers(self, services: Collection[str]) -> list[Container]:
        return [self.node(name) for name in self._nodes_of(services)]

    def node(self, name: str) -> TracedContainer:
        return self._replica.containers[name]

    async def open(self, directory: Path, label: str, journal: Journal) -> None:
        client = await asyncio.to_thread(connect)
        # This module imports the docker package. ``connect`` has checked that it is installed.
        from splitbrain.substrates.docker.compose.replica import ProjectReplica

        self._logs = directory / "logs"
        self._logs.mkdir(exist_ok=True)
        run = RunInfo(
            spec=self.spec,
            directory=str(directory),
            label=label,
            random=Random(0),
            journal=journal,
            events=lambda _: None,
        )
        replica = ProjectReplica(client, self._project, self._nodes, run)
        self._replica = replica
        await replica.build()
        suspected: dict[str, ServerKind | None] = {}
        for name, service in self._project.services.items():
            config = replica.templates[name]["Config"]
            exposed = filter(None, map(tcp_port, config.get("ExposedPorts") or ()))
            self._ports[name] = tuple(dict.fromkeys([*service.ports, *sorted(exposed)]))
            arguments = [*(config.get("Entrypoint") or ()), *(config.get("Cmd") or ())]
            suspected[name] = suspect(service.image, self._ports[name], arguments)
        roles = Roles(self._project.services, self._declared, suspected)
        self._roles = roles
        callers = [
            node for node, name in self._nodes.items() if self._declared.get(name) != SERVER
        ]
        pairs = {
            f"{caller}->{callee}": (caller, callee)
            for caller in callers
            for callee in self._nodes
            if caller != callee
        }
        await replica.open(set(pairs.values()))
        services = {node: _public(name) for node, name in self._nodes.items()}
        self._bypasses = ComposeBypasses(replica, services, set(map(_public, roles.unswept)))
        self.proxies = await Proxies.start(run, str(directory / "logs" / "_proxy.log"))
        await self.proxies.open(
            [replica.router.link(name, *pair) for name, pair in pairs.items()], 0
        )
        self.links = {
            name: (caller, callee)
            for name, (caller, callee) in pairs.items()
            if self._nodes[caller] not in roles.unswept
        }
        for node, name in self._nodes.items():
            await self._open_entrance(node, "", 0)  # until the node listens
            for port in self._ports[name]:
                await self._open_entrance(node, str(port), port)
        await self._set_up(
            {name: callee for name, (_, callee) in pairs.items() if name not in self.links}
        )
        self.programs = self._nodes_of(roles.programs)
        for node in self.programs:
            if _public(self._nodes[node]) not in self.protected:
                await self._open_file_link(node)

    async def _open_file_link(self, node: str) -> None:
        if path := self._replica.trace(node):
            link = LinkSpec(name=f"{node}->{FILES}", port=0, files=path)
            await self.proxies.open([link], 0)
            self.links = {**self.links, link.name: (node, FILES)}

    async def _open_entrance(self, node: str, field: str, port: int) -> None:
        name = f"{CLIENT}->{node}:{field}"
        host = self._replica.router.address(node)
        link = LinkSpec(name=name, host=host, port=port, parses=True)
        self._entrances[node, field] = (await self.proxies.open([link], 0))[name]
        self.links = {**self.links, name: (CLIENT, node)}
        self.ports = {*self.ports, self._entrances[node, field]}

    async def _set_up(self, setup_links: Mapping[str, str]) -> None:
        """Run the servers and jobs, and save the result if that preserves it.

        Args:
            setup_links: the callee of each link from a job.
        """
        roles, volumes = self._roles, self._replica.volumes
        self._starting = list(self._project.services)
        await volumes.save()
        while not await self._try_roles():
            await self._remove_containers()
            await volumes.restore()
        counts = await self.proxies.counts()
        used = {
            self._nodes[node] for name, node in setup_links.items() if counts[name].connections
        }
        is_lasting = not any(map(self._is_volatile, used & roles.servers.keys()))
        servers = [server for server in self._containers(roles.servers) if server.exists]
        await gather_all(server.shut_down() for server in servers)
        for name in roles.servers:
            await self._expose_to_faults(name)
        if roles.is_setup_separable and is_lasting:
            await gather_all([volumes.save(), *(server.keep_files() for server in servers)])
            self._starting = [*roles.servers, *roles.programs]
        await self._remove_containers()

    async def _expose_to_faults(self, name: str) -> None:
        """A server is restarted by default only if that cannot erase what it has acknowledged."""
        kind, volumes = self._roles.servers[name], self._replica.volumes
        container, *others = self._containers([name])
        if others:
            return
        keeps_data = not kind.is_volatile or await has_saved_data(kind, container, volumes)
        server = ComposeServer(
            kind,
            container,
            volumes,
            partial(self._await_ready, container.name),
            keeps_data=keeps_data and not self._has_tmpfs(name),
        )
        self.servers = {**self.servers, _public(name): server}

    async def _try_roles(self) -> bool:
        """Start the setup, or else only the suspected servers. Return whether all are servers."""
        roles = self._roles
        wanted = (
            [*roles.servers, *roles.jobs] if roles.is_setup_separable else roles.unconfirmed
        )
        try:
            await self._bring_up(roles.closure(wanted))
        except _NotAServerError:
            return False
        return True

    async def _confirm_server(self, name: str) -> None:
        roles = self._roles
        image = self._project.services[name].image
        containers = self._containers([name])
        expected = roles.servers[name]
        probes = [
            await probe(container, image, expected, self._ready_s) for container in containers
        ]
        for container, (kind, ports) in zip(containers, probes, strict=True):
            if kind is None:
                roles.make_program(name, ports)
                raise _NotAServerError
            roles.confirm(name, kind)
            await self._choose_main_port(container.name, ports)

    async def _remove_containers(self) -> None:
        await gather_all(container.remove() for container in self._replica.containers.values())

    def _is_volatile(self, server: str) -> bool:
        return self._roles.servers[server].is_volatile or self._has_tmpfs(server)

    def _has_tmpfs(self, server: str) -> bool:
        template = self._replica.templates[server]
        has_mount = any(mount["Type"] == "tmpfs" for mount in template["Mounts"])
        return has_mount or bool(template["HostConfig"].get("Tmpfs"))

    async def start(self, starter: Starter | None, *, may_preload: bool) -> None:
        await self._replica.volumes.restore()
        await self._bypasses.reset()
        await self._bring_up(self._starting, starter)

    def trace(self, *, is_enabled: bool) -> None:
        for container in self._replica.containers.values():
            container.is_tracing = is_enabled

    def has_tracer(self) -> bool:
        return any(container.has_tracer for container in self._replica.containers.values())

    async def _bring_up(
        self, services: Collection[str], starter: Starter | None = None
    ) -> None:
        """Start the services in their order. A job is omitted if it needs a program that is down."""
        after = self._roles.after
        tasks = dict[str, asyncio.Task[bool]]()

        async def bring_up(name: str) -> bool:
            containers = self._containers([name])
            for container in containers:
                await container.create()
            ready = [await asyncio.shield(tasks[other]) for other in after[name] & tasks.keys()]
            if starter and name in self._roles.programs:
                return await starter(
                    {container.name: container.restart for container in containers}
                )
            if all(ready) or name not in self._roles.jobs:
                await gather_all(container.restart() for container in containers)
                if name in self._roles.unconfirmed:
                    await self._confirm_server(name)
                await gather_all(map(self._await_ready, self._nodes_of([name])))
            return all(ready)

        tasks |= {name: asyncio.create_task(bring_up(name)) for name in services}
        try:
            await asyncio.gather(*tasks.values())
        except NodeFailed:
            await self._bypasses.reset()
            for remark in self._bypasses.remarks():  # the cause, perhaps
                self._note(remark.text)
            raise
        finally:
            await end_tasks(list(tasks.values()))

    async def _await_ready(self, node: str) -> None:
        container = self.node(node)
        is_job = self._nodes[node] in self._roles.jobs
        limit_s = max(LONG_START * self._ready_s, self.ready_s(node))
        deadline_s = time.monotonic() + limit_s
        problem = ""
        if is_job:
            self._running_jobs.add(node)
        while not problem:
            if container.state().status == "exited":
                code = await container.exit_code()
                self._running_jobs.discard(node)
                if code == 0 and is_job:
                    return
                problem = f"it exited with exit code {code}"
            elif not is_job and await self.is_listening(node) is not False:
                return
            elif time.monotonic() > deadline_s:
                goal = "finish" if is_job else "listen at a port and pass its health check"
                problem = (
                    f"it did not {goal} within {limit_s:g} s. {MORE_TIME}. "
                    f"Setups and servers get {LONG_START} times that value"
                )
            else:
                await asyncio.sleep(_POLL_S)
        log = await container.log_tail()
        if is_job:
            problem += f". {log_reference(self._logs / f'{node}.log', log)}"
        raise NodeFailed(node, problem, log)

    def describe_wait(self) -> str:
        return "; ".join(
            f"{node} has not finished, and its log is {self._logs / node}.log"
            for node in list(self._running_jobs)
        )

    async def send_stop_signal(self, node: str) -> StopPolicy:
        return StopPolicy(*await self.node(node).begin_stop())

    def ready_s(self, node: str) -> float:
        return max(self._ready_s, self.node(node).health_limit_s)

    async def is_listening(self, node: str, *, is_migrating: bool = False) -> bool | None:
        """Also run the health check. Any port may be unused, as in a worker."""
        container = self.node(node)
        service = self._nodes[node]
        ports = sockets.listening_ports(container.pid)
        is_server = service in self._roles.servers
        declared = () if node in self._portless else self._project.services[service].ports
        has_usable_port = bool(ports.intersection(declared) if declared else ports)
        if node not in self._main_ports and has_usable_port:
            await self._choose_main_port(node, ports)
        is_listening = self._main_ports.get(node) in ports
        must_listen = node in self._main_ports or (is_server and not declared)
        if must_listen and not is_listening:
            return False
        if not is_listening and declared:
            if is_server or is_migrating or not await self._has_unused_ports(container):
                return False
            self._portless.add(node)
            self._note(
                f"{service} did not listen at its port {declared[0]} within {self._ready_s:g} s. "
                f"{MORE_TIME}. Otherwise, remove its unused ports to avoid this wait"
            )
            return await self.is_listening(node)
        if container.has_health_check:
            is_healthy = await self._bypasses.check_health(node)
            # It may have begun to listen during the check, so its port must be looked up again.
            is_stale = not is_listening and sockets.listening_ports(container.pid)
            return is_healthy and not is_stale
        return True if is_listening else None

    async def _has_unused_ports(self, container: Container) -> bool:
        """Whether a program that does not listen at a declared port has finished starting."""
        if time.monotonic() < container.started_s + self._ready_s:
            return False
        if container.has_health_check and not await self._bypasses.check_health(container.name):
            return False
        declared = self._project.services[self._nodes[container.name]].ports
        return sockets.listening_ports(container.pid).isdisjoint(declared)

    async def _choose_main_port(self, node: str, ports: Collection[int]) -> None:
        service = self._nodes[node]
        kind = self._roles.servers.get(service)
        preferred = [*self._ports[service], min(ports)]
        if kind:
            preferred.insert(0, kind.port)
        port = next(candidate for candidate in preferred if candidate in ports)
        self._main_ports[node] = port
        await self._open_entrance(node, "", port)
        if kind:
            host = self._replica.router.address(node)
            link = LinkSpec(name=f"_reader->{node}", host=host, port=port)
            self._reader_ports[node] = (await self.proxies.open([link], 0))[link.name]
            self.ports = {*self.ports, self._reader_ports[node]}

    async def read_files(self, node: str) -> ProgramFiles:
        """A volume that several programs share belongs to the first of them."""
        owners: dict[object, MountView] = {}
        for view in self._replica.volumes.views:
            if view.node in self.programs and not view.mount.is_read_only:
                owners.setdefault(view.path, view)
        mounts = [view.mount.target for view in owners.values() if view.node == node]
        return ProgramFiles(await self.node(node).read_files(mounts, FILE_BYTES_MAX))

    def server_urls(self) -> Mapping[str, str]:
        urls = {}
        for server in self._roles.servers:
            nodes = self._nodes_of([server])
            urls[_public(server)] = ""
            if len(nodes) == 1 and nodes[0] in self._reader_ports:
                urls[_public(server)] = self._values(nodes[0], self._reader_ports[nodes[0]])[""]
        return urls

    async def stop(self) -> None:
        try:
            await self._check_containers()
        finally:
            await self._remove_containers()

    async def _check_containers(self) -> None:
        """Report a server that has exited, and a program that may be a job."""
        for server in self._containers(self._roles.servers):
            if server.state().status == "exited":
                problem = f"it exited with exit code {await server.exit_code()}"
                raise NodeFailed(server.name, problem, await server.log_tail())
        for node in self.programs:
            status = self.node(node).state().status
            service = self._nodes[node]
            if status == "exited" and await self.node(node).exit_code() == 0:
                self._note(
                    f"{service} has finished. If it runs only once, add --setup {service}"
                )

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
        pids = (pid for node in nodes for pid in self.node(node).pids)
        return await are_busy(with_descendants(pids))

    async def bypasses(self) -> Collection[Bypass]:
        return await self._bypasses.take()

    def remarks(self) -> Sequence[Remark]:
        if not hasattr(self, "_bypasses"):
            return ()
        ports = {self._nodes[node]: port for node, port in self._main_ports.items()}
        gaps = {
            _public(self._nodes[node]): container.gap
            for node, container in self._replica.containers.items()
            if container.gap
        }
        assumptions = [unrecorded_files_remark(name, gap) for name, gap in gaps.items()]
        assumptions += [
            late_timeout_remark(_public(self._nodes[node]), container.late_call)
            for node, container in self._replica.containers.items()
            if container.late_call
        ]
        return [*self._roles.remarks(ports), *self._bypasses.remarks(), *assumptions]

    def value(self, placeholder: str) -> str:
        name = placeholder
        field = ""
        known = {*self._project.services, *self._nodes}
        if name not in known and "." in name:  # a service's own name may contain dots
            name, _, field = placeholder.rpartition(".")
        if name not in known:
            raise UnknownName("service", name, self._project.services)
        nodes = self._nodes_of([name])
        node = nodes[0] if nodes else name
        if node not in self._main_ports:
            raise RequestError(
                f"{name} has no address, because it does not listen at a port. If it starts "
                "slowly, add its port to expose, and give it a health check or raise ready_s"
            )
        values = self._values(node, self._entrances[node, ""])
        if field not in values:
            raise UnknownName(
                "placeholder", placeholder, [f"{name}.{key}" for key in values if key]
            )
        return values[field]

    def _values(self, node: str, port: int) -> dict[str, str]:
        """Return the fields of a node's placeholder, given the port that leads to its main one."""
        service = self._nodes[node]
        kind = self._roles.servers.get(service) or at_port([self._main_ports[node]])
        environment = {}
        for assignment in self._replica.templates[service]["Config"].get("Env") or ():
            variable, _, text = assignment.partition("=")
            environment[variable] = text
        user, password, database = login(kind, environment)
        prefix = f"{quote(user, safe='')}:{quote(password, safe='')}@" if user else ""
        path = f"/{quote(database)}" if database else ""
        values = {
            "": f"{kind.scheme if kind else 'http'}://{prefix}{HOST}:{port}{path}",
            "host": HOST,
            "port": str(port),
            "user": user,
            "password": password,
        }
        for inner_port in map(str, self._ports[service]):
            values[inner_port] = str(self._entrances[node, inner_port])
        return values

    def environment(self) -> Mapping[str, str]:
        return {}


def _public(service: str) -> str:
    """Rename a service whose calls would be indistinguishable from the test's own."""
    return f"{service}-service" if service == CLIENT else service
