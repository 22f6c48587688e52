"""The ``maelstrom`` system, whose nodes are user programs that exchange JSON lines.

Each node runs ``relay.py``, which runs the program. Faults therefore work as for any other system.
In a simulation, the node runs the program itself, and the relay is one of its threads.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import json
import math
import os
import shlex
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Literal

from splitbrain.checkers.runs import messages
from splitbrain.contracts.capabilities import Capabilities, SelfManaged
from splitbrain.contracts.declarations import Driver, FaultModel, Timeouts
from splitbrain.contracts.deployment import raise_crash
from splitbrain.contracts.fault import BETWEEN_NODES, Fault
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import op_timeout_of
from splitbrain.contracts.testbed import Links, Node, Program, Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.errors import (
    Definite,
    NotInstalled,
    RequestError,
    Undetermined,
    Unsupported,
)
from splitbrain.guest import COMPANION
from splitbrain.substrates.tools.procfs import LAUNCHER
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.maelstrom import relay
from splitbrain.systems.maelstrom.services import MaelstromService, services
from splitbrain.systems.maelstrom.switchboard import Session, Switchboard
from splitbrain.systems.programs import start_programs
from splitbrain.systems.requirements import require_simulator

_POLL_S: Final = 0.05
_DELAYING_FAULTS: Final = frozenset(
    {"delay", "rate", "reordering", "duplication", "corruption", "pause", "cpu"}
)
"""Faults that only delay messages. All other faults may also drop them."""
_WHOLE_TRANSACTIONS: Final = frozenset(
    {"append", "wr", "mini", "txn-list-append", "txn-rw-register"}
)
"""Workloads whose transactions fit in one request, because no write depends on a read."""


class MaelstromOptions(Options, owner="maelstrom"):
    program: str = option("", "Command that runs a node, such as './my-node --flag'.")
    latency_ms: float = option(
        0.0, "Mean latency of messages between nodes, in milliseconds.", between=(0.0, 60_000.0)
    )
    latency_spread: Literal["constant", "uniform", "exponential"] = option(
        "constant", "Distribution of the latency of messages between nodes."
    )
    neighbours: Literal["grid", "line", "tree", "tree2", "tree3", "tree4", "total"] = option(
        "grid",
        "Network topology for the broadcast workload. Each node receives the list of its "
        "neighbors in a 'topology' message.",
    )


class MaelstromSystem(SelfManaged):
    """Your own nodes in any language, using Maelstrom's JSON protocol on stdin and stdout."""

    name = "maelstrom"
    vocabularies = frozenset({"kv", "txn", "rpc"})
    # All sessions share one switchboard.
    driver = Driver(isolation_levels=("serializable",), proxied=False)
    faults = FaultModel((*BETWEEN_NODES, Fault.CLIENT_LINKS, Fault.PAUSE), restarts=False)
    """Kills and restarts are excluded, because most such programs keep their data in memory."""
    capabilities = Capabilities(
        is_external=True, has_program=True, simulates_program=True, polls_leaders=True
    )

    def timeouts(self, spec: TestSpec) -> Timeouts:
        """Allow for the latency of ten messages."""
        return Timeouts(
            election_s=self.election_s + 10 * MaelstromOptions.of(spec).latency_ms / 1000
        )

    def consistency(self, spec: TestSpec) -> str:
        """Return the model that transactions must satisfy, unless ``--level`` selects a weaker one."""
        return "strong-serializable"

    def validate(self, spec: TestSpec) -> None:
        """Reject an invalid test before anything is started.

        Raises:
            RequestError: no program was given, or it is not executable.
            NotInstalled: the program's interpreter is missing on this machine.
            Unsupported: the protocol does not support the workload or a fault.
        """
        if spec.vocabulary == "txn" and spec.workload not in _WHOLE_TRANSACTIONS:
            raise Unsupported(
                f"Maelstrom nodes cannot run the workload {spec.workload!r}. Maelstrom sends "
                "each transaction as one request, but this workload's writes depend on reads "
                "in the same transaction. Supported transactional workloads: "
                f"{', '.join(sorted(_WHOLE_TRANSACTIONS))}",
                setting="workload",
            )
        if spec.workload == "kv":
            raise Unsupported(
                "workload 'kv' deletes keys, which the Maelstrom protocol does not support. "
                "Use the workload lin-kv instead."
            )
        argv = program_of(spec)
        is_here = spec.uses_local_programs or (spec.is_simulated and "/" in argv[0])
        if is_here and shutil.which(argv[0]) is None:
            if "/" not in argv[0]:
                raise NotInstalled(
                    f"the Maelstrom node program {argv[0]} is not installed. Install it, or "
                    "add its directory to the PATH."
                )
            raise RequestError(
                f"cannot execute the Maelstrom node program {argv[0]!r}. Build it, or "
                "make it executable with chmod +x."
            )
        require_simulator(self, spec, is_allowed=True)

    def program(self, spec: TestSpec, node: Node, links: Links) -> Program:
        """Return the relay, configured to run the user's program."""
        options = MaelstromOptions.of(spec)
        greetings: list[Mapping[str, Any]] = [
            {"type": "init", "node_id": node.name, "node_ids": spec.nodes}
        ]
        if spec.workload == "broadcast" or MaelstromOptions.given(spec).neighbours is not None:
            topology = neighbours(spec.nodes, options.neighbours)
            greetings.append({"type": "topology", "topology": topology})
        # Nodes on other machines cannot read the user's directory, so the files are copied.
        is_remote = not spec.uses_local_programs and not spec.is_simulated
        argv, copied_files = _relocate_command(
            program_of(spec), node.config_dir if is_remote else ""
        )
        only_delays = _DELAYING_FAULTS.issuperset(spec.fault_names)
        settings = {
            "node": node.name,
            "listen": node.address,
            "peers": dict(links),
            "program": argv,
            "greetings": greetings,
            "patience_s": None if only_delays else self.timeouts(spec).election_s,
            "latency_ms": options.latency_ms,
            "spread": options.latency_spread,
            "seed": Random(spec.seed).draw("maelstrom", node.name),
        }
        directory = node.config_dir
        if spec.is_simulated:
            return _simulated_program(argv, settings, directory)
        return Program(
            name="relay",
            argv=(node.python, "-I", "-S", f"{directory}/relay.py", f"{directory}/node.json"),
            environment={LAUNCHER: "1"},
            files={
                "relay.py": Path(relay.__file__).read_bytes(),
                "node.json": json.dumps(settings).encode(),
                **copied_files,
            },
        )

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        await start_programs(self, spec, testbed, testbed.nodes)
        running = _Running(spec, testbed, op_timeout_of(self, spec))
        await running.connect(services(random.child("services")))
        return running


