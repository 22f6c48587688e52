"""A testbed for dry runs, which prints shell commands instead of executing them.

Each Docker API call becomes the equivalent ``docker`` command. Values that exist only in a real
run, such as a PID, become shell expressions that look them up.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import shlex
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from splitbrain.contracts.fault import DISK_FAULTS, Cut, Fault, Shape
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import (
    ExecResult,
    LinkCount,
    Links,
    NodeCrash,
    NodeState,
    Observation,
    Program,
)
from splitbrain.env import Caller
from splitbrain.errors import UnknownName
from splitbrain.substrates.addresses import (
    PORT,
    additional_ports,
    address_of,
    free_subnets,
    gateway_of,
    split_address,
)
from splitbrain.substrates.agent.firewall import State, chains_of, restore_text
from splitbrain.substrates.docker.engine import labels, object_name
from splitbrain.substrates.docker.image import connect, image_tag
from splitbrain.substrates.docker.node import agent_argv, agents_on_host
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.packets.net import Addresses, AgentFaults, agent_faults
from splitbrain.substrates.real.links import LinkFault

Print = Callable[[str], None]

LABEL = "dry-run"
FILES = "RUN/sockets"
"""The directory for the nodes' files. ``RUN`` stands for the run directory, and ``PRIVATE`` for the
private one that has their data."""


class DryNode:
    """A node in a dry run. See ``contracts.testbed.Node``."""

    python = "python3"

    def __init__(self, name: str, container: str, address: str, testbed: DryTestbed) -> None:
        self.name = name
        self.container = container
        self.address = address
        self.ports = additional_ports(address, testbed.ports)
        self.borrowed = testbed.options.attached
        self.data_dir = "" if self.borrowed else "/splitbrain/data"
        self.config_dir = "" if self.borrowed else "/splitbrain/config"
        self.control_path = "" if self.borrowed else "/splitbrain/run/control"
        self.program: Program | None = None
        self.status = "new"
        self.mount = ""  # the mount point of the node's lossy disk, if it has one
        self._incarnation = 0
        self._testbed = testbed

    def state(self) -> NodeState:
        return NodeState(status=self.status, incarnation=self._incarnation)

    async def start(self, program: Program) -> None:
        self.program = program
        if self.borrowed:
            log = f"logs/{self.name}.log"
            self._testbed.say(f"docker logs --follow --since NOW {self.container} >> {log} &")
            self._up(started=True)
            return
        for path in program.files:
            self._testbed.say(f"# write {FILES}/{self.name}/config/{path}")
        if self._testbed.mounts and not program.control:
            self.mount = self._testbed.mount(self.name)
        self._testbed.say(_create(self, program, self._testbed))
        await self.restart()

    def select_upgrade(self) -> tuple[str, str]:
        raise ConnectionRefusedError("a dry run starts no servers to upgrade")

    async def restart(self) -> None:
        if self.status in ("running", "paused"):
            return
        if not self.borrowed:
            self._testbed.say(f"rm -f {FILES}/{self.name}/run/go")
        self._testbed.say(f"docker start {self.container}")
        self._up(started=not self.borrowed)

    def _up(self, *, started: bool) -> None:
        self.status = "running"
        self._incarnation += 1
        self._testbed.net.start_agent(self.name)
        if started and not self.borrowed:
            self._testbed.say(f"touch {FILES}/{self.name}/run/go    # lets the program start")

    async def stop(self) -> None:
        if self.status in ("running", "paused") and not self.borrowed:
            self._testbed.say(f"docker stop --time 5 {self.container}")
            self._mark_killed()

    async def kill(self) -> None:
        if self.status in ("running", "paused"):
            self._testbed.say(f"docker kill --signal SIGKILL {self.container}")
            self._mark_killed()

    def _mark_killed(self) -> None:
        self.status = "killed"
        self._testbed.net.drop_agent(self.name)

    async def power(self) -> None:
        self._testbed.say_control(self.name, "tear")
        await self.kill()
        if self.mount:
            self._testbed.say(f"# {self.mount} discards all unsynced data")

    async def pause(self) -> None:
        if self.status == "running":
            self.status = "paused"
            self._testbed.say(f"docker pause {self.container}")

    async def resume(self) -> None:
        if self.status == "paused":
            self.status = "running"
            self._testbed.say(f"docker unpause {self.container}")

    async def throttle(self, cores: float | None) -> None:
        """Print the command that would limit the node's CPU time."""
        quota = round((cores or self._testbed.options.cpus) * 100_000) or -1
        limit = f"docker update --cpu-period 100000 --cpu-quota {quota}"
        self._testbed.say(f"{limit} {self.container}")

    async def starve(self) -> None:
        self._testbed.say(
            f"docker update --memory LESS {self.container}    # until the kernel kills it"
        )
        self._mark_killed()

    async def control(
        self, verb: str, arguments: Mapping[str, Any], *, timeout_s: float = 1.0
    ) -> Mapping[str, Any]:
        """Refuse the connection, because no node runs in a dry run."""
        raise ConnectionRefusedError(f"node {self.name} is not running")

    async def observe(self) -> Observation:
        process = {"running": "running", "paused": "stopped"}.get(self.status, "absent")
        return Observation(process=process, started=str(self._incarnation))

    async def log_tail(self, lines: int = 20) -> Sequence[str]:
        """Return no lines, because a dry run has no logs."""
        return ()

    async def exec(self, argv: Sequence[str], *, timeout_s: float = 10.0) -> ExecResult:
        """Print the command and return an empty result."""
        self._testbed.say(f"docker exec {shlex.join([self.container, *argv])}")
        return ExecResult(code=0)

    async def put(self, path: str, content: bytes) -> None:
        """Print the command that would write the file."""
        self._testbed.say(f"docker cp - {shlex.quote(f'{self.container}:{path}')}")

    async def get(self, path: str) -> bytes:
        raise FileNotFoundError(f"node {self.name} is not running")


