"""Starts the services of a stack in order, and opens the sessions of its clients."""

from __future__ import annotations

import asyncio
import graphlib
import posixpath
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

from splitbrain.checkers.runs.node_crash import last_relevant_line
from splitbrain.contracts.deployment import raise_crash
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.services import Composite, RunningComposite, ServiceView
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Links, Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.env.tasks import end_tasks
from splitbrain.errors import NodeFailed
from splitbrain.substrates.sandbox.messages import CALLER, SETUP
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.lifecycle import start_system
from splitbrain.systems.stack.commands import Commands, CommandSystem
from splitbrain.systems.stack.definition import Stack, listens
from splitbrain.systems.stack.supervisor import is_stable

_GRACE_S: Final = 0.5
"""How long a command without a port must keep running to be considered ready."""
_OUTPUT_LINES: Final = 20
_WITH_OUTPUT_FILE: Final = 'exec "$@" >"$0" 2>&1'

Launch = Callable[[], Awaitable[None]]
"""Starts the program of a node."""
Starter = Callable[[Mapping[str, Launch]], Awaitable[bool]]
"""Launches and supervises the nodes of a service, and returns whether they became ready."""


def log_reference(path: Path, lines: Sequence[str]) -> str:
    """Name the log of a failed setup, given its last lines."""
    line = last_relevant_line(lines)
    return f'It logged "{line}" in {path}' if line else f"It logged nothing in {path}"


class _ServiceTestbed:
    """A testbed in which a service's system sees only its own nodes."""

    def __init__(self, testbed: Testbed, service: ServiceView) -> None:
        self._testbed = testbed
        self._ports = service.system.server.ports
        self.nodes = {name: testbed.node(name) for name in service.nodes}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._testbed, name)

    def links(self, node: str) -> Links:
        def own(addresses: Mapping[str, str]) -> dict[str, str]:
            return {name: address for name, address in addresses.items() if name in self.nodes}

        links = self._testbed.links(node)
        return Links(own(links), {port: own(links.at(port)) for port in self._ports})


class _Worker(DeployedCluster):
    """A started command that does not listen."""

    async def ready(self) -> None:
        await asyncio.sleep(_GRACE_S)
        raise_crash(self._testbed)


