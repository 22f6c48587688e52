"""Existing containers as nodes. The run borrows them and restores their state afterward.

No container is created or removed, and each node runs its container's own program. ``start`` uses
the running container, a kill is ``docker kill``, and a restart is ``docker start``. Links are cut
inside the container's network namespace. A restart creates a new namespace and runs the entry point
immediately, so packets can cross a partition for a fraction of a second until the firewall rules
are restored.

The container's image, labels, networks, limits and restart policy are never changed. Docker does
not restart a container that was killed through its API, regardless of the restart policy. If a
container exits by itself and its policy restarts it, the test still counts that as a crash.

At the end of the run, each container is restored to its original state. The journal has these
records for each container::

    borrow-container   the original state: running, paused or stopped
    kill-container     undone once the container runs again; ``finished`` is its exit time
    start-container    ``started`` is its start time
    patch-clocks       undone once the clock agent has restored the container's processes
    pause              the same record as for any other node

From these records, ``heal`` can do the same after splitbrain has been killed. It does not touch a
container that has since been stopped or started outside splitbrain.

A node is named after its Compose service, or ``SERVICE-NUMBER`` if the service has several
containers. A container that was selected by name keeps that name.
"""

from __future__ import annotations

import asyncio
import contextlib
import posixpath
import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import docker.errors
import msgspec

from docker import DockerClient
from splitbrain.contracts.substrate_capabilities import ChecksHealth
from splitbrain.contracts.testbed import Inhabited, Program, RunInfo
from splitbrain.env.assertions import OUTPUT_VARIABLE
from splitbrain.errors import HostError, RequestError, UnknownName, Unsupported
from splitbrain.substrates.clocks.client import PATCH
from splitbrain.substrates.docker import pausing
from splitbrain.substrates.docker.compose.container import health_command
from splitbrain.substrates.docker.engine import Engine, LogCopy, returncode
from splitbrain.substrates.docker.image.engine import engine_errors
from splitbrain.substrates.docker.node import (
    ContainerHost,
    ContainerInstance,
    ContainerTestbed,
    pid_mismatch,
)
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.docker.testbed import DockerTestbed
from splitbrain.substrates.journal import Act
from splitbrain.substrates.real.assertion_files import (
    DownloadedAssertionFile,
    LocalAssertionFile,
)
from splitbrain.substrates.real.node import Paths
from splitbrain.substrates.real.testbed import gather_all

_LIMITS_UNCHANGEABLE = (
    "splitbrain does not change the resource limits of an existing container. Remove this "
    "fault from --nemesis"
)
BORROW, KILL, START = "borrow-container", "kill-container", "start-container"
PAUSE = "pause"
"""The names of journal actions. ``PAUSE`` is recorded for every kind of node."""
_STOP_S = 10
_HEALTH_S, _HEALTH_PAUSE_S = 30.0, 0.3
_EARLIEST_S = 1.0
"""Selects the whole log of a container, because Docker's client rejects the time 0."""

PROJECT = "com.docker.compose.project"
SERVICE = "com.docker.compose.service"
NUMBER = "com.docker.compose.container-number"
ONE_OFF = "com.docker.compose.oneoff"
"""Labels that ``docker compose`` and the older ``docker-compose`` put on their containers."""

RUNNING, PAUSED, STOPPED = "running", "paused", "stopped"
_STATES = {"running": RUNNING, "paused": PAUSED, "exited": STOPPED, "created": STOPPED}

_ORCHESTRATOR_LABELS = ("com.docker.swarm.", "io.kubernetes.")

Details = Mapping[str, Any]
"""The output of ``docker inspect``."""


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """An existing container that becomes a node in a test.

    Attributes:
        container: the container's ID.
        network: the network through which clients reach it.
        ips: its address on each of its networks.
        ip: the container's address on that network, or empty while it is stopped.
        port: the port that its program listens on, or 0 if it has none or several.
        exposed: its TCP ports.
        has_finished: whether it has exited with status 0.
        state: ``running``, ``paused`` or ``stopped``.
        restart_policy: the restart policy, such as ``always``, or empty if there is none.
    """

    node: str
    container: str
    name: str
    network: str
    ip: str
    port: int
    state: str
    ips: Mapping[str, str]
    exposed: Sequence[int]
    has_finished: bool
    restart_policy: str = ""