class DryClocks:
    """Prints clock faults as control socket requests. See ``contracts.testbed.ClockFaults``."""

    def __init__(self, say_control: Callable[[str, str], None]) -> None:
        self._print_control = say_control

    async def jump(self, node: str, delta_ms: float) -> None:
        self._print_control(node, f"clock-set offset {delta_ms:g} ms")

    async def strobe(self, node: str, delta_ms: float, period_ms: float) -> None:
        self._print_control(node, f"clock-set strobe {delta_ms:g} ms / {period_ms:g} ms")

    async def drift(self, node: str, rate: float) -> None:
        self._print_control(node, f"clock-set rate {rate:g}")

    async def reset(self, node: str) -> None:
        self._print_control(node, "clock-set reset")


class DryTestbed:
    """The testbed of a dry run. See ``contracts.testbed.Testbed``."""

    net: DryLinks

    def __init__(
        self,
        spec: TestSpec,
        options: DockerOptions,
        say: Print,
        ports: Sequence[str],
        image: str,
        *,
        has_queue: bool,
    ) -> None:
        self.spec = spec
        self.ports = ports
        self.image = image
        self.options = options
        self.say = say
        faults = {*spec.nemesis, *(fault.f.partition("-")[2] for fault in spec.schedule)}
        self.mounts = not faults.isdisjoint(DISK_FAULTS | {Fault.POWER})
        self.now_ns = 0
        self.nodes: dict[str, DryNode] = {}
        self.clock = DryClocks(self.say_control)
        self._has_queue = has_queue
        self._end_lines: list[str] = []

    def say_control(self, node: str, request: str) -> None:
        program = self.node(node).program
        if program is not None and program.control:
            self.say(f"# control socket of {node}: {request}")

    def mount(self, node: str) -> str:
        """Print the commands that would mount a node's lossy disk, and return the mount point."""
        data = f"PRIVATE/data/{node}"
        self.say(f"mv {data} {data}.synced; mkdir {data}")
        module = "splitbrain.substrates.lossy_disk"
        self.say(f"python3 -m {module} {data}.synced {data} {FILES}/{node}/disk &")
        self._end_lines.append(f"umount {data}")
        return data

    def create_nodes(self) -> None:
        """Print the commands that would create the network and the volumes."""
        nodes = self.spec.nodes
        network = object_name(LABEL)
        subnet = next(free_subnets(LABEL, ()))
        label_options = _label_options()
        self.say(
            f"docker network create --driver bridge --subnet {subnet} "
            f"--gateway {gateway_of(subnet)} {label_options} {network}"
        )
        ips = {name: address_of(subnet, nodes, name) for name in nodes}
        for name in nodes:
            volume = object_name(LABEL, name)
            self.say(f"docker volume create {_label_options(name)} {volume}")
            self.nodes[name] = DryNode(name, volume, f"{ips[name]}:{PORT}", self)
            self._end_lines.append(f"docker rm --force {volume}")
            self._end_lines.append(f"docker volume rm --force {volume}")
        self._end_lines.append(f"docker network rm {network}")
        self._link(ips, gateway_of(subnet), self.image)

    def borrow_nodes(self, client: Any) -> None:
        """Inspect the existing containers, and print the commands that would start them."""
        from splitbrain.substrates.docker.borrowed import PAUSED, STOPPED, find_targets

        ips, gateway = {}, ""
        for target in find_targets(client, self.options):
            if target.node not in self.spec.nodes:
                continue
            if target.state == STOPPED:
                self.say(f"docker start {target.name}")
                self._end_lines.append(f"docker stop --time 10 {target.name}")
            elif target.state == PAUSED:
                self.say(f"docker unpause {target.name}")
                self._end_lines.append(f"docker pause {target.name}")
            ips[target.node] = {
                name: ip or f"IP-OF-{target.name}" for name, ip in target.ips.items()
            }
            port = self.options.ports_of(self.spec.nodes).get(target.node) or target.port
            address = f"{ips[target.node][target.network]}:{port}"
            self.nodes[target.node] = DryNode(target.node, target.name, address, self)
            pools = client.api.inspect_network(target.network)["IPAM"]["Config"] or [{}]
            gateway = pools[0].get("Gateway", "")
        self._link(ips, gateway, image_tag())

    def copy_nodes(self) -> None:
        """Print the commands that would start and remove a private copy of a Compose project."""
        compose = "docker compose -p splitbrain-dry-run -f RUN/compose.json"
        self.say(f"{compose} up --detach")
        self._end_lines.append(f"{compose} down --volumes")
        ips = {}
        for name, port in self.options.ports_of(self.spec.nodes).items():
            ips[name] = {"default": f"IP-OF-{name}"}
            address = f"IP-OF-{name}:{port}"
            self.nodes[name] = DryNode(name, f"splitbrain-dry-run-{name}", address, self)
        self._link(ips, "GATEWAY", image_tag())

    def _link(self, ips: Addresses, gateway: str, image: str) -> None:
        self.net = DryLinks(
            self.say,
            {name: node.container for name, node in self.nodes.items()},
            ips,
            gateway,
            lambda name: self.nodes[name].status == "running",
            image="" if agents_on_host(self.options.packets) else image,
            has_queue=self._has_queue,
        )

    def node(self, name: str) -> DryNode:
        if name not in self.nodes:
            raise UnknownName("node", name, self.nodes)
        return self.nodes[name]

    def links(self, node: str) -> Links:
        return Links.direct(self.nodes, node)

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        """Return the address used in a real run, with a placeholder for a published port."""
        dry_node = self.node(node)
        address = dry_node.ports[port] if port else dry_node.address
        return "127.0.0.1:PORT" if self.options.publish else address

    def caller(self, client: str, *, near: str = "") -> Caller | None:
        """Return None, because clients use the network."""
        return None

    def time_ns(self) -> int:
        """Return the current time in the fault schedule."""
        return self.now_ns

    async def slow_disk(self, node: str, extra_ms: float) -> None:
        self.say_control(node, f"disk-slow {extra_ms:g} ms")

    async def fail_disk(self, node: str, error: str | None) -> None:
        self.say_control(node, f"disk-fail {error or 'off'}")

    def crashes(self) -> Sequence[NodeCrash]:
        """Return no crashes, because nothing runs."""
        return ()

    async def close(self) -> None:
        """Print the commands that would remove or restore everything."""
        await asyncio.gather(*(node.resume() for node in self.nodes.values()))
        await self.net.heal(None)
        for node in self.nodes.values():
            if node.borrowed:
                await node.restart()
            else:
                await node.kill()
        for line in self._end_lines:
            self.say(line)