class RunningStack(RunningComposite):
    """Services wait for each other, so ``ready`` starts them.

    Args:
        logs: the directory of the nodes' logs, if the nodes share this machine's files. The output
            of each service's latest setup is then kept there.
    """

    def __init__(
        self,
        stack: Stack,
        system: Composite,
        spec: TestSpec,
        testbed: Testbed,
        *,
        random: Random,
        pacer: Pacer,
        logs: Path | None = None,
    ) -> None:
        self._logs = logs
        self._stack = stack
        self._system = system
        self._spec = spec
        self._testbed = testbed
        self._random = random
        self._pacer = pacer
        self._services = {service.name: service for service in system.services(spec)}
        self._entry = next(service for service in self._services.values() if service.is_entry)
        self._commands = Commands(stack, system.systems, spec, testbed)
        self._running: dict[str, RunningSystem] = {}
        self.openers = {name: partial(self._session, name) for name in system.vocabularies}
        self._steps: dict[str, str] = {}
        """What each service that is starting has not done yet."""
        after = {name: service.after for name, service in stack.services.items()}
        self._order = tuple(graphlib.TopologicalSorter(after).static_order())

    def describe_wait(self) -> str:
        steps = self._steps.copy()  # a sweep's time limit calls this from another thread
        return "; ".join(f"service {name!r} {step}" for name, step in steps.items())

    def service(self, name: str) -> tuple[RunningSystem, Testbed]:
        return self._running[name], self._testbed_of(name)

    def _testbed_of(self, name: str) -> Testbed:
        return cast("Testbed", _ServiceTestbed(self._testbed, self._services[name]))

    async def ready(self) -> None:
        await self.bring_up(self._order)

    async def bring_up(self, names: Sequence[str], starter: Starter | None = None) -> None:
        """Start and set up these services in order. Any others that they need must be running.

        With a ``starter``, all of them must be commands.
        """
        done = {name: asyncio.Event() for name in names}
        tasks = [asyncio.create_task(self._bring_up(name, done, starter)) for name in names]
        try:
            await asyncio.gather(*tasks)
        finally:
            await end_tasks(tasks)
        if starter is None:
            raise_crash(self._testbed)

    async def _bring_up(
        self, name: str, done: Mapping[str, asyncio.Event], starter: Starter | None
    ) -> None:
        service = self._stack.services[name]
        for other in done.keys() & service.after:
            await done[other].wait()
        self._steps[name] = (
            "does not listen at {host}:{port}" if service.command else "is still starting"
        )
        if starter is None:
            await self._launch(name)
            await self._running[name].ready()
            is_ready = True
        else:
            is_ready = await starter(self._launches(name))
        if service.setup and is_ready:
            self._steps[name] = "has not finished its setup"
            await self._set_up(name)
        del self._steps[name]
        done[name].set()

    async def launch_all(self) -> None:
        for name in self._order:
            await self._launch(name)

    async def _launch(self, name: str) -> None:
        service = self._services[name]
        testbed = self._testbed_of(name)
        system = service.system
        random = self._random.child(name)
        if not isinstance(system, CommandSystem):
            self._running[name] = await start_system(
                system, service.spec, testbed, random, self._pacer
            )
            return
        make = DeployedCluster if listens(self._stack, name) else _Worker
        self._running[name] = make(system, service.spec, testbed)
        for launch in self._launches(name).values():
            await launch()

    def _launches(self, name: str) -> dict[str, Launch]:
        return {
            node: partial(self._testbed.node(node).start, self._commands.program(name, node))
            for node in self._services[name].nodes
        }

    async def _set_up(self, name: str) -> None:
        node = self._services[name].nodes[0]
        if not self._stack.services[name].command:
            await self._write_files(name, node)
        argv = self._commands.setup(name, node)
        log = self._logs / f"{node}.setup.log" if self._logs else None
        if log:
            self._steps[name] += f", whose log is {log}"
            argv = ("sh", "-c", _WITH_OUTPUT_FILE, str(log), *argv)
            argv = ("env", f"{CALLER}={name}{SETUP}", *argv)  # for the sandbox of a sweep
        result = await self._testbed.node(node).exec(
            argv, timeout_s=RunOptions.of(self._services[name].spec).ready_seconds
        )
        if result.code:
            output = await asyncio.to_thread(log.read_bytes) if log else b""
            output += result.out + result.err
            lines = output.decode(errors="replace").splitlines()[-_OUTPUT_LINES:]
            reason = f"the setup of service {name!r} exited with status {result.code}"
            if log:
                reason += f". {log_reference(log, lines)}"
                reason += f". The service's own log is {log.with_name(f'{node}.log')}"
            raise NodeFailed(node, reason, tuple(lines))

    async def _write_files(self, name: str, node: str) -> None:
        """Write the files for a system's setup. Those of a command are part of its program."""
        host = self._testbed.node(node)
        directory = self._commands.config_dir(node)
        for file, content in self._commands.files(name, node).items():
            path = posixpath.join(directory, file)
            await host.exec(("mkdir", "-p", posixpath.dirname(path)))
            await host.put(path, content)

    async def crash_loops(self, is_over: Callable[[], bool]) -> Sequence[str]:
        services = (
            service
            for name, service in self._services.items()
            if self._stack.services[name].restart
        )
        nodes = [node for service in services for node in service.nodes]
        while True:
            nodes = [node for node in nodes if not await is_stable(self._testbed.node(node))]
            if not nodes or is_over():
                return nodes
            await asyncio.sleep(_GRACE_S)

    async def _session(self, vocabulary: str, node: str) -> Any:
        if vocabulary in self._system.clients:
            address = self._testbed.client_address(node)
            return await self._system.open_session(self._spec, vocabulary, address)
        name = self._entry.name
        behind = self._stack.services[name].proxy_for
        if behind:  # the worker's route leads to the proxy
            name, node = behind, self._services[behind].nodes[0]
        return await self._running[name].openers[vocabulary](node)

    async def primaries(self) -> Sequence[str]:
        return await self._running[self._entry.name].primaries()

    async def server_versions(self) -> Sequence[str]:
        return [
            f"{name}: {version}"
            for name in self._services
            for version in await self._running[name].server_versions()
            if version
        ]

    async def settings(self) -> Mapping[str, str]:
        return {
            f"{name}.{key}": value
            for name in self._services
            for key, value in (await self._running[name].settings() or {}).items()
        }

    async def server_time(self, node: str) -> float | None:
        return await self._running[node.rpartition("-")[0]].server_time(node)

    async def accepts_clients(self, node: str) -> bool:
        return await self._running[node.rpartition("-")[0]].accepts_clients(node)

    async def stop(self) -> None:
        """Stop the commands first, so that they do not log the loss of their servers."""
        commands = [name for name in self._running if self._stack.services[name].command]
        try:
            await asyncio.gather(*(self._running.pop(name).stop() for name in commands))
        finally:
            await asyncio.gather(*(running.stop() for running in self._running.values()))
