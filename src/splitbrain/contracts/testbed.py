"""The interface of a substrate: nodes, and the means to inject faults and observe them.

    substrate.run(main)        runs the coroutine ``main`` on the substrate's own event loop
      testbed = await substrate.open(run_info)
        node = testbed.node("n1")
        await node.start(program);  await node.kill();  await node.restart()
        await testbed.net.cut("p1", (("n1", "n2"), ("n2", "n1")))
        await testbed.net.heal("p1")
      await testbed.close()    heals all faults, stops all nodes, removes what was created

Methods raise ``Unsupported`` if the substrate cannot perform them, and ``NodeFailed`` if a node
fails to start. Injecting and healing are idempotent: killing a dead node or healing a healed cut
has no effect. What only some substrates can do is in ``contracts.substrate_capabilities``.

The functions at the end of the module compute the sites of nodes and the permanent delays between
them.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Protocol, TypeVar, runtime_checkable

import msgspec

from splitbrain.checkers.runs.log_failures import LogFailures
from splitbrain.contracts.binaries import Binaries
from splitbrain.contracts.fault import Cut, Fault, Shape
from splitbrain.contracts.postmortem import Postmortem
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.env import Caller, Env, Shell
from splitbrain.env.coverage import Visits
from splitbrain.env.random import Random

T = TypeVar("T")
EventSink = Callable[[Mapping[str, Any]], None]
UNCAUGHT = "uncaught-exception"
"""The event kind that a simulation records when a callback or a background task raises."""

OOM_KILLED = "out of memory"
"""The value of ``Observation.ended`` for a node that exceeded its memory limit."""


class NodeState(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a node, as recorded by the substrate.

    Attributes:
        status: ``new``, ``running``, ``paused``, ``killed`` (by splitbrain) or ``exited`` (on its
            own).
        incarnation: the number of times that the node has been started.
    """

    status: str
    incarnation: int = 0


class NodeCrash(msgspec.Struct, frozen=True, kw_only=True):
    """A node exit that the nemesis did not cause, or a failure that a node has logged.

    Attributes:
        time_ns: when the exit was detected, in nanoseconds since the test began.
        reason: the exit code, the signal or the failed assertion.
        log: the last lines of the node's log.
        disk_error: the last error that a disk fault caused, if the disk records errors.
    """

    node: str
    time_ns: int
    incarnation: int
    reason: str
    log: tuple[str, ...] = ()
    disk_error: str = ""


class LostData(msgspec.Struct, frozen=True, kw_only=True):
    """The unsynced data that a node's disk discarded in a power loss.

    Attributes:
        files: the files that lost data, relative to the data directory.
        size: the total number of bytes lost. It is 0 if only directory entries were lost, such as
            that of a new file.
        rest: whether any data remains. If nothing remains and nothing was lost, the program does
            not write to this disk.
    """

    files: tuple[str, ...] = ()
    size: int = 0
    rest: bool = True