def find_targets(client: DockerClient, options: DockerOptions) -> tuple[Target, ...]:
    """Find the containers that the options select.

    A Compose project's containers are sorted by service. Named containers keep the given order.

    Raises:
        UnknownName: there is no such container or project.
        RequestError: a container is listed twice.
        HostError: the project has no containers, or a container cannot be used as a node.
    """
    with engine_errors("cannot list the Docker containers"):
        containers = client.api.containers(all=True)
        by_node = (
            _project_containers(containers, options.compose)
            if options.compose
            else _named_containers(containers, options.containers)
        )
        details_by_node = {
            node: client.api.inspect_container(entry["Id"]) for node, entry in by_node.items()
        }
        names = {name for details in details_by_node.values() for name in _networks(details)}
        networks = {name: client.api.inspect_network(name) for name in sorted(names)}
    port = options.ports[0] if len(options.ports) == 1 else 0
    return make_targets(details_by_node, networks, port)


def _project_containers(containers: Sequence[Details], project: str) -> dict[str, Details]:
    by_service: dict[str, list[Details]] = {}
    projects = set()
    for entry in containers:
        labels = entry.get("Labels") or {}
        if PROJECT not in labels or labels.get(ONE_OFF, "False").lower() == "true":
            continue
        projects.add(labels[PROJECT])
        if labels[PROJECT] == project:
            by_service.setdefault(labels.get(SERVICE, ""), []).append(entry)
    if not by_service:
        error = UnknownName("compose project", project, projects)
        if error.near:
            raise error
        raise HostError(
            f"the compose project {project!r} has no containers on this machine. To start the "
            "project's containers, run this in the directory of the Compose file: docker "
            f"compose -p {project} up -d (or docker-compose)"
        )
    nodes: dict[str, Details] = {}
    for service in sorted(by_service):
        instances = sorted(by_service[service], key=_instance_number)
        for instance in instances:
            name = service if len(instances) == 1 else f"{service}-{_instance_number(instance)}"
            if name in nodes:
                raise HostError(
                    f"the Compose service {name} has the name of another service's replica. Rename it"
                )
            nodes[name] = instance
    return nodes


def _instance_number(entry: Details) -> int:
    return int(entry["Labels"].get(NUMBER, "0"))


def _named_containers(
    containers: Sequence[Details], names: Iterable[str]
) -> dict[str, Details]:
    by_name = {
        name.lstrip("/"): entry for entry in containers for name in entry.get("Names") or ()
    }
    nodes: dict[str, Details] = {}
    for name in names:
        entry = by_name.get(name)
        if entry is None:
            matches = [
                container
                for container in containers
                if len(name) >= 6 and container["Id"].startswith(name)
            ]
            if len(matches) != 1:
                raise UnknownName("container", name, by_name)
            entry = matches[0]
        if any(entry["Id"] == other["Id"] for other in nodes.values()):
            raise RequestError(f"the container {name} is listed twice in --container")
        nodes[_container_name(entry)] = entry
    return nodes


def _container_name(entry: Details) -> str:
    """Return the container's own name, ignoring the link aliases that Docker also lists."""
    names = [name.lstrip("/") for name in entry["Names"]]
    return str(next((name for name in names if "/" not in name), names[0]))


def make_targets(
    details_by_node: Mapping[str, Details], networks: Mapping[str, Details], port: int
) -> tuple[Target, ...]:
    """Check that the containers can be used as nodes, and return them as targets.

    Args:
        details_by_node: the ``docker inspect`` output for each node's container.
        networks: the ``docker inspect`` output for each of their networks.
        port: the port of all nodes, or 0 to use the port that each container exposes.

    Raises:
        HostError: a container or a network is not suitable.
    """
    users = Counter(name for details in details_by_node.values() for name in _networks(details))
    targets = []
    for node, details in details_by_node.items():
        _check(node, details)
        ips, state = _ips(details), details["State"]
        network = min(
            ips, key=lambda name: (bool(networks[name].get("Internal")), -users[name], name)
        )
        for name in ips:
            if name == network or users[name] > 1:
                _check_network(name, networks[name])
        exposed = _tcp_ports(details["Config"].get("ExposedPorts") or ())
        published = _tcp_ports(details["HostConfig"].get("PortBindings") or ())
        targets.append(
            Target(
                node=node,
                container=str(details["Id"]),
                name=str(details["Name"]).lstrip("/"),
                network=network,
                ip=ips[network],
                ips=ips,
                port=port
                or next((ports[0] for ports in (exposed, published) if len(ports) == 1), 0),
                exposed=exposed or published,
                state=_STATES[state["Status"]],
                has_finished=state["Status"] == "exited" and state.get("ExitCode") == 0,
                restart_policy=_restart_policy(details),
            )
        )
    if len(targets) > 1 and max(users.values()) == 1:
        listing = "; ".join(f"{each.node}: {', '.join(sorted(each.ips))}" for each in targets)
        raise HostError(
            f"the containers have no network in common ({listing}). Connect them to a bridge network"
        )
    return tuple(targets)