def _label_options(node: str = "") -> str:
    return " ".join(f"--label {name}={value}" for name, value in labels(LABEL, node).items())


def _create(node: DryNode, program: Program, testbed: DryTestbed) -> str:
    from splitbrain.substrates.docker.node import CONFIG, DATA, EVENTS, GATE, LOG, RUN_DIR

    files, options = f"{FILES}/{node.name}", testbed.options
    binds = {
        node.mount or node.container: DATA,
        f"{files}/config": CONFIG,
        f"{files}/run": RUN_DIR,
        f"RUN/logs/{node.name}.log": LOG,
        f"RUN/events/{node.name}.jsonl": EVENTS,
    }
    image_argv = f"$(docker inspect -f '{{{{join .Config.Entrypoint \" \"}}}}' {program.image})"
    argv = [
        *("docker", "create", "--name", node.container, "--hostname", node.name),
        *(
            word
            for name, value in labels(LABEL, node.name).items()
            for word in ("--label", f"{name}={value}")
        ),
        *("--network", object_name(LABEL), "--ip", split_address(node.address)[0]),
        *(word for source, to in binds.items() for word in ("--volume", f"{source}:{to}")),
        *(("--memory", str(options.memory_limit)) if options.memory_limit else ()),
        *(("--cpus", f"{options.cpus:g}") if options.cpus else ()),
        *(("--publish", f"127.0.0.1:PORT:{PORT}") if options.publish else ()),
        *(
            word
            for name, value in program.environment.items()
            for word in ("--env", f"{name}={value}")
        ),
        *("--entrypoint", "sh", program.image or testbed.image),
        *("-c", GATE, "sh"),
    ]
    return f"{shlex.join(argv)} {shlex.join(program.argv) or image_argv}"