class Observation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An external observation of a node, from /proc and its clocks or from the simulator.

    Attributes:
        process: ``running``, ``stopped`` (all of the node's processes are stopped) or ``absent``
            (it has no processes).
        started: identifies the incarnation: the start time from /proc, or the incarnation number in
            simulation.
        base_ns: the observer's monotonic clock when the node's clocks were read.
        monotonic_ns: the node's monotonic clock, or None if the node did not respond.
        wall_ns: the node's wall clock, or None if the node did not respond.
        base_wall_ns: the observer's wall clock when the node's clocks were read.
        throttled_ns: how long this incarnation has been throttled for exceeding its CPU quota.
        used_ns: the CPU time that this incarnation has used.
        ended: why an absent node exited, if an external source reports it: ``OOM_KILLED``.
        processes: the number of processes on the node, or 0 if they are not counted.
        lost: the data discarded in a power loss, or None if the disk does not track it.
    """

    process: str
    started: str = ""
    base_ns: int = 0
    base_wall_ns: int = 0
    monotonic_ns: int | None = None
    wall_ns: int | None = None
    throttled_ns: int | None = None
    used_ns: int | None = None
    ended: str = ""
    processes: int = 0
    lost: LostData | None = None


class ExecResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a command that ran on a node.

    Attributes:
        code: the exit code, or the negated number of the signal that terminated the command.
        out: standard output.
        err: standard error.
    """

    code: int
    out: bytes = b""
    err: bytes = b""


class LinkCount(msgspec.Struct, frozen=True, kw_only=True):
    """Message counters for a directed link, since the testbed was opened.

    Attributes:
        sent: messages passed to the sender's transport.
        received: messages that the receiver's transport delivered.
        duplicates: messages received more than once.
        reordered: messages received after a message that was sent later.
        lateness_ns: the total latency of all received messages.
        damaged: messages that arrived with a bad checksum. They are not counted in ``received``.
    """

    sent: int = 0
    received: int = 0
    duplicates: int = 0
    reordered: int = 0
    lateness_ns: int = 0
    damaged: int = 0


class Links(dict[str, str]):
    """Maps each other node to the address at which to connect to it.

    >>> Links({"n2": "10.0.0.2:20160"}, {"peer": {"n2": "10.0.0.2:20161"}}).at("peer")["n2"]
    '10.0.0.2:20161'
    """

    def __init__(
        self, own: Mapping[str, str], further: Mapping[str, Mapping[str, str]] = {}
    ) -> None:
        super().__init__(own)
        self._further = further

    @classmethod
    def direct(cls, nodes: Mapping[str, Node], node: str) -> Links:
        """Return links that use the other nodes' own addresses, without proxies.

        >>> from types import SimpleNamespace as Alone
        >>> Links.direct({"n1": Alone(ports={"peer": "10.0.0.1:20161"})}, "n1").at("peer")
        {}
        """
        others = {name: other for name, other in nodes.items() if name != node}
        return cls(
            {name: other.address for name, other in others.items()},
            {
                port: {name: other.ports[port] for name, other in others.items()}
                for port in nodes[node].ports
            },
        )

    def at(self, port: str) -> Mapping[str, str]:
        """Return the addresses of an additional port, given its name in ``Server.ports``."""
        return self._further[port]


class Program(msgspec.Struct, frozen=True, kw_only=True):
    """A program that a system runs on a node.

    Attributes:
        name: a short name for logs.
        argv: the command line, on real substrates.
        environment: variables to add to the program's environment.
        files: files to write into ``Node.config_dir`` before the program starts, as a mapping from
            relative path to content.
        control: whether the program opens a control socket at ``Node.control_path``.
        build: creates the node's ``Shell`` on the ``sim`` substrate. If None, the program runs only
            on real substrates.
        image: the image to use on the ``docker`` substrate. The default is the image that contains
            splitbrain. On ``docker``, an empty ``argv`` runs the image's default command.
    """

    name: str
    argv: tuple[str, ...] = ()
    environment: Mapping[str, str] = {}
    files: Mapping[str, bytes] = {}
    control: bool = False
    build: Callable[[Env], Shell] | None = None
    image: str = ""


IDLE_ARGV = ("sleep", "86400")
"""A command that keeps a node's container running in place of its server."""


class Node(Protocol):
    """One node of a testbed."""

    @property
    def name(self) -> str:
        """The node's name, such as ``n1``."""

    @property
    def address(self) -> str:
        """The advertised host:port, which other nodes and all clients connect to."""

    @property
    def ports(self) -> Mapping[str, str]:
        """The host:port of each additional port, by its name in ``Server.ports``."""

    @property
    def data_dir(self) -> str:
        """The program's data directory, which survives kills and restarts."""

    @property
    def config_dir(self) -> str:
        """The directory into which ``Program.files`` are written."""

    @property
    def control_path(self) -> str:
        """The path of the control socket as the program sees it, or empty if there is none."""

    @property
    def python(self) -> str:
        """A Python interpreter on the node that has splitbrain installed, for ``Program.argv``."""

    def state(self) -> NodeState:
        """Return the state that the substrate has recorded, without performing I/O."""

    async def start(self, program: Program) -> None:
        """Start ``program`` on the existing data, and remember it for ``restart``."""

    async def restart(self) -> None:
        """Start the last program again, unless the node is already running."""

    async def stop(self) -> None:
        """Shut the node down cleanly, or kill it if that takes too long."""

    async def kill(self) -> None:
        """Kill every process of the node with SIGKILL. All written data is preserved."""

    async def power(self) -> None:
        """Simulate a power loss: kill the node, drop unsynced data, and maybe tear a write."""

    async def pause(self) -> None:
        """Stop every process of the node with SIGSTOP."""

    async def resume(self) -> None:
        """Resume the stopped processes."""

    async def throttle(self, cores: float | None) -> None:
        """Limit the node's CPU cores, even across restarts. None restores the original limit.

        Raises:
            Unsupported: the substrate cannot limit CPU.
        """

    async def starve(self) -> None:
        """Lower the node's memory limit until the kernel kills it. A restart restores the limit.

        Raises:
            Unsupported: the substrate cannot limit memory.
            HostError: the kernel did not kill the node.
        """

    async def control(
        self, verb: str, arguments: Mapping[str, Any], *, timeout_s: float = 1.0
    ) -> Mapping[str, Any]:
        """Send a request to the node's control socket.

        ``status`` returns ``Shell.status()``, and ``disk-seen`` returns the disk faults that the
        node has observed.

        Raises:
            ConnectionError: the node is down.
            TimeoutError: the node did not respond in time. It may be paused or overloaded.
            Unsupported: the program has no control socket.
        """

    async def observe(self) -> Observation:
        """Observe the node from outside. This does not raise if the node is dead."""

    async def log_tail(self, lines: int = 20) -> Sequence[str]:
        """Return the last lines of the node's log."""

    async def exec(self, argv: Sequence[str], *, timeout_s: float = 10.0) -> ExecResult:
        """Run a command on the node, alongside its program.

        Raises:
            Unsupported: the substrate is ``sim``, which has no operating system.
            TimeoutError: the command took longer than ``timeout_s`` and was terminated.
            HostError: the command could not be started.
        """

    async def put(self, path: str, content: bytes) -> None:
        """Write a file on the node. ``path`` is as the program sees it."""

    async def get(self, path: str) -> bytes:
        """Read a file on the node. Raise FileNotFoundError if it does not exist."""


class Net(Protocol):
    """Injects faults into links.

    Each fault has an id. Faults with different ids are cumulative, and are healed separately. The
    links between splitbrain's clients and a node are written ``("client", "n1")`` and ``("n1",
    "client")``.
    """

    @property
    def counts_at_once(self) -> bool:
        """Whether ``counts`` takes no test time, so that even a tight schedule can call it."""

    async def cut(self, id: str, links: Cut) -> None:  # noqa: A002
        """Block all payload from the first to the second node of each pair."""

    async def shape(self, id: str, links: Cut, shape: Shape) -> None:  # noqa: A002
        """Apply an impairment (delay, loss, duplication and so on) to these directed links."""

    async def heal(self, id: str | None = None) -> None:  # noqa: A002
        """Heal the fault with this id, or all faults if None. *New* connections then succeed."""

    async def reach(
        self, links: Cut, *, timeout_s: float = 0.5
    ) -> Mapping[tuple[str, str], bool | None]:
        """Send a one-way probe over each data link, and report whether it arrived.

        True means that it arrived, and False that it did not arrive within ``timeout_s``. None
        means that it could not be sent, because one end is dead, is paused or has no control
        socket.
        """

    async def counts(self) -> Mapping[tuple[str, str], LinkCount]:
        """Return the message counters of every link."""

    async def round_trip_ms(self, a: str, b: str, *, timeout_s: float = 5.0) -> float | None:
        """Measure the round-trip time between two nodes. Return None if the echo is lost."""

    async def carry_ms(self, a: str, b: str, size: int, *, timeout_s: float) -> float | None:
        """Time a burst of at least ``size`` bytes from a to b. Return None if any are lost."""


class ClockReading(msgspec.Struct, frozen=True, kw_only=True):
    """One observation of a node's clock.

    Attributes:
        at_ns: the true time of the observation. Only differences between readings have a meaning.
        offset_ns: how far the clock was ahead of the true time.
        error_ns: the largest possible error of ``offset_ns``.
        started: identifies the incarnation, if a restart resets the clock.
        bypass: why a process of the node sees the true time, if one is known to.
    """

    at_ns: int
    offset_ns: int
    error_ns: float = 0
    started: str = ""
    bypass: str = ""


class ClockReader(Protocol):
    """Observes the clock calls of a program whose clocks are changed from outside.

    See ``contracts.substrate_capabilities.ReadsProgramClocks``.
    """

    @property
    def is_observable(self) -> bool:
        """Whether ``read`` can ever return a reading."""

    async def read(
        self, *, wall: bool, wait_s: float = ..., without_drift: bool = False
    ) -> ClockReading | str:
        """Wait until the program reads a clock, and return that reading or why there is none.

        ``without_drift`` subtracts the time that drift has added, so that only steps remain.
        """


class ClockFaults(Protocol):
    """Injects faults into a node's clocks."""

    async def jump(self, node: str, delta_ms: float) -> None:
        """Add ``delta_ms`` to the wall clock, once."""

    async def strobe(self, node: str, delta_ms: float, period_ms: float) -> None:
        """Shift the wall clock by ``delta_ms`` and back in each period, until ``reset``."""

    async def drift(self, node: str, rate: float) -> None:
        """Run both clocks at (1 + rate) times the true speed, until ``reset``."""

    async def reset(self, node: str) -> None:
        """Restore the correct time and speed."""


class Testbed(Protocol):
    """The nodes of one test, and the links between them."""

    @property
    def nodes(self) -> Mapping[str, Node]:
        """The nodes by name, in the order of the spec."""

    @property
    def net(self) -> Net:
        """The interface for link faults."""

    @property
    def clock(self) -> ClockFaults:
        """The interface for clock faults."""

    def node(self, name: str) -> Node:
        """Return the node with this name."""

    def links(self, node: str) -> Links:
        """Return the addresses that ``node`` must use to reach the other nodes."""

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        """Return the address that splitbrain's clients use to reach ``node``.

        ``near`` names a node in the client's site. ``port`` names an additional port.
        """

    def caller(self, client: str, *, near: str = "") -> Caller | None:
        """Return a simulated transport in ``near``'s site, or None to use the real network."""

    def time_ns(self) -> int:
        """Monotonic nanoseconds since the test began, on the substrate's clock."""

    async def slow_disk(self, node: str, extra_ms: float) -> None:
        """Delay each fsync on ``node`` by ``extra_ms``. A value of 0 heals the fault."""

    async def fail_disk(self, node: str, error: str | None) -> None:
        """Fail writes and fsyncs on ``node`` with ``EIO`` or ``ENOSPC``. None heals the fault."""

    def crashes(self) -> Sequence[NodeCrash]:
        """Return the node exits since the last call that the nemesis did not cause."""

    async def close(self) -> None:
        """Heal all faults, stop all nodes, and remove everything that was created."""


@runtime_checkable
class Inhabited(Protocol):
    """A testbed whose nodes already contain data from before the test."""

    @property
    @abstractmethod
    def key_prefix(self) -> str:
        """A prefix for all keys of this run, which ensures that they are initially absent."""


class Journal(Protocol):
    """A write-ahead log of a run's changes to its environment, so that they can be undone.

    An *intent* record describes an action, its target and how to undo it. It is durable before the
    action starts. A *done* record follows the action and identifies its result (pid, start time,
    process group). An *undone* record states that the action has been completely undone.
    """

    def intent(self, act: str, /, **fields: Any) -> int:
        """Write an intent durably and return its number."""

    def done(self, number: int, /, **fields: Any) -> None:
        """Record that the action was performed, with the fields that identify its result."""

    def undone(self, number: int, /, **fields: Any) -> None:
        """Record that the action has been undone."""


class NullJournal:
    """An in-memory journal, for substrates that change nothing outside this process."""

    def __init__(self) -> None:
        self.acts: list[Mapping[str, Any]] = []

    def intent(self, act: str, /, **fields: Any) -> int:
        self.acts.append({"act": act, **fields})
        return len(self.acts) - 1

    def done(self, number: int, /, **fields: Any) -> None:
        """Do nothing."""

    def undone(self, number: int, /, **fields: Any) -> None:
        """Do nothing."""


class RunInfo(msgspec.Struct, frozen=True, kw_only=True):
    """Describes the run for which a testbed is opened.

    Attributes:
        directory: the run directory, which holds logs and data. If None, nothing is kept.
        label: a unique label that is attached to everything created for this run.
        random: the run's source of randomness. Substrates use ``random.child("substrate")``.
        journal: records changes to the environment before they are made.
        events: called with each event that a node reports ({time_ns, node, kind, ...}).
        power: whether the run may use the ``power`` fault. If so, disks track unsynced data.
        disk_faults: whether the run may use other disk faults.
        clock_faults: whether the run may use clock faults.
        parses_calls: whether the proxies between nodes must recognize calls.
        reads_assertions: whether real nodes get a file for their assertions.
        python_programs: whether the simulator must run the nodes as Python processes.
        ports: the names of the ports that each node needs in addition to its main port.
        needs: the programs that the nodes run, each mapped to the Debian package that provides it.
        binaries: the directories from which the nodes run their server, if the test selects any.
        log_failures: recognizes the failures in the logs of programs.
        visits: the coverage points that the run reaches, and the invariants that it violates.
        postmortem: lets the run keep the nodes' files if it fails. If None, they are not kept.
        has_persistent_data: the nodes use ``data`` in the directory itself, which may hold their
            data from an earlier start. It is never removed.
    """

    spec: TestSpec
    directory: str | None
    label: str
    random: Random
    journal: Journal
    events: EventSink
    power: bool = False
    disk_faults: bool = False
    clock_faults: bool = False
    parses_calls: bool = False
    reads_assertions: bool = False
    python_programs: bool = False
    ports: tuple[str, ...] = ()
    needs: Mapping[str, str] = {}
    binaries: Binaries | None = None
    log_failures: LogFailures = msgspec.field(default_factory=LogFailures)
    visits: Visits = msgspec.field(default_factory=Visits)
    postmortem: Postmortem | None = None
    has_persistent_data: bool = False

    def intend(self, act: str, target: Any, /, **fields: Any) -> int:
        """Record an action in the journal before performing it, and return the record's number."""
        return self.journal.intent(act, target=target, label=self.label, **fields)


class Substrate(Protocol):
    """Where the nodes of a test run, such as ``sim``, ``local``, ``docker`` or ``ssh``."""

    @property
    def name(self) -> str:
        """The name used in ``--on``."""

    @property
    def supports(self) -> frozenset[Fault]:
        """The faults that can be injected on this machine."""

    @property
    def missing(self) -> Mapping[Fault, str]:
        """For each unsupported fault, what is needed to enable it."""

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the supported faults that this spec's options rule out, with how to enable each.

        Raises:
            RequestError: an option of the substrate is malformed.
        """

    def run(self, main: Callable[[], Awaitable[T]]) -> T:
        """Run ``main`` to completion on this substrate's event loop."""

    async def open(self, run: RunInfo) -> Testbed:
        """Create the testbed. This must be called inside ``run``."""


TOPOLOGIES: Mapping[str, tuple[str, ...]] = {"3dc": ("dc1", "dc2", "dc3")}
"""The sites of each topology; nodes are assigned to them round-robin."""


def site_of(spec: TestSpec, node: str) -> str:
    """Return the site of a node, or an empty string if the topology has no sites.

    >>> spec = TestSpec(workload="append", nodes=("n1", "n2", "n3", "n4"), topology="3dc")
    >>> [site_of(spec, node) for node in spec.nodes], site_of(TestSpec(workload="append"), "n1")
    (['dc1', 'dc2', 'dc3', 'dc1'], '')
    >>> distance_ms(spec, "n1", "n2"), distance_ms(spec, "n1", "n4")
    (20.0, 0.0)
    """
    sites = TOPOLOGIES.get(spec.topology, ())
    return sites[spec.nodes.index(node) % len(sites)] if sites else ""


def distance_ms(spec: TestSpec, node: str, other: str) -> float:
    """Return the extra one-way delay between two nodes if they are in different sites."""
    if site_of(spec, node) == site_of(spec, other):
        return 0.0
    return TestbedOptions.of(spec).site_delay_ms


def jitter_ms(spec: TestSpec, node: str, other: str) -> float:
    """Return the permanent jitter of a directed link: a fixed fraction of ``link-jitter-ms``.

    >>> spec = TestSpec(workload="append", options={"link-jitter-ms": 30}, seed=1)
    >>> round(jitter_ms(spec, "n1", "n2"), 1), round(jitter_ms(spec, "n2", "n1"), 1)
    (6.5, 7.2)
    """
    max_ms = TestbedOptions.of(spec).link_jitter_ms
    return max_ms and max_ms * Random(spec.seed).fraction("link-jitter", node, other)


class FindsUnixLinks(Protocol):
    """A testbed whose nodes can share a file system, and so can bypass its network."""

    def unix_links(self) -> Sequence[tuple[str, str, str]] | None:
        """Return the caller, the callee and the path of the Unix sockets that bypassed a cut.

        None means that the sockets could not be observed.
        """
