"""The testbed of simulated Python programs."""

from __future__ import annotations

import errno
import os
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from splitbrain.contracts.option_values import milliseconds_by_node
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.contracts.substrate_capabilities import (
    CountsPackets,
    ObservesPrograms,
    Settles,
    TracksOutsideFiles,
)
from splitbrain.contracts.testbed import Links, RunInfo
from splitbrain.env import Timer
from splitbrain.env.removal import remove_directory
from splitbrain.errors import SplitbrainError, Unsupported
from splitbrain.substrates.sim.knobs import Knobs, permanent_client_shape
from splitbrain.substrates.sim.loop import SimLoop
from splitbrain.substrates.sim.network import CLIENT
from splitbrain.substrates.sim.node import WALL_START_NS
from splitbrain.substrates.sim.python.affinity import Affinity
from splitbrain.substrates.sim.python.disk import ProgramDisk
from splitbrain.substrates.sim.python.instrument import Coverage
from splitbrain.substrates.sim.python.machine import Context, Machine, short_path
from splitbrain.substrates.sim.python.node import NodeEnvironment, PythonNode
from splitbrain.substrates.sim.python.observers import Observers
from splitbrain.substrates.sim.python.options import PythonOptions, stall_selection
from splitbrain.substrates.sim.python.preloads import imports_of_run
from splitbrain.substrates.sim.python.process import Image
from splitbrain.substrates.sim.python.support import require_support
from splitbrain.substrates.sim.python.tcp import Network
from splitbrain.substrates.sim.testbed import SimTestbed
from splitbrain.substrates.tools.private import data_parent

_SUBNET: Final = "192.0.2"
"""Reserved for documentation, so no real machine has one of these addresses."""
_NODES_MAX: Final = 250
_FIRST_PORT: Final = 7001
_PORT_SPACING: Final = 1000
_MEMORY_DIRECTORY: Final = "/dev/shm"  # noqa: S108
_CLIENT_UPTIME_NS: Final = 1_000_000_000_000


class _TrueClock:
    """The clock of the clients' machine, which has no faults."""

    def __init__(self, loop: SimLoop) -> None:
        self._loop = loop

    def monotonic_ns(self) -> int:
        return _CLIENT_UPTIME_NS + self._loop.now_ns

    def wall_ns(self) -> int:
        return WALL_START_NS + self._loop.now_ns

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> Timer:
        return self._loop.schedule_ns(when_ns - _CLIENT_UPTIME_NS, callback)