def _check(node: str, details: Details) -> None:
    state = str(details["State"]["Status"])
    if state not in _STATES:
        raise HostError(
            f"the container for {node} is in the state {state!r}, which splitbrain cannot "
            "work with. Start or stop the container before running the test"
        )
    if details["HostConfig"].get("AutoRemove"):
        raise HostError(
            f"the container for {node} was started with --rm, so a kill fault would delete "
            "the container permanently. Start it without --rm"
        )
    if any(
        name.startswith(_ORCHESTRATOR_LABELS) for name in details["Config"].get("Labels") or ()
    ):
        raise HostError(
            f"the container for {node} is managed by Swarm or Kubernetes, which would replace "
            "the container after a kill fault. Use containers started with docker run or "
            "docker compose"
        )
    mode = str(details["HostConfig"].get("NetworkMode", ""))
    if mode in ("host", "none") or mode.startswith("container:") or not _networks(details):
        raise HostError(
            f"the container for {node} uses network mode {mode}, so it has no network of its "
            "own and cannot be partitioned. Connect it to a bridge network that all nodes "
            "share"
        )


def _networks(details: Details) -> Mapping[str, Details]:
    return details["NetworkSettings"].get("Networks") or {}


def _ips(details: Details) -> dict[str, str]:
    return {name: str(each.get("IPAddress") or "") for name, each in _networks(details).items()}


def _check_network(name: str, network: Details) -> None:
    if network.get("Driver") != "bridge":
        raise HostError(
            f"network {name} uses the {network.get('Driver')} driver, but splitbrain can "
            "only reach containers on a local bridge network. Use the bridge driver"
        )
    if network.get("EnableIPv6"):
        raise HostError(
            f"network {name} has IPv6 enabled. splitbrain blocks only IPv4 traffic, so nodes "
            "could bypass a partition. Create the network without enable_ipv6"
        )


def _tcp_ports(ports: Iterable[str]) -> list[int]:
    return sorted(int(port.partition("/")[0]) for port in ports if not port.endswith("/udp"))


def _restart_policy(details: Details) -> str:
    name = str((details["HostConfig"].get("RestartPolicy") or {}).get("Name", ""))
    return "" if name == "no" else name


class Borrowed(msgspec.Struct, frozen=True, kw_only=True):
    """The information needed to restore a borrowed container.

    Attributes:
        container: the container's ID.
        former_state: ``running``, ``paused`` or ``stopped``.
        was_killed: whether the run killed the container without restarting it.
        finished_at: the time of that kill, if known. A later exit was not caused by the run.
        was_paused: whether the run paused the container without resuming it.
        has_patched_clocks: whether its processes may still have the clock agent's patch.
        start_times: the times at which the run started the container.
        image: the image of the helper containers that cut its links, or empty if the agents ran
            directly on this machine.
    """

    container: str
    name: str
    former_state: str
    was_killed: bool = False
    finished_at: str = ""
    was_paused: bool = False
    has_patched_clocks: bool = False
    start_times: frozenset[str] = frozenset()
    image: str = ""


def restore_container(api: Any, borrowed: Borrowed) -> tuple[str, ...]:
    """Restore a container's original state, and return the steps taken, such as "started".

    Args:
        api: the low-level Docker client.

    Raises:
        docker.errors.DockerException: Docker rejected a request.
    """
    try:
        state = api.inspect_container(borrowed.container)["State"]
    except docker.errors.NotFound:
        return ()  # the container has since been removed
    actions = []
    if borrowed.former_state == STOPPED:
        if state["Running"] and state["StartedAt"] in borrowed.start_times:
            if state["Paused"]:
                pausing.unpause(api, borrowed.container)
            api.stop(borrowed.container, timeout=_STOP_S)
            actions.append("stopped")
        return tuple(actions)
    if (
        not state["Running"]
        and borrowed.was_killed
        and borrowed.finished_at in ("", state["FinishedAt"])
    ):
        api.start(borrowed.container)
        actions.append("started")
        state = api.inspect_container(borrowed.container)["State"]
    if (
        state["Running"]
        and state["Paused"]
        and borrowed.was_paused
        and borrowed.former_state == RUNNING
    ):
        pausing.unpause(api, borrowed.container)
        actions.append("resumed")
    if state["Running"] and not state["Paused"] and borrowed.former_state == PAUSED:
        pausing.pause(api, borrowed.container)
        actions.append("paused")
    return tuple(actions)


