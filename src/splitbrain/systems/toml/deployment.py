"""The ``Deployment`` of a system file, which runs its ``setup``, ``ready`` and ``leader`` commands."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Final

from splitbrain.contracts.confinement import ConfinesClients
from splitbrain.contracts.deployment import accepts_connections, poll_leaders
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.substrate_capabilities import HasRunFiles, provides
from splitbrain.contracts.system import election_s_of
from splitbrain.errors import Definite, HostError
from splitbrain.systems.client_program.client_adapter import ServedByProgram

_QUERY_S: Final = 10.0
_RETRY_S: Final = 0.1
_POLL_T: Final = 0.4
_FOLLOWER_T: Final = 0.1
"""For how many election timeouts a negative result of the leader command is reused."""
_EXCERPT_MAX: Final = 300


class TomlDeployment(ServedByProgram):
    async def launch(self, start: Callable[[Iterable[str]], Awaitable[None]]) -> None:
        """Start all nodes. If they join a cluster, each waits until the previous one is ready."""
        is_dry_run = not provides(self.testbed, HasRunFiles)
        if is_dry_run or not self.system.form.join:
            await start(self.spec.nodes)
            return
        limit_s = RunOptions.of(self.spec).ready_seconds
        for node in self.spec.nodes:
            await start([node])
            try:
                async with asyncio.timeout(limit_s):
                    await self.wait_until(partial(self.is_ready, node), "its port is closed")
            except TimeoutError:
                raise HostError(
                    f"{node} was not ready within {limit_s:g} s (option ready-seconds), so the "
                    f"next node cannot join: {self._awaited}"
                ) from None

    async def initialize(self) -> None:
        if not self.system.form.setup:
            return
        for node in self.spec.nodes:
            address = self.address(node)
            await self.wait_until(partial(accepts_connections, address), f"{node} at {address}")
        await self.wait_until(
            partial(self._succeeds, "setup", self.spec.nodes[0], None),
            "the setup command has not exited",
        )

    async def is_ready(self, node: str) -> bool:
        if not await accepts_connections(self.address(node)):
            return False
        return not self.system.form.ready or await self._succeeds("ready", node, _QUERY_S)

    async def _succeeds(self, key: str, node: str, timeout_s: float | None) -> bool:
        try:
            async with asyncio.timeout(timeout_s):
                await self._output_of(key, node)
        except TimeoutError:
            self._awaited = f"the {key} command for {node} took more than {timeout_s:g} s"
        except Definite:
            await asyncio.sleep(_RETRY_S)
        else:
            return True
        return False

    async def _output_of(
        self, key: str, node: str, *, second: Mapping[str, str] = {}, subject: str = ""
    ) -> str:
        """Run one of the file's commands on this machine. Raise Definite if it fails.

        Args:
            subject: a node that the command names to the cluster, and so needs its own addresses
                instead of those of a proxy or a published port.
        """

        def address_of(name: str, port: str) -> str:
            if name != subject:
                return self.testbed.client_address(name, port=port)
            own = self.testbed.node(name)
            return own.ports[port] if port else own.address

        values = self.system.placeholders(
            self.spec, self.testbed.node(node), address_of, second
        )
        argv = values.argv(self.system.form.commands[key])
        if provides(self.testbed, ConfinesClients):
            argv = list(self.testbed.confined(argv))
        process = await asyncio.create_subprocess_exec(
            *argv,
            cwd=self.system.directory,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            start_new_session=True,
        )
        try:
            output, errors = await process.communicate()
        except asyncio.CancelledError:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.communicate()
            raise
        # After a failure, the error must not be cut off by a long text about the usage.
        streams = (errors, output) if process.returncode else (output, errors)
        printed = " ".join(b" ".join(streams).decode(errors="replace").split())
        name = key.removesuffix(".command")
        self._awaited = (
            f"the {name} command for {node} exited with {process.returncode}, and printed "
            f"{printed[:_EXCERPT_MAX]!r}"
        )
        if process.returncode:
            raise Definite("command-failed", self._awaited)
        return output.decode(errors="replace")

    def _identifies(self, text: str, node: str) -> bool:
        """Whether a text is a node's name, number, host, address or URL."""
        location = text.rpartition("://")[2].rstrip("/")
        own = self.testbed.node(node)
        if location in (own.address, *own.ports.values()):
            return True
        names = [node]
        if not self.spec.traits.shares_ip_address:
            names.append(own.address.rpartition(":")[0])
        number = str(self.spec.nodes.index(node) + 1)
        return text == number or location.partition(":")[0] in names


class DeploymentWithLeader(TomlDeployment):
    """Runs the command sparingly, because starting it can cost more CPU time than the servers use."""

    def __init__(self) -> None:
        election_s = election_s_of(self.system, self.spec)
        self.leader_poll_s = _POLL_T * election_s
        self._follower_s = _FOLLOWER_T * election_s
        self._is_follower_until: dict[str, float] = {}

    async def wait_ready(self) -> None:
        """Also wait for a leader, so that a command with the wrong output is an error."""
        await super().wait_ready()
        await self.wait_until(self._has_leader)

    async def _has_leader(self) -> bool:
        previous = self._awaited
        leaders = await poll_leaders(self._names_itself, self.spec.nodes)
        if len(leaders) == 1:
            return True
        last_result = self._awaited
        if last_result is previous:
            last_result = "the leader command took more than 1 s"
        self._awaited = (
            f"{len(leaders)} nodes report being the leader: {last_result}. It must print the "
            "name, number or address of the leader, or whether the node is the leader"
        )
        await asyncio.sleep(_RETRY_S)
        return False

    async def is_leader(self, node: str) -> bool:
        if time.monotonic() < self._is_follower_until.get(node, 0.0):
            return False
        with contextlib.suppress(Definite):
            if await self._names_itself(node):
                return True
        self._is_follower_until[node] = time.monotonic() + self._follower_s
        return False

    async def _names_itself(self, node: str) -> bool:
        """Whether the command prints ``true`` for a node, or anything that identifies that node."""
        output = (await self._output_of("leader", node)).strip().strip('"')
        return output.lower() == "true" or self._identifies(output, node)
