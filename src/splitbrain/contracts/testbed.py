"""What a substrate provides: nodes, and the means to inject faults into them and to observe them.

    substrate.run(main)        runs the coroutine ``main`` on the substrate's own event loop
      testbed = await substrate.open(run_info)
        node = testbed.node("n1");  await node.start(program);  await node.kill();  await node.restart()
        await testbed.net.cut("p1", (("n1", "n2"), ("n2", "n1")));  await testbed.net.heal("p1")
      await testbed.close()    heals everything, ends every node, removes what was created

Methods raise ``Unsupported`` for what the substrate cannot do, and ``NodeFailed`` for a node that does
not come up.  All faults and heals are idempotent: killing a dead node or healing a healed cut does
nothing.

The functions at the end give the sites of nodes and the permanent delays between them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Protocol, TypeVar, runtime_checkable

import msgspec

from splitbrain.contracts.fault import Cut, Fault, Shape
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.env import Caller, Env, Shell
from splitbrain.env.coverage import Visits
from splitbrain.env.random import Random

T = TypeVar("T")
EventSink = Callable[[Mapping[str, Any]], None]
UNCAUGHT = "uncaught-exception"
"""The kind of the event that a simulation records if a callback or a background task raises."""


class NodeState(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a node, as far as the substrate knows it.

    Attributes:
        status: ``new``, ``running``, ``paused``, ``killed`` (by us) or ``exited`` (by itself).
        incarnation: how often it was started.
    """

    status: str
    incarnation: int = 0


class NodeCrash(msgspec.Struct, frozen=True, kw_only=True):
    """The end of a node that the nemesis did not cause.

    Attributes:
        time_ns: when it was noticed, since the test began.
        reason: exit code or signal, or the failed assertion.
        log: the last lines of its log.
        disk_error: the last error that a fault of its disk caused, if the disk records them.
    """

    node: str
    time_ns: int
    incarnation: int
    reason: str
    log: tuple[str, ...] = ()
    disk_error: str = ""


class LostData(msgspec.Struct, frozen=True, kw_only=True):
    """What a node's disk lost with the power, because it was not synced.

    Attributes:
        files: the paths of the files that lost data, below the data directory.
        size: the lost bytes of all files; 0 if only directory entries were lost, as of a new file.
        rest: whether any data remain; if not, and nothing was lost, the program does not write there.
    """

    files: tuple[str, ...] = ()
    size: int = 0
    rest: bool = True


class Observation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One observation of a node from outside: /proc and its clocks, or the simulator's own record.

    Attributes:
        process: ``running``; ``stopped``, if all processes of the node are stopped; ``absent``, if it
            has none.
        started: identifies the incarnation (start time from /proc; in sim the incarnation).
        base_ns: the observer's monotonic clock at the reading of the clocks.
        monotonic_ns: the node's own monotonic clock, None if it did not answer.
        wall_ns: the node's own wall clock, None if it did not answer.
        base_wall_ns: the observer's wall clock at the reading.
        throttled_ns: how long this incarnation was throttled because its CPU quota was used up.
        used_ns: how much processor time this incarnation has had.
        ended: how an absent node ended, if something outside splitbrain tells: ``out of memory``.
        processes: how many processes the node has; 0 where they are not counted.
        lost: after a loss of power, what its disk lost; None where the disk cannot tell.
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
    """How a command on a node ended.

    Attributes:
        code: its exit code; negative: ended by that signal.
        out: standard output.
        err: standard error.
    """

    code: int
    out: bytes = b""
    err: bytes = b""


class LinkCount(msgspec.Struct, frozen=True, kw_only=True):
    """What both ends of a directed link have counted since the testbed was opened.

    Attributes:
        sent: messages handed to the sender's transport.
        received: messages that the receiver's transport delivered.
        duplicates: received more than once.
        reordered: received after a message that was sent later.
        lateness_ns: sum over received messages of arrival minus sending.
        damaged: arrived, but rejected by the receiver because of their checksum; not in ``received``.
    """

    sent: int = 0
    received: int = 0
    duplicates: int = 0
    reordered: int = 0
    lateness_ns: int = 0
    damaged: int = 0


class Links(dict[str, str]):
    """The address to dial for each other node.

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
        """Links without proxies: the other nodes' own addresses, of which there may be none.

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
        """The addresses of a further port, by its name in ``System.ports``."""
        return self._further[port]