def borrowed_by_engine(acts: Iterable[Act]) -> dict[str, tuple[Borrowed, ...]]:
    """Return the containers that a run has not yet restored, keyed by the engine's URL.

    Args:
        acts: the actions in the run's journal, in order.
    """
    borrowed_by_key: dict[tuple[str, str], Borrowed] = {}
    for act in acts:
        container = str(act.fields.get("container", ""))
        key = (str(act.fields.get("engine", "")), container)
        if act.name in (PAUSE, PATCH):  # these records do not include the engine
            key = next(
                (candidate for candidate in borrowed_by_key if candidate[1] == container), key
            )
        result = act.result or {}
        if act.name == BORROW and not act.undone:
            borrowed_by_key[key] = Borrowed(
                container=container,
                name=str(act.fields.get("target", "")),
                former_state=str(act.fields.get("before", RUNNING)),
                image=str(act.fields.get("image", "")),
            )
        elif key not in borrowed_by_key:
            continue
        elif act.name == KILL and not act.undone:
            finished_at = str(result.get("finished", ""))
            borrowed_by_key[key] = msgspec.structs.replace(
                borrowed_by_key[key], was_killed=True, finished_at=finished_at
            )
        elif act.name == PAUSE and not act.undone:
            borrowed_by_key[key] = msgspec.structs.replace(
                borrowed_by_key[key], was_paused=True
            )
        elif act.name == PATCH and not act.undone:
            borrowed_by_key[key] = msgspec.structs.replace(
                borrowed_by_key[key], has_patched_clocks=True
            )
        elif act.name == START and "started" in result:
            start_times = borrowed_by_key[key].start_times | {str(result["started"])}
            borrowed_by_key[key] = msgspec.structs.replace(
                borrowed_by_key[key], start_times=start_times
            )
    by_engine: dict[str, tuple[Borrowed, ...]] = {}
    for (url, _), borrowed in borrowed_by_key.items():
        by_engine[url] = (*by_engine.get(url, ()), borrowed)
    return by_engine