class PythonTestbed(SimTestbed, CountsPackets, ObservesPrograms, Settles, TracksOutsideFiles):
    """A simulated testbed whose nodes and clients are Python processes.

    Attributes:
        counts_packets: whether the counters of links count TCP segments and UDP datagrams.
        observers: these receive each disk call and log line, and may hold a node there.
    """

    node_class = PythonNode
    counts_packets = True
    nodes: dict[str, PythonNode]  # type: ignore[assignment]

    def __init__(self, loop: SimLoop, run: RunInfo, knobs: Knobs) -> None:
        require_support()
        if len(run.spec.nodes) > _NODES_MAX:
            raise Unsupported(f"the simulator runs at most {_NODES_MAX} Python programs")
        options = PythonOptions.of(run.spec)
        stalls = stall_selection(options)
        super().__init__(loop, run, knobs)
        self.observers: Observers = Observers()
        self._random = run.random.child("substrate")
        self._is_aborted = False
        self._client_machines: list[Machine] = []
        self._network = Network(loop, self.net, self._random)
        parent = _MEMORY_DIRECTORY if os.access(_MEMORY_DIRECTORY, os.W_OK) else data_parent()
        self._directory = Path(tempfile.mkdtemp(prefix="splitbrain-sim-", dir=parent))
        coverage = Coverage()
        context = Context(
            loop, run.visits, coverage.fd, options.sim_watchdog_s, Affinity(), self._abort
        )
        preloads = tuple((module,) for module in options.sim_preload if module != "none")
        image = Image(options.sim_hash_seed, _inherited_paths(), preloads, options.sim_sqlite)
        self._setting = NodeEnvironment(
            context,
            image,
            coverage,
            options.sim_cover,
            stalls,
            run.power,
            self.observers,
            run.log_failures,
            imports_of_run(image),
        )
        self._clients = self._network.add_host(CLIENT, f"{_SUBNET}.254")
        for index, node in enumerate(self.nodes.values()):
            self._attach(node, index, run)

    def _attach(self, node: PythonNode, index: int, run: RunInfo) -> None:
        """Give a node its addresses, its links to the clients, and its directories."""
        spec, name = run.spec, node.name
        host = self._network.add_host(name, f"{_SUBNET}.{index + 1}")
        ports = [
            _FIRST_PORT + index + _PORT_SPACING * slot for slot in range(1 + len(run.ports))
        ]
        self._network.port_owners |= dict.fromkeys(ports, host)
        node.address, *further = (f"{host.ip}:{port}" for port in ports)
        node.ports = dict(zip(run.ports, further, strict=True))
        host.links |= node.links
        for source, target in ((host, self._clients), (self._clients, host)):
            shape = permanent_client_shape(spec, source.name, target.name)
            source.links[target.name] = self.net.open(
                source.name, target.name, None, permanent_shape=shape
            )
        directory = self._new_directory(name)
        slow = milliseconds_by_node(
            "slow-disks", TestbedOptions.of(spec).slow_disks, spec.nodes
        )
        files = ProgramDisk(
            directory,
            self._loop,
            self._random.child("disk", name),
            sync_ns=round((self.knobs.fsync_ms + slow.get(name, 0.0)) * 1e6),
            is_lossy=run.power or run.disk_faults,
        )
        node.attach(self._setting, host, directory, files)

    def _new_directory(self, name: str) -> Path:
        for part in ("config", "tmp"):
            (self._directory / name / part).mkdir(parents=True)
        return self._directory / name

    def _abort(self, error: SplitbrainError) -> None:
        """End the run with an error, from outside any task."""

        def fail(_: None) -> None:
            raise error

        if not self._is_aborted:
            self._is_aborted = True
            self._loop.post_ns(0, fail, None)

    def start_clients(
        self,
        image: Image,
        entry: tuple[Any, ...],
        handlers: Mapping[str, Callable[..., Any]],
    ) -> Machine:
        """Start the process that runs the clients.

        Args:
            entry: the module and function that its main thread runs, and the arguments.
            handlers: the functions that handle its own effects.
        """
        context = self._setting.context
        machine = Machine("the client", context, _TrueClock(self._loop), self._clients)

        def on_exit(status: int, _: str) -> None:
            machine.kill()
            self._abort(Unsupported(f"the client ended its process with exit code {status}"))

        def on_log(data: bytes, can_hold: bool) -> None:
            self._logbook.open(CLIENT)
            self._logbook.log(CLIENT, short_path(data.decode(errors="replace")))

        machine.handlers |= {"log": on_log, "exit": on_exit, **handlers}
        self._client_machines.append(machine)
        settings = {"entry": entry, "seed": self._random.draw("clients")}
        machine.launch(image, self._new_directory(CLIENT), settings)
        return machine

    def links(self, node: str) -> Links:
        return Links.direct(self.nodes, node)

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        return self.node(node).ports[port] if port else self.node(node).address

    def caller(self, client: str, *, near: str = "") -> None:  # type: ignore[override]
        """Return None, because clients use the simulated sockets."""

    async def settle(self) -> None:
        """Make everything written so far durable, as if the nodes had been set up long ago."""
        for node in self.nodes.values():
            node.files.settle()
            node.files.outside.end_setup()

    def outside_files(self) -> dict[str, dict[str, list[str]]]:
        """Return the files that each node wrote outside its data directory."""
        nodes = self.nodes.values()
        return {node.name: files for node in nodes if (files := node.files.outside.summary())}

    async def slow_disk(self, node: str, extra_ms: float) -> None:
        self.nodes[node].files.slow(max(0, round(extra_ms * 1e6)))

    async def fail_disk(self, node: str, error: str | None) -> None:
        self.nodes[node].set_disk_error(None if error is None else getattr(errno, error))

    def _record_file_calls(self) -> None:
        """Record the programs' file calls as coverage points, which are named as trigger points."""
        for kind in sorted(
            {call for node in self.nodes.values() for call in node.files.file_calls}
        ):
            self._visits.declared[f"after-{kind}"] = f"disk call: {kind}"
            self._visits.counts[f"after-{kind}"] = 1

    async def close(self) -> None:
        self._is_aborted = True
        try:
            for machine in self._client_machines:
                machine.kill()
            await super().close()
        finally:
            self._setting.context.affinity.release()
            self._setting.coverage.close(self._visits)
            self._record_file_calls()
            remove_directory(self._directory, ignore_errors=True)


def _inherited_paths() -> tuple[str, ...]:
    """Return the directories in PYTHONPATH, which programs also inherit with ``--on local``."""
    paths = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    return tuple(os.path.abspath(path) for path in paths if path)
