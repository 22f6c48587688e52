"""A ``Stack`` as the application of a sweep, on local processes."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import os
import time
from collections import ChainMap
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, cast

from msgspec.structs import replace

from splitbrain.contracts.deployment import accepts_connections
from splitbrain.contracts.services import ready_seconds_of
from splitbrain.contracts.testbed import Journal, Node, RunInfo
from splitbrain.env.random import Random
from splitbrain.errors import CannotError, RequestError
from splitbrain.harness.setup import LoopPacer
from splitbrain.runner.catalog import Catalog, make_system, with_system_options
from splitbrain.runner.specify import make_spec
from splitbrain.substrates.addresses import split_address
from splitbrain.substrates.local.links import proxy_name
from splitbrain.substrates.local.testbed import LocalSubstrate, LocalTestbed
from splitbrain.substrates.lossy_disk.client import DiskClient
from splitbrain.substrates.proxy import LinkSpec
from splitbrain.substrates.proxy.client import Proxies
from splitbrain.substrates.real.disk import LocalDisk
from splitbrain.substrates.real.node import RealNode
from splitbrain.substrates.real.preloading import Preloader
from splitbrain.substrates.real.process import ProcessHost, ProcessInstance
from splitbrain.substrates.real.testbed import HOST, gather_all
from splitbrain.substrates.sandbox import inside
from splitbrain.substrates.sandbox.messages import CALLER
from splitbrain.sweeps.applications.action_data import DATA, ActionData
from splitbrain.sweeps.applications.actions import reason_not_to_trace
from splitbrain.sweeps.applications.application import (
    Bypass,
    ProgramFiles,
    StopPolicy,
    SweptServer,
    are_busy,
    unrecorded_files_remark,
)
from splitbrain.sweeps.applications.clock import SharedClock
from splitbrain.sweeps.applications.directories import read_directory
from splitbrain.sweeps.applications.replicas import Replicas
from splitbrain.sweeps.applications.servers import of_system
from splitbrain.sweeps.applications.stack_servers import (
    StackServer,
    faults_of,
)
from splitbrain.sweeps.calls import CLIENT, FILES
from splitbrain.sweeps.remarks import Remark
from splitbrain.sweeps.settings import MORE_TIME, READY_S
from splitbrain.systems.stack.commands import OutsideView
from splitbrain.systems.stack.definition import (
    Service,
    Stack,
    data_owner,
    listens,
    nodes_of,
    shared_data_of,
    signal_named,
    without_clients,
)
from splitbrain.systems.stack.running import RunningStack, Starter
from splitbrain.systems.stack.saved_data import (
    clear_directory,
    restarter_of,
    save_data,
)
from splitbrain.systems.stack.system import StackSystem
from splitbrain.systems.stack.templates import placeholders, words_of

_SERVER_TIMEOUT_S: Final = 120
"""The servers derive limits from this value, such as PostgreSQL's ``lock_timeout``."""

_SERVER_READY_S: Final = 3 * READY_S
"""On a loaded machine, RabbitMQ starts almost three times as slowly when its waits are traced."""

_READER: Final = "_reader"
"""The caller of the links through which splitbrain reads the servers' data."""

_Restorer = Callable[[], Awaitable[None]]


def _with_server_defaults(stack: Stack) -> Stack:
    """Allow for the tracer, and make PostgreSQL's data faster to restore: it never loses power."""
    services = dict(stack.services)
    for name, service in stack.services.items():
        if service.command:
            continue
        defaults: dict[str, str | float] = {"ready-seconds": _SERVER_READY_S}
        if service.system == "postgres" and "postgres.fsync" not in service.options:
            defaults["fsync"] = "off"
        services[name] = dataclasses.replace(service, options={**defaults, **service.options})
    stack.services = services
    return stack