class BorrowedContainer(ContainerHost):
    """An existing container that hosts a node."""

    is_borrowed = True

    def __init__(
        self, target: Target, paths: Paths, testbed: ContainerTestbed, *, is_new: bool = False
    ) -> None:
        super().__init__(target.node, paths, testbed)
        self.target, self.ips = target, target.ips
        self.container = target.container
        self.is_new = is_new
        since_s = _EARLIEST_S if is_new else time.time_ns() / 1e9
        self._logs = LogCopy(self._engine, self.container, paths.log, since_s)
        self._start_times: set[str] = set()
        self._kill_act: int | None = None
        self._borrow_act: int | None = None

    async def find_assertions(self) -> None:
        """Follow the file that the container's environment names, if there is one."""
        config = (await self._engine.call("inspect_container", self.container))["Config"]
        variables = dict(entry.partition("=")[::2] for entry in config.get("Env") or ())
        if value := variables.get(OUTPUT_VARIABLE):
            path = posixpath.join(config.get("WorkingDir") or "/", value)
            file = DownloadedAssertionFile(self.name, path, lambda: self.download(path))
            self.assertion_file = file
            await file.follow(is_running=self.target.state != STOPPED)

    def has_variable(self, program: Program, name: str) -> bool:
        """The container keeps its own environment, so that of ``program`` has no effect."""
        return False

    async def borrow(self, *, image: str) -> None:
        """Record the container's state in the journal, then start or resume it if necessary."""
        before = self.target.state
        self._borrow_act = self._intend(BORROW, undo="give-back", before=before, image=image)
        self._run.journal.done(self._borrow_act)
        if before == STOPPED:
            await self._start()
        elif before == PAUSED:
            await self._engine.run(pausing.unpause, self.container)

    async def _launch(
        self, program: Program, environment: Mapping[str, str]
    ) -> ContainerInstance:
        """Use the running container, or restart it. It always runs its own program."""
        if program.control:
            raise Unsupported(
                f"node {self.name}: cannot test {program.name} in an existing container. "
                "splitbrain manages this program through a control socket, which existing "
                "containers do not have. To test these containers, write a plugin with a "
                "custom System class"
            )
        running = bool((await self._state())["Running"])
        if running and self._kill_act is not None:
            raise HostError(
                f"node {self.name}: the test killed the container, but something other than "
                "splitbrain restarted it. Disable automatic restarts during the test (the "
                f"container's restart policy is {self.target.restart_policy or 'none'})"
            )
        if not running and not await self._has_finished():
            if isinstance(self.assertion_file, DownloadedAssertionFile):
                await self.assertion_file.before_restart()
            await self._start()
        details = await self._engine.call("inspect_container", self.container)
        self.instance = instance = _BorrowedInstance(
            self, self._engine, int(details["State"]["Pid"])
        )
        self._logs.follow()
        if not details["State"]["Running"]:
            instance.set_ended(returncode(int(details["State"]["ExitCode"])))
            return instance
        if (
            self.clocks is not None
        ):  # as early as possible, because the program is already running
            if problem := pid_mismatch(self.container, instance.pid):
                raise HostError(f"node {self.name}: {problem}")
            await self.clocks.attach(self.container, existing=True)
        self.set_ips(_ips(details))
        await self._replace_agent(instance)
        return instance

    async def _has_finished(self) -> bool:
        """Whether the container has completed its work. Repeating a job could damage data."""
        if self._kill_act is not None:
            return False
        try:
            state = await self._state()
        except HostError:  # the container has been removed
            return False
        return not state["Running"] and state["ExitCode"] == 0

    async def is_healthy(self) -> bool:
        """Whether the container's health check has passed, if it has one."""
        return ((await self._state()).get("Health") or {}).get("Status") in (None, "healthy")

    def set_ips(self, ips: Mapping[str, str]) -> None:
        """Update the container's addresses, which can change when it restarts."""
        self.ips = ips
        address = f"{ips[self.target.network]}:{self.target.port}"
        self.paths = msgspec.structs.replace(self.paths, address=address)

    async def _state(self) -> Mapping[str, Any]:
        return dict((await self._engine.call("inspect_container", self.container))["State"])

    async def _start(self) -> None:
        act = self._intend(START, undo="")
        await self._engine.call("start", self.container)
        started = str((await self._state())["StartedAt"])
        self._start_times.add(started)
        self._run.journal.done(act, started=started)
        if self._kill_act is not None:
            self._run.journal.undone(self._kill_act)
            self._kill_act = None

    def record_kill(self) -> None:
        """Record a kill in the journal. Restarting the container undoes it."""
        if self._kill_act is None:
            self._kill_act = self._intend(KILL, undo="start-container")

    async def complete_kill_record(self) -> None:
        if self._kill_act is not None:
            self._run.journal.done(self._kill_act, finished=(await self._state())["FinishedAt"])

    def _intend(self, act: str, **fields: Any) -> int:
        engine = self._engine.url
        return self._run.intend(
            act, self.target.name, container=self.container, engine=engine, **fields
        )

    async def throttle(self, cores: float | None) -> None:
        if cores is not None:
            raise Unsupported(f"node {self.name}: {_LIMITS_UNCHANGEABLE}")

    async def starve(self) -> None:
        raise Unsupported(f"node {self.name}: {_LIMITS_UNCHANGEABLE}")

    async def _remove(self) -> None:
        """Restore the container to its original state."""
        await self.end_agent()
        await self._logs.close()
        if self._borrow_act is None:
            return
        borrowed = Borrowed(
            container=self.container,
            name=self.target.name,
            former_state=self.target.state,
            # An existing container is also restarted after a crash.
            was_killed=not (self.is_new or await self._has_finished()),
            was_paused=True,
            start_times=frozenset(self._start_times),
        )
        await self._engine.run(restore_container, borrowed)
        for act in (self._kill_act, self._borrow_act):
            if act is not None:
                self._run.journal.undone(act)
        self._kill_act = self._borrow_act = None


class _BorrowedInstance(ContainerInstance):
    """One incarnation of a borrowed container."""

    def __init__(self, host: BorrowedContainer, engine: Engine, pid: int) -> None:
        super().__init__(engine, host.container, pid)
        self._host = host

    async def stop(self, timeout_s: float) -> None:
        """Stop only a copy, to flush its assertions. An existing container must keep running."""
        if self._host.is_new and self._host.assertion_file.needs_stop:
            await super().stop(timeout_s)

    async def kill(self) -> None:
        """Send SIGKILL, and journal the kill so that the container will be restarted."""
        self._host.record_kill()
        await super().kill()
        await self._host.complete_kill_record()


