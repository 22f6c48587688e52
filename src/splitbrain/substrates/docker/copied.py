"""A testbed that starts a private copy of a Compose file, and borrows its containers."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from docker import DockerClient
from splitbrain.contracts.confinement import ConfinesClients
from splitbrain.contracts.deployment import accepts_connections
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.testbed import RunInfo
from splitbrain.env.assertions import OUTPUT_VARIABLE
from splitbrain.errors import HostError
from splitbrain.substrates.addresses import address_of
from splitbrain.substrates.docker.borrowed import BorrowedTestbed, Target
from splitbrain.substrates.docker.compose.client_access import ClientAccess
from splitbrain.substrates.docker.compose.cluster_file import cluster_file, project_name
from splitbrain.substrates.docker.compose.container import Container
from splitbrain.substrates.docker.compose.original import reserved_ports
from splitbrain.substrates.docker.compose.replica import (
    make_internal_network,
    own_config,
    run_compose,
)
from splitbrain.substrates.docker.compose.volumes import Volumes
from splitbrain.substrates.docker.engine import labels
from splitbrain.substrates.docker.heal import remove_labelled
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.docker.testbed import find_image

_SETTLED_S: Final = 1.0
_ASSERTIONS: Final = "/splitbrain-assertions"


class CopiedTestbed(BorrowedTestbed, ConfinesClients):
    """The containers of a project that exists only during the run.

    Args:
        ports: the port at which each node serves clients.
    """

    has_new_containers = True
    _access: ClientAccess

    def __init__(
        self,
        run: RunInfo,
        options: DockerOptions,
        client: DockerClient,
        image: str,
        ports: dict[str, int],
    ) -> None:
        self._file = cluster_file(options)
        self._name = project_name(run.label)
        self._ports = ports
        self._act: int | None = None
        self._reservation = contextlib.ExitStack()
        started = {**run.spec.options, **DockerOptions.named(compose=self._name)}
        super().__init__(run, DockerOptions.of(started), client, image)

    async def _open(self) -> None:
        run = self.run
        self._act = run.intend(
            "copy-project", self._name, engine=self.engine.url, undo="remove-container"
        )
        subnet = await make_internal_network(self.engine, self._name, run.label)
        refusals, is_enabled = Path(self.files.log("_refused")), self._options.confine_clients
        self._access = ClientAccess(self._file, subnet, refusals, is_enabled=is_enabled)
        content = self._file.copy(self._name, subnet, labels(run.label), await self._storage())
        self._adapt(content["services"])
        path = Path(self.files.sockets) / "compose.json"
        path.write_text(json.dumps(content), encoding="utf-8")
        argv = (*self._file.project.command, "-p", self._name, "-f", str(path))
        await run_compose((*argv, "up", "--detach"), run, Path(self.files.log("_compose")))
        await self._end_restart_policies(subnet)
        await super()._open()

    def confined(self, argv: Sequence[str], proxies: Mapping[str, str] = {}) -> Sequence[str]:
        return self._access.command(argv, proxies)

    async def reject_original(self, *, has_clients_in_process: bool) -> None:
        if await asyncio.to_thread(
            self._access.reject_original, has_clients_in_process=has_clients_in_process
        ):
            self._reservation.enter_context(
                reserved_ports(self._file.project, is_required=self._options.confine_clients)
            )

    async def _targets(self) -> Mapping[str, Target]:
        targets = await super()._targets()
        return {name: replace(each, port=self._ports[name]) for name, each in targets.items()}

    async def _storage(self) -> dict[str, list[str]]:
        """Create empty volumes, and copies of the bind mounts. Return those of each container."""
        volumes = Volumes(self.engine, self.run.label)
        replaced = await volumes.replace(self._file.mounts())
        if any(view.mount.kind == "bind" for view in volumes.views):
            image = await asyncio.to_thread(find_image, self.engine.client, DockerOptions(), {})
            command = ("sleep", "infinity")
            config = own_config(image, self.run.label, command, volumes.keeper_config())
            log = Path(self.files.log("_volumes"))
            await volumes.open(
                Container(self.engine, "_volumes", f"{self._name}._volumes", config, log)
            )
        return {name: [mount["Source"] for mount in own] for name, own in replaced.items()}

    def _adapt(self, services: dict[str, Any]) -> None:
        """Keep the client's service running, and give each node a file for its assertions."""
        for name, entry in services.items():
            if self._file.containers[name] == self._options.client_service:
                entry["stdin_open"] = True  # its command may be the client, which then waits
            if name in self._ports:
                # The image may have no directory in which its user can write.
                directory = self.assertion_directory(name)
                mount = {"type": "bind", "source": str(directory), "target": _ASSERTIONS}
                entry["volumes"].append(mount)
                variables = entry.get("environment") or {}
                entry["environment"] = {
                    **variables,
                    OUTPUT_VARIABLE: f"{_ASSERTIONS}/sdk.jsonl",
                }

    async def _end_restart_policies(self, subnet: str) -> None:
        """Let Docker restart the nodes only until all of them stay up. A later exit is a crash.

        Many projects rely on such restarts for a node that starts before the one that it joins.
        """
        services, containers = self._file.project.services, self._file.containers
        nodes = [name for name in self._ports if services[containers[name]].restart != "no"]
        if not nodes:
            return
        limit_s = RunOptions.of(self.run.spec).ready_seconds
        with contextlib.suppress(
            TimeoutError
        ):  # the run then reports the node that is not ready
            async with asyncio.timeout(limit_s):
                previous: list[str] = []
                while True:
                    starts = [await self._serving_since(name, subnet) for name in nodes]
                    if all(starts) and starts == previous:
                        break
                    previous = starts
                    await asyncio.sleep(_SETTLED_S)
        for name in nodes:
            await self.engine.call(
                "update_container", f"{self._name}-{name}", restart_policy={"Name": "no"}
            )

    async def _serving_since(self, node: str, subnet: str) -> str:
        """Return when a node's container started, or "" if it does not accept clients."""
        state = (await self.engine.call("inspect_container", f"{self._name}-{node}"))["State"]
        if state["Status"] != "running":
            return ""
        ip, port = address_of(subnet, list(self._file.containers), node), self._ports[node]
        if port and not await accepts_connections(f"{ip}:{port}"):
            return ""
        return str(state["StartedAt"])

    async def _clean_hosts(self) -> None:
        try:
            await super()._clean_hosts()
            await self._save_other_logs()
        finally:
            self._reservation.close()
            _, left = await asyncio.to_thread(remove_labelled, self.run.label, self.engine.url)
            if hasattr(self, "_access"):
                await asyncio.to_thread(self._access.report_refusals)
        if left:
            raise HostError(left[0])
        if self._act is not None:
            self.run.journal.undone(self._act)

    async def _save_other_logs(self) -> None:
        for name in self._file.containers.keys() - self.nodes.keys():
            with contextlib.suppress(HostError, FileNotFoundError):  # it was never created
                output = await self.engine.call("logs", f"{self._name}-{name}")
                await asyncio.to_thread(Path(self.files.log(name)).write_bytes, output)