def rehearsal(
    spec: TestSpec,
    say: Print,
    ports: Sequence[str],
    needs: Mapping[str, str],
    *,
    has_queue: bool,
) -> DryTestbed:
    """Create a testbed that prints what the test would do.

    Args:
        spec: the test.
        say: called with each line of output.
        ports: see ``RunInfo``.
        needs: see ``RunInfo``.
        has_queue: whether the kernel has the packet queue needed to shape links.

    Raises:
        RequestError: an option is invalid, or a container does not exist.
        HostError: the test uses existing containers, and Docker is unreachable.
    """
    options = DockerOptions.from_spec(spec)
    image = options.image or image_tag(needs.values())
    testbed = DryTestbed(spec, options, say, ports, image, has_queue=has_queue)
    if not testbed.options.attached:
        testbed.create_nodes()
        return testbed
    if options.is_copy:
        testbed.copy_nodes()
        return testbed
    with contextlib.closing(connect()) as client:
        testbed.borrow_nodes(client)
    return testbed


def _namespace_of(container: str) -> str:
    """Return a shell expression for a container's network namespace.

    >>> _namespace_of("n1")
    "/proc/$(docker inspect -f '{{.State.Pid}}' n1)/ns/net"
    """
    return f"/proc/$(docker inspect -f '{{{{.State.Pid}}}}' {container})/ns/net"