def _simulated_program(
    argv: Sequence[str], settings: Mapping[str, Any], directory: str
) -> Program:
    """Return the user's program, with the relay as its companion.

    A simulated node does not run in the current directory, so relative paths are made absolute.
    """
    environment = {COMPANION: f"{relay.__file__}\n{directory}/node.json"}
    if "-m" in argv or "-c" in argv:
        environment["PYTHONPATH"] = os.getcwd()
    return Program(
        name="the Maelstrom node",
        argv=(
            argv[0],
            *(os.path.abspath(word) if os.path.isfile(word) else word for word in argv[1:]),
        ),
        environment=environment,
        files={"node.json": json.dumps({**settings, "program": ()}).encode()},
    )


def _hash_of_files(argv: Sequence[str]) -> str:
    contents = [Path(argument).read_bytes() for argument in argv if os.path.isfile(argument)]
    digest = hashlib.sha256(b"".join(contents)).hexdigest()
    return f"sha256 {digest[:12]}" if contents else "version unknown"


class _Running(DeployedCluster):
    """A running Maelstrom cluster, whose sessions share one switchboard."""

    _switchboard: Switchboard

    def __init__(self, spec: TestSpec, testbed: Testbed, timeout_s: float) -> None:
        super().__init__(MaelstromSystem(), spec, testbed)
        self.simulate_clients(MaelstromSystem)
        self.openers = dict.fromkeys(MaelstromSystem.vocabularies, self.rpc)
        self._timeout_s = timeout_s
        self._client_numbers = itertools.count(1)

    async def connect(self, stores: Mapping[str, MaelstromService]) -> None:
        """Create the switchboard, which starts to connect to the nodes."""
        addresses = {name: self._testbed.client_address(name) for name in self._testbed.nodes}
        if self.client_process is None:
            self._switchboard = Switchboard(addresses, stores)
        else:
            self._switchboard = await self.client_process.call(
                "create", Switchboard, addresses, stores
            )

    async def ready(self) -> None:
        """Wait until every program has replied to ``init``, and one of them serves a read."""
        for name in self._testbed.nodes:
            ready_task = asyncio.ensure_future(self._switchboard.ready(name))
            try:
                while not ready_task.done():
                    await self._switchboard.check()
                    raise_crash(self._testbed)
                    await asyncio.wait([ready_task], timeout=_POLL_S)
            finally:
                ready_task.cancel()
        if self._spec.vocabulary != "rpc" and self._spec.workload != "unique-ids":
            await self._await_service()

    async def server_versions(self) -> Sequence[str]:
        """Return the command and a hash of its files, because the protocol reports no version."""
        argv = program_of(self._spec)
        if self.client_process is None:
            version = await asyncio.to_thread(_hash_of_files, argv)
        else:  # the simulator has no threads
            version = _hash_of_files(argv)
        return [f"{MaelstromOptions.of(self._spec).program} ({version})"]

    async def _await_service(self) -> None:
        """Retry a read while it returns error 11 (unavailable), as it may until a leader exists."""
        session = await self.rpc(self._spec.nodes[0])
        while True:
            try:
                if self._spec.vocabulary == "txn":
                    await session.whole([["r", 0, None]])
                else:
                    await session.get("0")
            except Definite as rejection:
                if rejection.code != "unavailable":
                    return
            except Undetermined:
                return
            else:
                return
            await asyncio.sleep(_POLL_S)

    async def rpc(self, node: str) -> Session:
        nodes = list(self._testbed.nodes)
        index, name = nodes.index(node), f"c{next(self._client_numbers)}"
        return Session(self._switchboard, name, nodes[index:] + nodes[:index], self._timeout_s)

    async def probes(self) -> Mapping[str, int]:
        """Return the message counts, or nothing if a node was killed and lost its counters."""
        nodes = self._testbed.nodes
        if any(node.state().incarnation > 1 for node in nodes.values()):
            return {}
        counts = [await self._switchboard.counts(name) for name in nodes]
        return {
            messages.BETWEEN_NODES: sum(count["servers"] for count in counts),
            messages.WITH_CLIENTS: sum(count["clients"] for count in counts),
        }

    async def stop(self) -> None:
        await self._switchboard.close()
        await super().stop()