def _is_given_data(service: Service) -> bool:
    """The stack's variables do not count, because mocks also receive them.

    >>> _is_given_data(Service(command="sh -c 'app {data} >{data}/app.log'"))
    True
    >>> _is_given_data(Service(command="mock --pid={data}/mock.pid"))
    False
    """
    texts = (*words_of(service.command), *service.env.values())
    words = (word for text in texts for word in str(text).split())
    return any(
        "data" in placeholders(word) and not word.endswith((".log", ".pid")) for word in words
    )


def _ports_of(node: Node) -> list[int]:
    return [split_address(address)[1] for address in (node.address, *node.ports.values())]


class StackApplication:
    """Implements ``SweptApplication``. The stack's commands are its programs.

    Args:
        ready_s: the sweep's setting. It overrides the option ``ready-seconds`` of the services.
        has_action_data: whether the action is a command whose changes to files are calls.

    Raises:
        RequestError: the stack is invalid.
        NotInstalled: a server or its driver is missing.
    """

    services: Mapping[str, tuple[str, ...]]
    links: Mapping[str, tuple[str, str]]
    proxies: Proxies
    ports: Collection[int] = ()
    action_files: Mapping[str, object] | None = None
    servers: Mapping[str, SweptServer] = {}
    replicas: Mapping[str, Replicas] = {}
    _running: RunningStack
    _view: OutsideView
    _reader_view: OutsideView

    def __init__(
        self,
        stack: Stack,
        catalog: Catalog,
        name: str = "stack",
        *,
        ready_s: float | None = None,
        has_action_data: bool = False,
    ) -> None:
        self.clock = SharedClock()
        self._has_action_data = has_action_data
        self._action_data: ActionData | None = None
        stack = _with_server_defaults(without_clients(stack))
        self._stack = stack
        self.services = {name: nodes_of(stack, name) for name in stack.services}
        self._commands = [name for name, service in stack.services.items() if service.command]
        self._servers = [name for name in stack.services if name not in self._commands]
        self.programs = tuple(node for name in self._commands for node in self.services[name])
        self.protected = frozenset(
            name for name, service in stack.services.items() if not service.faults
        )
        self.passive = frozenset(
            name for name, service in stack.services.items() if service.passive
        )
        self.given_data = frozenset(
            name for name in self._commands if _is_given_data(stack.services[name])
        )
        for server in self._servers:
            for word in words_of(stack.services[server].setup):
                if any(data_owner(stack, name) for name in placeholders(word)):
                    raise RequestError(
                        f"service {server!r}: its setup cannot use {word}, because a sweep empties "
                        "that directory before each attempt. Use the setup of a command"
                    )
            for command in set(stack.services[server].after).intersection(self._commands):
                raise RequestError(
                    f"service {server!r}: it cannot start after the command {command!r}, because "
                    "a sweep keeps the servers running while it restarts the commands"
                )
        catalog = with_system_options(catalog, [stack])
        catalog = replace(catalog, systems=ChainMap({name: stack}, catalog.systems))  # type: ignore[arg-type]
        settings = {"workload": "register", "system": name, "on": "local", "seed": 0}
        options = {"op-timeout": str(_SERVER_TIMEOUT_S)}
        if ready_s is not None:
            options["ready-seconds"] = str(ready_s)
        self._ready_s = ready_s or READY_S
        settings |= {"options": options, "load": catalog.loaded}
        self.spec = make_spec(settings, catalog)
        self._system = cast("StackSystem", make_system(self.spec, catalog))
        self._system.validate(self.spec)
        self._testbed: LocalTestbed | None = None
        self._restorers: list[_Restorer] = []
        self._preloaders: list[Preloader] = []
        self._is_fresh = True
        self._is_tracing = True
        self._has_tracer = False
        self._gaps: dict[str, str] = {}
        """Why the files of a service are not traced."""

    @property
    def _bed(self) -> LocalTestbed:
        assert self._testbed is not None
        return self._testbed

    async def open(self, directory: Path, label: str, journal: Journal) -> None:
        spec, server = self.spec, self._system.server
        run = RunInfo(
            spec=spec,
            directory=str(directory),
            label=label,
            random=Random(spec.seed),
            journal=journal,
            events=lambda _: None,
            ports=tuple(server.ports),
            parses_calls=True,
        )
        testbed = cast("LocalTestbed", await LocalSubstrate().open(run))
        self._testbed = testbed
        self.proxies = testbed.net.proxies
        self._preloaders = [Preloader(testbed.node(name).host) for name in self.programs]
        links = await self._open_links(("", *server.ports)) | await self._open_reader_links()
        for service, names in self.services.items():
            for name in names:
                is_traced = service in self._commands and service not in self.protected
                files = await self._open_file_link(name) if is_traced else None
                self._wrap_launches(service, testbed.node(name).host, files)
        if self._has_action_data:
            self._action_data = ActionData(testbed.files)
            shared = [testbed.node(name).data_dir for name in self.programs]
            self.action_files = await self._action_data.open(self.proxies, shared)
            self.links = {**self.links, **ActionData.links}
        self._redirect_own_ports(links)
        self.ports = {port for ends in links.values() for port in ends}
        self._running = RunningStack(
            self._stack,
            self._system,
            spec,
            testbed,
            random=run.random,
            pacer=LoopPacer(testbed),
            logs=directory / "logs",
        )
        await self._start_servers()
        self._restorers = await gather_all(
            save_data(*self._running.service(name)) for name in self._servers
        )
        for name, restore in zip(self._servers, self._restorers, strict=True):
            await self._expose_to_faults(name, restore)

    async def _expose_to_faults(self, name: str, restore: _Restorer) -> None:
        system, nodes = self._stack.services[name].system, self.services[name]
        running, testbed = self._running.service(name)
        if faults_of(system, len(nodes)):
            start = await restarter_of(running, testbed)
            server = StackServer(system, self.node(nodes[0]), start, restore)
            self.servers = {**self.servers, name: server}
        elif replicas := await Replicas.of(running, nodes, self._ready_s):
            self.replicas = {**self.replicas, name: replicas}

    async def _start_servers(self) -> None:
        async with self._time_limit(ready_seconds_of(self._system, self.spec)):
            await self._running.bring_up(self._servers)

    async def mount_disks(self) -> Mapping[str, DiskClient]:
        disks = {}
        exposed = set(self._commands) - self.protected
        shared = {owner for name in exposed for owner in shared_data_of(self._stack, name)}
        for service in sorted(exposed | shared):
            for node in map(self._bed.node, self.services[service]):
                node.host.disk = await LocalDisk.mount(node.data_dir, self._bed.run)
                directory = await asyncio.to_thread(os.path.realpath, node.data_dir)
                disks[directory] = node.host.disk.client
        return disks

    def pids(self, node: str) -> Collection[int]:
        return self._bed.node(node).host.pids()

    async def _open_links(self, ports: Collection[str]) -> dict[str, tuple[int, int]]:
        """Open the test's own links, which the servers' readiness checks must not use.

        Return the port at which each link of the proxy listens, and the one to which it connects.
        """
        nodes = self._bed.nodes
        specs = {}
        links = {}
        ends = {}
        for name, node in nodes.items():
            for port in ports:
                number = split_address(node.ports.get(port, node.address))[1]
                link = proxy_name((CLIENT, name), port)
                specs[name, port] = LinkSpec(name=link, port=number, parses=True)
                for caller in {CLIENT, *self.programs} - {name}:
                    links[proxy_name((caller, name), port)] = caller, name
                for caller in nodes:
                    if listening := self._bed.net.port((caller, name), port):
                        ends[proxy_name((caller, name), port)] = listening, number
        self.links = links
        opened = await self.proxies.open(list(specs.values()), 0)
        addresses = {key: f"{HOST}:{opened[link.name]}" for key, link in specs.items()}
        self._view = OutsideView(self._stack, self._system.systems, addresses, self._bed)
        return ends | {link.name: (opened[link.name], link.port) for link in specs.values()}

    def _redirect_own_ports(self, ends: Mapping[str, tuple[int, int]]) -> None:
        """Lead a caller through the proxy even if a service has advertised its own port to it."""
        sandbox = inside.current()
        if not sandbox.is_confined:
            return
        for caller in (CLIENT, *self.programs):
            ports = {
                own: (HOST, listening)
                for link, (listening, own) in ends.items()
                if link in self.links and self.links[link][0] == caller
            }
            sandbox.redirect(ports, caller)

    async def _open_reader_links(self) -> dict[str, tuple[int, int]]:
        """The commands of starter checks also use these links, whose calls are not reported."""
        specs = {
            node: LinkSpec(
                name=proxy_name((_READER, node), ""), port=_ports_of(self.node(node))[0]
            )
            for server in self._servers
            for node in self.services[server]
        }
        opened = await self.proxies.open(list(specs.values()), 0)
        addresses = {(node, ""): f"{HOST}:{opened[link.name]}" for node, link in specs.items()}
        self._reader_view = OutsideView(self._stack, self._system.systems, addresses, self._bed)
        return {link.name: (opened[link.name], link.port) for link in specs.values()}

    def _wrap_launches(
        self, service: str, host: ProcessHost, files: Mapping[str, object] | None
    ) -> None:
        """Name a node's processes for the sandbox, and trace them for ``files`` and the clock."""
        launch = host.launcher

        async def launch_named(argv: Sequence[str], **options: Any) -> ProcessInstance:
            options["environment"] = {**options["environment"], CALLER: service}
            traced_files = files if self._is_tracing else None
            if reason := reason_not_to_trace(argv[0], os.environ | options["environment"]):
                self.clock.rule_out(reason)
                if traced_files:
                    self._gaps[service] = reason
                return await launch(argv, **options)
            role = self._role_of(service)
            if traced_files or role:
                sandbox = inside.current()
                if prefix := sandbox.tracing_prefix(
                    service, traced_files, role, is_keeper=True
                ):
                    options["command_prefix"] = prefix
                    self._has_tracer |= service in self._commands
            return await launch(argv, **options)

        host.launcher = launch_named

    def _role_of(self, service: str) -> str:
        """Return how a service takes part in the clock, or "" if it does not."""
        if self.clock.obstacle and not self.clock.is_started:
            return ""
        if service in self._commands:
            return "program" if self._is_tracing or self.clock.is_started else ""
        kind = of_system(self._stack.services[service].system)
        is_single_redis = (
            kind is not None and kind.name == "Redis" and len(self.services[service]) == 1
        )
        return "ticker" if is_single_redis else "server"

    async def _open_file_link(self, name: str) -> dict[str, object]:
        """Make a program's changes to files calls. Return the arguments for its tracer."""
        control_file = self._bed.node(name).host.paths.control_file
        link = LinkSpec(name=f"{name}->{FILES}", port=0, files=f"{control_file}.f")
        await self.proxies.open([link], 0)
        self.links = {**self.links, link.name: (name, FILES)}
        directories = (self._bed.node(program).data_dir for program in self.programs)
        own_files = (control_file, self._bed.files.log(name))
        return {
            "address": link.files,
            "roots": dict.fromkeys(map(os.path.realpath, directories), ""),
            "ignored": list(map(os.path.realpath, own_files)),
        }

    @contextlib.asynccontextmanager
    async def _time_limit(self, limit_s: float | None) -> AsyncIterator[None]:
        """A starter and a setup have their own time limits."""
        began_s = time.monotonic()
        try:
            async with asyncio.timeout(limit_s):
                yield
        except TimeoutError:
            raise CannotError(
                f"the stack was not ready after {time.monotonic() - began_s:.0f} s "
                f"({self._running.describe_wait()}). "
                f"Check the logs in {self._bed.files.directory}/logs. {MORE_TIME}"
            ) from None

    async def start(self, starter: Starter, *, may_preload: bool) -> None:
        if not self._is_fresh:
            if self.clock.is_far_ahead:
                await self._rewind()
            for name in self.programs:
                clear_directory(self._bed.node(name).data_dir)
            await gather_all(restore() for restore in self._restorers)
        self._is_fresh = False
        await gather_all(replicas.catch_up() for replicas in self.replicas.values())
        if self._action_data is not None:
            await self._action_data.reset()
        await gather_all(
            preloader.begin(may_preload=may_preload) for preloader in self._preloaders
        )
        async with self._time_limit(None):
            await self._running.bring_up(self._commands, starter)

    async def _rewind(self) -> None:
        """Return to the real time, at which nothing of the setup or the fixtures has expired.

        The servers that can be restarted never see their clock go back. Restoring starts them again.
        """
        await gather_all(server.shut_down() for server in self.servers.values())
        self.clock.rewind()

    def trace(self, *, is_enabled: bool) -> None:
        self._is_tracing = is_enabled

    def has_tracer(self) -> bool:
        return self._has_tracer

    async def read_files(self, node: str) -> ProgramFiles:
        if node == CLIENT and self._action_data is not None:
            return await self._action_data.read()
        contents = await asyncio.to_thread(read_directory, self.node(node).data_dir)
        service = node.rpartition("-")[0]
        owner = node if len(self.services[service]) > 1 else service
        return ProgramFiles(contents, f"{owner}.data")

    def server_urls(self) -> Mapping[str, str]:
        urls = dict.fromkeys(self._servers, "")
        for server in self._servers:
            with contextlib.suppress(RequestError):  # no one URL stands for its nodes
                name = self.replicas[server].primary if server in self.replicas else server
                urls[server] = self._reader_view.value(name)
        return urls

    async def stop(self) -> None:
        await gather_all(self._bed.node(name).kill() for name in self.programs)
        for crash in self._bed.crashes():
            if crash.node not in self.programs:
                raise CannotError(
                    f"the server {crash.node} exited with {crash.reason}. See "
                    + self._bed.files.log(crash.node)
                )

    async def close(self) -> None:
        self.clock.close()
        if self._testbed is not None:
            self._redirect_own_ports({})
            try:
                await gather_all(self._bed.node(name).kill() for name in self.programs)
                await gather_all(preloader.close() for preloader in self._preloaders)
                if hasattr(self, "_running"):
                    await self._running.stop()
            finally:
                await self._testbed.close()

    def node(self, name: str) -> RealNode[Any]:
        return self._bed.node(name)

    async def send_stop_signal(self, node: str) -> StopPolicy:
        service = self._stack.services[node.rpartition("-")[0]]
        stop_signal = signal_named(service.stop_signal)
        await self._bed.node(node).begin_stop(stop_signal)
        return StopPolicy(stop_signal.name, service.stop_grace_s)

    def describe_wait(self) -> str:
        return self._running.describe_wait() if hasattr(self, "_running") else ""

    def ready_s(self, node: str) -> float:
        return self._ready_s

    async def is_listening(self, node: str, *, is_migrating: bool = False) -> bool | None:
        if listens(self._stack, node.rpartition("-")[0]):
            return await accepts_connections(self._bed.node(node).address)
        return None

    async def is_busy(self, nodes: Collection[str]) -> bool:
        return await are_busy(pid for name in nodes for pid in self.pids(name))

    async def bypasses(self) -> Collection[Bypass]:
        return ()

    def remarks(self) -> Sequence[Remark]:
        return [unrecorded_files_remark(*gap) for gap in self._gaps.items()]

    def value(self, placeholder: str) -> str:
        if placeholder == DATA and self._action_data is not None:
            return self._action_data.directory
        return self._view.value(placeholder)

    def environment(self) -> Mapping[str, str]:
        return self._view.environment()