class DryLinks:
    """Prints the commands for link faults instead of running them. See ``contracts.testbed.Net``.

    Args:
        say: called with each line of output.
        containers: each node's container name.
        ips: each node's address.
        gateway: the source address of client packets.
        is_up: returns whether a node is running.
        image: the image for helper containers, or empty if agents run directly on this machine.
        has_queue: whether the kernel has a packet queue.
    """

    counts_at_once = False

    def __init__(
        self,
        say: Print,
        containers: Mapping[str, str],
        ips: Addresses,
        gateway: str,
        is_up: Callable[[str], bool],
        *,
        image: str,
        has_queue: bool,
    ) -> None:
        self._print = say
        self._containers = containers
        self._ips = ips
        self._client = dict.fromkeys(ips, gateway)
        self._up = is_up
        self._image = image
        self._has_queue = has_queue
        self._faults: dict[str, LinkFault] = {}
        self._agents: dict[str, State] = {}

    def start_agent(self, node: str) -> None:
        """Start an agent in the node's new network namespace, and apply the active faults."""
        name = self._containers[node]
        argv = agent_argv(name, 0, image=self._image, container_labels={})
        command = shlex.join(argv).replace("/proc/0/ns/net", _namespace_of(name))
        self._print(f"{command} &")
        self._agents[node] = State()
        self._update_agent(node)

    def drop_agent(self, node: str) -> None:
        """Forget the node's agent. Its network namespace and rules no longer exist."""
        self._agents.pop(node, None)

    async def cut(self, id: str, links: Cut) -> None:  # noqa: A002
        self._faults[id] = LinkFault(links=tuple(links))
        self._update_agents()

    async def shape(self, id: str, links: Cut, shape: Shape) -> None:  # noqa: A002
        self._faults[id] = LinkFault(links=tuple(links), shape=shape)
        self._update_agents()

    async def heal(self, id: str | None = None) -> None:  # noqa: A002
        for fault in list(self._faults) if id is None else [id]:
            self._faults.pop(fault, None)
        self._update_agents()

    async def reach(
        self, links: Cut, *, timeout_s: float = 0.5
    ) -> Mapping[tuple[str, str], bool | None]:
        """Return the result that a real run would be expected to produce."""
        cut = {
            link
            for fault in self._faults.values()
            if fault.shape is None
            for link in fault.links
        }
        return {link: link not in cut if self._ends_are_up(link) else None for link in links}

    async def counts(self) -> Mapping[tuple[str, str], LinkCount]:
        """Return zero counts, because nothing is sent."""
        return dict.fromkeys(itertools.permutations(self._ips, 2), LinkCount())

    async def round_trip_ms(self, a: str, b: str, *, timeout_s: float = 5.0) -> float | None:
        """Return zero if both nodes are up, because nothing is sent."""
        return 0.0 if self._ends_are_up((a, b)) else None

    async def carry_ms(self, a: str, b: str, size: int, *, timeout_s: float) -> float | None:
        return 0.0 if self._ends_are_up((a, b)) else None

    def _ends_are_up(self, link: tuple[str, str]) -> bool:
        return all(self._up(end) for end in link if end in self._ips)

    def _update_agents(self) -> None:
        for node in self._agents:
            self._update_agent(node)

    def _update_agent(self, node: str) -> None:
        faults = agent_faults(self._ips, self._client, self._faults.values())[node]
        old_state, new_state = self._agents[node], _state(faults, has_queue=self._has_queue)
        if old_state == new_state:
            return
        self._agents[node] = new_state
        shapes = [*faults.shape_from.items(), *faults.shape_to.items()]
        if self._has_queue:
            for ip, shape in shapes:
                sizes = {name: getattr(shape, name) for name in Shape.__struct_fields__}
                description = ", ".join(
                    f"{name}={size:g}" for name, size in sizes.items() if size
                )
                self._print(
                    f"# the agent of {node} shapes packets for {ip} in queue 5151: {description}"
                )
        text = restore_text(chains_of(new_state), frozenset(chains_of(old_state)))
        prefix = (
            f"docker exec -i AGENT-OF-{node}"
            if self._image
            else f"nsenter --net={_namespace_of(self._containers[node])}"
        )
        self._print(f"{prefix} iptables-restore -w 5 -n <<'END'\n{text}END")


def _state(faults: AgentFaults, *, has_queue: bool) -> State:
    state = State(cut_from=faults.cut_from, cut_to=faults.cut_to)
    if has_queue:
        return state._replace(
            queue_from=tuple(sorted(faults.shape_from)), queue_to=tuple(sorted(faults.shape_to))
        )
    return state._replace(
        lose_from=tuple((ip, shape.loss) for ip, shape in sorted(faults.shape_from.items())),
        lose_to=tuple((ip, shape.loss) for ip, shape in sorted(faults.shape_to.items())),
    )