class Program(msgspec.Struct, frozen=True, kw_only=True):
    """What a System asks a Node to run.

    Attributes:
        name: a short name for logs.
        argv: the command line, for real substrates.
        environment: added to the child's environment.
        files: relative name -> content, written into ``Node.config_dir`` before the start.
        control: True if the program opens the control socket ``Node.control_path``.
        build: makes the node's shell, for ``sim``; None if only real substrates can run the program.
        image: for ``docker``: the image to run it in, by default the one that contains splitbrain.
            There an empty ``argv`` stands for the image's own command.
    """

    name: str
    argv: tuple[str, ...] = ()
    environment: Mapping[str, str] = {}
    files: Mapping[str, bytes] = {}
    control: bool = False
    build: Callable[[Env], Shell] | None = None
    image: str = ""


class Node(Protocol):
    """One node of a testbed."""

    @property
    def name(self) -> str:
        """Its name, such as ``n1``."""

    @property
    def address(self) -> str:
        """The advertised host:port, at which nodes, our clients and other clients reach it."""

    @property
    def ports(self) -> Mapping[str, str]:
        """The host:port of each further port, by its name in ``System.ports``."""

    @property
    def data_dir(self) -> str:
        """Where the program keeps its data; survives kills and restarts."""

    @property
    def config_dir(self) -> str:
        """Where ``Program.files`` are written."""

    @property
    def control_path(self) -> str:
        """Path of the control socket, as the program sees it (empty where there is none)."""

    @property
    def python(self) -> str:
        """The node's Python interpreter that has splitbrain installed, for ``Program.argv``."""

    def state(self) -> NodeState:
        """The state that the substrate has recorded; no I/O."""

    async def start(self, program: Program) -> None:
        """Start ``program`` on the existing data, and remember it for ``restart``."""

    async def restart(self) -> None:
        """Start the remembered program again if the node is not running."""

    async def stop(self) -> None:
        """Shut the node down cleanly, or kill it if that takes too long."""

    async def kill(self) -> None:
        """Kill every process of the node (SIGKILL); all written bytes stay."""

    async def power(self) -> None:
        """Cut the power: a kill that loses what was not fsynced, and may tear the last write."""

    async def pause(self) -> None:
        """Stop every process of the node (SIGSTOP)."""

    async def resume(self) -> None:
        """Let the stopped processes continue."""

    async def throttle(self, cores: float | None) -> None:
        """Limit the node to that many cores, also after a restart; None: its original limit.

        Raises:
            Unsupported: the substrate cannot limit it.
        """

    async def starve(self) -> None:
        """Take away its memory until the kernel kills it; after a restart it has its memory again.

        Raises:
            Unsupported: the substrate cannot limit it.
            HostError: the kernel did not kill it.
        """

    async def control(
        self, verb: str, arguments: Mapping[str, Any], *, timeout_s: float = 1.0
    ) -> Mapping[str, Any]:
        """Send a request to the node's control socket.

        ``status`` returns ``Shell.status()``, ``disk-seen`` what the node has experienced of its disk.

        Raises:
            ConnectionError: the node is down.
            TimeoutError: no answer in time (paused, or overloaded).
            Unsupported: the program has no control socket.
        """

    async def observe(self) -> Observation:
        """Observe the node from outside; never raises for a dead node."""

    async def log_tail(self, lines: int = 20) -> Sequence[str]:
        """The last lines of the node's log."""

    async def exec(self, argv: Sequence[str], *, timeout_s: float = 10.0) -> ExecResult:
        """Run a command where the node lives, in addition to its program.

        Raises:
            Unsupported: in ``sim``, where there is no operating system.
            TimeoutError: it took longer than ``timeout_s`` and was terminated.
            HostError: it could not be started.
        """

    async def put(self, path: str, content: bytes) -> None:
        """Write a file where the node lives; a path as the program sees it."""

    async def get(self, path: str) -> bytes:
        """Read a file where the node lives; FileNotFoundError if there is none."""