class BorrowedTestbed(DockerTestbed[BorrowedContainer], Inhabited, ChecksHealth):
    """A testbed of existing containers, which are restored to their original state at the end."""

    has_new_containers = False
    """Whether they were created for this run, so that their whole logs and all assertions count."""

    def __init__(
        self, run: RunInfo, options: DockerOptions, client: DockerClient, image: str
    ) -> None:
        super().__init__(run, options, client, image)
        self._assertion_files: dict[str, LocalAssertionFile] = {}

    def assertion_directory(self, node: str) -> Path:
        """Create the directory that a new container must mount for its file ``sdk.jsonl``."""
        directory = Path(self.files.sockets) / f"assertions-{node}"
        directory.mkdir()
        directory.chmod(0o777)  # the image may run its program as any user
        path = str(directory / "sdk.jsonl")
        self._assertion_files[node] = LocalAssertionFile(node, path, path)
        self._assertion_files[node].create()
        return directory

    async def _end_assertions(self) -> None:
        for file in self._assertion_files.values():  # the project may have failed to start
            for violation in file.take().violations:
                self.run.visits.violate(violation)
        await super()._end_assertions()
        await gather_all(file.close() for file in self._assertion_files.values())

    @property
    def key_prefix(self) -> str:
        """A key prefix that is unique to the run, so that data from earlier tests is ignored."""
        return f"sb_{self.run.label.rpartition('-')[2]}_"

    async def passes_health_check(self, node: str) -> bool:
        """Run the check, because Docker's own result can take a whole interval to arrive."""
        host = self.nodes[node].host
        if await host.is_healthy():
            return True
        config = (await self.engine.call("inspect_container", host.container))["Config"]
        with contextlib.suppress(HostError, TimeoutError):
            command = health_command(config["Healthcheck"], config)
            if (await host.exec(command, timeout_s=_HEALTH_S)).code == 0:
                return True
        await asyncio.sleep(_HEALTH_PAUSE_S)
        return False

    async def _open(self) -> None:
        """Borrow all containers, make sure that they are running, and set up the network."""
        targets = await self._targets()
        self._subscribe(container=[target.container for target in targets.values()])
        for name, target in targets.items():
            paths = Paths(
                address=f"{target.ip}:{target.port}",
                log=self.files.log(name),
                events=self.files.events(name),
            )
            self.add(BorrowedContainer(target, paths, self, is_new=self.has_new_containers))
        for node in self.nodes.values():
            if node.name in self._assertion_files:
                node.host.assertion_file = self._assertion_files[node.name]
            else:
                await node.host.find_assertions()
            await node.host.borrow(image=self._image)
        for name, target in (await self._targets()).items():
            # A stopped container has no address until it is started.
            self.nodes[name].host.set_ips(target.ips)
        gateways = {name: await self._gateway(each.network) for name, each in targets.items()}
        self.make_net(gateways, networks=lambda name: self.nodes[name].host.ips)
        self.start_event_reader()

    async def _targets(self) -> Mapping[str, Target]:
        """Return the containers in the spec's node order. On a rerun, some may no longer exist."""
        targets = await asyncio.to_thread(find_targets, self.engine.client, self._options)
        by_node = {target.node: target for target in targets}
        missing = [name for name in self.run.spec.nodes if name not in by_node]
        if missing:
            raise HostError(
                f"the containers for {', '.join(missing)} no longer exist (found: "
                f"{', '.join(by_node)}). Start the missing containers, and run the test again"
            )
        ports = self._options.ports_of(self.run.spec.nodes)
        return {
            name: msgspec.structs.replace(by_node[name], port=port or by_node[name].port)
            for name, port in ports.items()
        }

    async def _gateway(self, network: str) -> str:
        details: Any = await self.engine.call("inspect_network", network)
        for pool in details["IPAM"]["Config"] or ():
            if pool.get("Gateway"):
                return str(pool["Gateway"]).partition("/")[0]
        raise HostError(
            f"network {network} has no gateway, so clients cannot reach the nodes. Recreate "
            "the network with Docker's default IP address management (IPAM) driver, which "
            "assigns a gateway"
        )

    async def _end_nodes(self) -> None:
        await gather_all(node.resume() for node in self.nodes.values())