def program_of(spec: TestSpec) -> list[str]:
    """Split the option ``program`` into arguments, as a shell would.

    Raises:
        RequestError: the option is missing or malformed.
    """
    try:
        argv = shlex.split(MaelstromOptions.of(spec).program)
    except ValueError as error:
        raise RequestError(
            f"cannot parse the command given with --option program: {error}"
        ) from None
    if not argv:
        raise RequestError(
            "--system maelstrom requires the command that starts a node. Specify it with "
            "--option program='./my-node --flag'.",
            setting="system",
        )
    return [os.path.abspath(argv[0]) if "/" in argv[0] else argv[0], *argv[1:]]


def _relocate_command(
    argv: Sequence[str], directory: str
) -> tuple[list[str], dict[str, bytes]]:
    """Return the command rewritten to use copies of its files in ``directory``, and those files.

    If ``directory`` is empty, nothing is copied.
    """
    files = {
        argument: f"program/{index}-{Path(argument).name}"
        for index, argument in enumerate(argv)
        if directory and Path(argument).is_file()
    }
    remote_argv = [
        f"{directory}/{files[argument]}" if argument in files else argument for argument in argv
    ]
    return remote_argv, {name: Path(argument).read_bytes() for argument, name in files.items()}


def neighbours(nodes: Sequence[str], shape: str) -> Mapping[str, list[str]]:
    """Return the neighbors of each node, in node order.

    ``grid`` is roughly square. In ``treeN``, each node has N children, and ``tree`` means
    ``tree2``.

    >>> neighbours(("a", "b", "c", "d", "e"), "grid")
    {'a': ['b', 'd'], 'b': ['a', 'c', 'e'], 'c': ['b'], 'd': ['a', 'e'], 'e': ['b', 'd']}
    >>> neighbours(("a", "b", "c", "d"), "tree")
    {'a': ['b', 'c'], 'b': ['a', 'd'], 'c': ['a'], 'd': ['b']}
    """
    count, side = len(nodes), math.ceil(math.sqrt(len(nodes)))

    def are_neighbours(low: int, high: int) -> bool:
        if shape == "total":
            return True
        if shape == "line":
            return high == low + 1
        if shape == "grid":
            return high == low + side or (high == low + 1 and high % side != 0)
        return (high - 1) // int(shape.removeprefix("tree") or 2) == low

    return {
        name: [
            nodes[other]
            for other in range(count)
            if other != index and are_neighbours(min(index, other), max(index, other))
        ]
        for index, name in enumerate(nodes)
    }