class Net(Protocol):
    """Faults on links.  Each has an id; faults with different ids add up, and are healed separately.

    A link may also be ``("client", "n1")`` or ``("n1", "client")``: between our clients and a node.
    """

    @property
    def counts_at_once(self) -> bool:
        """True if ``counts`` takes no time of the test, so that even a tight schedule can call it."""

    async def cut(self, id: str, links: Cut) -> None:  # noqa: A002
        """Block all payload from the first to the second node of each pair."""

    async def shape(self, id: str, links: Cut, shape: Shape) -> None:  # noqa: A002
        """Delay, lose, duplicate ... the messages of these directed links."""

    async def heal(self, id: str | None = None) -> None:  # noqa: A002
        """End the fault with that id, or all for None.  Afterwards *new* connections pass."""

    async def reach(
        self, links: Cut, *, timeout_s: float = 0.5
    ) -> Mapping[tuple[str, str], bool | None]:
        """One-way probes over the ordinary data links: did the payload arrive at the far end?

        True: it arrived.  False: it was sent and did not arrive within ``timeout_s``.  None: it
        could not be tried, because an end is dead, paused or has no control socket.
        """

    async def counts(self) -> Mapping[tuple[str, str], LinkCount]:
        """What both ends of each link have counted."""

    async def round_trip_ms(self, a: str, b: str, *, timeout_s: float = 5.0) -> float | None:
        """The time of an echo from a to b and back over the data link; None if it did not return."""

    async def carry_ms(self, a: str, b: str, size: int, *, timeout_s: float) -> float | None:
        """How long ``size`` bytes or more, sent at once, take from a to b; None if not all arrived."""


class ClockFaults(Protocol):
    """Faults of a node's clocks, set through its control socket."""

    async def jump(self, node: str, delta_ms: float) -> None:
        """Add ``delta_ms`` to the wall clock, once."""

    async def strobe(self, node: str, delta_ms: float, period_ms: float) -> None:
        """Let the wall clock flip by ``delta_ms`` and back each period, until ``reset``."""

    async def drift(self, node: str, rate: float) -> None:
        """Let both clocks run at (1 + rate) times the true speed, until ``reset``."""

    async def reset(self, node: str) -> None:
        """Restore the right time and the right speed."""


class Testbed(Protocol):
    """The nodes of one test, and the links between them."""

    @property
    def nodes(self) -> Mapping[str, Node]:
        """By name, in the spec's order."""

    @property
    def net(self) -> Net:
        """The links."""

    @property
    def clock(self) -> ClockFaults:
        """The nodes' clocks."""

    def node(self, name: str) -> Node:
        """One node."""

    def links(self, node: str) -> Links:
        """The addresses that ``node`` must dial to reach the other nodes."""

    def client_address(self, node: str, *, near: str = "", port: str = "") -> str:
        """The address that our clients dial to reach ``node``.

        ``near``: a node in the clients' site.  ``port``: the name of a further port.
        """

    def caller(self, client: str, *, near: str = "") -> Caller | None:
        """Calls nodes with plain structs (``sim``), from ``near``'s site; None: use the network."""

    def time_ns(self) -> int:
        """Monotonic nanoseconds since the test began, on the substrate's clock."""

    async def slow_disk(self, node: str, extra_ms: float) -> None:
        """Make each fsync of ``node`` take ``extra_ms`` longer; 0 heals."""

    async def fail_disk(self, node: str, error: str | None) -> None:
        """Make writes and fsyncs of ``node`` fail with ``error`` (``EIO``, ``ENOSPC``); None heals."""

    def crashes(self) -> Sequence[NodeCrash]:
        """New crashes: nodes that ended without the nemesis since the last call."""

    async def close(self) -> None:
        """Heal everything, end every node, and remove all that was created."""


@runtime_checkable
class Inhabited(Protocol):
    """A testbed whose nodes have data from before the test."""

    @property
    def key_prefix(self) -> str:
        """The prefix of all keys of this run's clients, so that they are absent at the start."""


class Journal(Protocol):
    """A write-ahead log of everything that a run changes outside itself, so that it can be undone.

    An *intent* says what is about to be done, to what, and how to undo it; it is durable before the
    act.  A *done* record follows the act and identifies its result (pid, start time, process group).
    An *undone* record says that the act has been undone completely.
    """

    def intent(self, act: str, /, **fields: Any) -> int:
        """Write an intent durably and return its number."""

    def done(self, number: int, /, **fields: Any) -> None:
        """Record that the act was carried out, and what identifies its result."""

    def undone(self, number: int, /, **fields: Any) -> None:
        """Record that the act has been undone."""


class NullJournal:
    """For substrates that touch nothing outside this process."""

    def __init__(self) -> None:
        self.acts: list[Mapping[str, Any]] = []

    def intent(self, act: str, /, **fields: Any) -> int:
        self.acts.append({"act": act, **fields})
        return len(self.acts) - 1

    def done(self, number: int, /, **fields: Any) -> None:
        """Nothing to do."""

    def undone(self, number: int, /, **fields: Any) -> None:
        """Nothing to do."""


class RunInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The run for which a testbed is opened.

    Attributes:
        directory: the run directory, which holds logs and data.  None: keep nothing.
        label: unique label of this run, on everything that is created for it.
        random: the run's seed; substrates draw from ``random.child("substrate")``.
        journal: where changes outside the run are recorded before they are made.
        events: called with each event that a node reports of itself ({time_ns, node, kind, ...}).
        power: True if the run may use the fault ``power`` (disks then keep un-fsynced bytes apart).
        disk_faults: True if it may use other disk faults.
        ports: names of the ports that each node has in addition to that of its address.
        needs: programs that the system's nodes run, each with the Debian package that has it.
        visits: the places that the run reaches; only simulation counts them.
    """

    spec: TestSpec
    directory: str | None
    label: str
    random: Random
    journal: Journal
    events: EventSink
    power: bool = False
    disk_faults: bool = False
    ports: tuple[str, ...] = ()
    needs: Mapping[str, str] = {}
    visits: Visits = msgspec.field(default_factory=Visits)

    def intend(self, act: str, target: Any, /, **fields: Any) -> int:
        """Record an act of this run in the journal before it is done; returns the record's number."""
        return self.journal.intent(act, target=target, label=self.label, **fields)


class Substrate(Protocol):
    """Where the nodes of a test live: ``sim``, ``local``, ``docker``, ``ssh``."""

    @property
    def name(self) -> str:
        """The name in ``--on``."""

    @property
    def supports(self) -> frozenset[Fault]:
        """The faults that can be injected on this machine."""

    @property
    def missing(self) -> Mapping[Fault, str]:
        """What would make each of the other faults possible."""

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Faults of ``supports`` that this spec's options rule out, each with what would enable it.

        Raises:
            RequestError: an option of the substrate that is malformed.
        """

    def run(self, main: Callable[[], Awaitable[T]]) -> T:
        """Run ``main`` to its end on this substrate's own event loop."""

    async def open(self, run: RunInfo) -> Testbed:
        """Make the testbed; inside ``run`` only."""


TOPOLOGIES: Mapping[str, tuple[str, ...]] = {"3dc": ("dc1", "dc2", "dc3")}
"""The sites of each topology; nodes are assigned to them round-robin."""


def site_of(spec: TestSpec, node: str) -> str:
    """The site of a node; empty if the topology has none.

    >>> spec = TestSpec(workload="append", nodes=("n1", "n2", "n3", "n4"), topology="3dc")
    >>> [site_of(spec, node) for node in spec.nodes], site_of(TestSpec(workload="append"), "n1")
    (['dc1', 'dc2', 'dc3', 'dc1'], '')
    >>> distance_ms(spec, "n1", "n2"), distance_ms(spec, "n1", "n4")
    (20.0, 0.0)
    """
    sites = TOPOLOGIES.get(spec.topology, ())
    return sites[spec.nodes.index(node) % len(sites)] if sites else ""


def distance_ms(spec: TestSpec, node: str, other: str) -> float:
    """How much longer a message takes between two nodes than within one site."""
    if site_of(spec, node) == site_of(spec, other):
        return 0.0
    return TestbedOptions.of(spec).site_delay_ms


def jitter_ms(spec: TestSpec, node: str, other: str) -> float:
    """The permanent jitter of a directed link: a fixed fraction of ``link-jitter-ms``.

    >>> spec = TestSpec(workload="append", options={"link-jitter-ms": 30}, seed=1)
    >>> round(jitter_ms(spec, "n1", "n2"), 1), round(jitter_ms(spec, "n2", "n1"), 1)
    (6.5, 7.2)
    """
    max_ms = TestbedOptions.of(spec).link_jitter_ms
    return max_ms and max_ms * Random(spec.seed).fraction("link-jitter", node, other)
