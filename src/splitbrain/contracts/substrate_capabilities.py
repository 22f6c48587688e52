"""The optional capabilities of substrates, testbeds, and their nodes, links and clocks.

A class declares a capability by inheriting from its protocol, and callers ask with ``provides``:

>>> class Cloud(DiagnosesLinks):
...     async def diagnose_links(self) -> str:
...         return "a security group blocks the port"
>>> provides(Cloud(), DiagnosesLinks), provides(Cloud(), Settles)
(True, False)

All members are abstract, so renaming one on either side is a type error, and cannot silently disable
a feature. mypy reports a missing member where the class is instantiated. A class that is created
only through a table is therefore marked ``@final``, which makes mypy check its definition.

Code that has only a spec uses ``contracts.substrate_traits``.
"""

from __future__ import annotations

import inspect
from abc import abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache
from typing import Any, Protocol, TypeGuard, TypeVar

from splitbrain.contracts.fault import Cut, Fault
from splitbrain.contracts.node_assertions import NodeAssertions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import ClockReader, NodeCrash, RunInfo, Substrate, Testbed
from splitbrain.history.op import Op

T = TypeVar("T")


# mypy does not accept a protocol as a ``type[T]``.
def provides(subject: object, capability: Callable[..., T]) -> TypeGuard[T]:
    """Whether an object has all members of a protocol, even without inheriting from it.

    ``isinstance`` cannot replace this. From Python 3.12 it ignores ``__getattr__``, through which
    shared clusters and stacks wrap a testbed, and before that it is slow.
    """
    return all(hasattr(subject, name) for name in _members(capability))


@cache
def _members(capability: Any) -> tuple[str, ...]:
    names = (*vars(capability), *inspect.get_annotations(capability))
    return tuple(name for name in names if not name.startswith("_"))


# -- substrates ------------------------------------------------------------------------------


class RunsProcesses(Protocol):
    """A substrate whose nodes are real processes, with logs and disks that faults can watch."""

    @abstractmethod
    def why_no_mounts(self, spec: TestSpec) -> str | None:
        """Return why lossy disks cannot be mounted and a remedy, or None if they can."""


class ChangesProgramClocks(Protocol):
    """A substrate that can change the clocks of a program that has no control socket."""

    @abstractmethod
    def impossible_clock_faults(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the clock faults that such a program cannot have in this test, and why."""


class HasTriggerPoints(Protocol):
    """A substrate whose testbeds implement ``AwaitsTriggerPoints``, if ``has_moments`` is true."""

    has_moments: bool


class FindsNodes(Protocol):
    """A substrate that can use existing nodes. See ``Traits.node_settings``.

    Attributes:
        nodes_noun: what messages call these nodes, such as ``hosts``.
    """

    nodes_noun: str

    @abstractmethod
    def existing_nodes(self, options: Mapping[str, Any]) -> tuple[str, ...] | None:
        """Return the names of the selected nodes, or None if the options make no selection."""


class FindsPorts(Protocol):
    """A substrate that finds out at which ports its existing nodes listen."""

    @abstractmethod
    def require_ports(self, spec: TestSpec, nodes: Collection[str]) -> None:
        """Raise RequestError if it is unclear at which port clients reach one of these nodes."""


class QueriesHosts(Protocol):
    """A substrate that contacts the user's machines to find out which faults they support."""

    @abstractmethod
    def unasked(self) -> Substrate:
        """Return a substrate for dry runs, which never connects and assumes that all faults work."""


class Rehearses(Protocol):
    """A substrate whose commands ``--dry-run`` can print."""

    @abstractmethod
    def rehearsal(
        self,
        spec: TestSpec,
        say: Callable[[str], None],
        ports: Sequence[str],
        needs: Mapping[str, str],
    ) -> Testbed:
        """Create a testbed that passes each command to ``say`` instead of running it."""


class DescribesPlan(Protocol):
    """A substrate that has its own output for ``--dry-run``, instead of a list of commands."""

    @abstractmethod
    def plan_lines(self, spec: TestSpec) -> Sequence[str]:
        """Describe what the test would touch, without changing anything."""


class LimitsFaults(Protocol):
    """A substrate that rules out some bundled faults by name, whatever their kind."""

    @abstractmethod
    def why_not(self, spec: TestSpec, fault: str) -> str:
        """Return why the test cannot have the fault, or "" if it can."""


class LimitsTests(Protocol):
    """A substrate that has its own requirements for the options and endpoints of a test."""

    @abstractmethod
    def reject_unsuitable(self, spec: TestSpec, *, is_proxied: bool) -> None:
        """Raise RequestError or Unsupported. ``is_proxied`` is the system's ``Driver.proxied``."""


class LastingNodes(Protocol):
    """The nodes that each run of a hunt inherits from the previous one.

    Attributes:
        ready_s: how long they may take to become ready between two runs.
    """

    ready_s: float

    @abstractmethod
    def covers(self, spec: TestSpec) -> bool:
        """Whether a test uses the same nodes, and only faults that this hunt may inject."""

    @abstractmethod
    def why_not_ready(self) -> str:
        """Return why a run cannot start now, or ""."""


class InspectsLastingNodes(Protocol):
    """A substrate that can inspect its nodes between runs. See ``Traits.nodes_outlive_runs``."""

    @abstractmethod
    def lasting_nodes(self, example: TestSpec, faults: Sequence[str]) -> LastingNodes:
        """Return the nodes of a test, or raise HostError if one of the faults is not permitted."""


class QualifiesAvailability(Protocol):
    """A substrate whose faults depend on something that ``splitbrain doctor`` cannot examine.

    Attributes:
        availability_note: replaces the list of faults in the summary.
    """

    availability_note: str


DoctorRow = tuple[str, str, str]
"""A feature, "yes" or "no", and a note."""


class DiagnosesMachine(Protocol):
    """A substrate that adds its prerequisites to ``splitbrain doctor``."""

    @abstractmethod
    def doctor_rows(self) -> Sequence[DoctorRow]:
        """Report on each prerequisite. The caller adds the substrate's name to the feature."""


# -- testbeds --------------------------------------------------------------------------------


class HasRunInfo(Protocol):
    """A testbed that gives systems access to its run, for example to record events."""

    run: RunInfo


class RunDirectory(Protocol):
    @property
    def directory(self) -> str:
        """The directory that contains ``logs``."""

    @property
    def data_root(self) -> str:
        """The directory that contains the data directory of each node."""


class HasRunFiles(Protocol):
    """A testbed of real nodes, whose logs are files on this machine."""

    files: RunDirectory


class Settles(Protocol):
    """A testbed whose disks could otherwise lose what a program wrote during its installation."""

    @abstractmethod
    async def settle(self) -> None:
        """Make everything written so far durable, as if the nodes had been set up long ago."""


class DiagnosesLinks(Protocol):
    """A testbed that can help to explain why a system did not become ready."""

    @abstractmethod
    async def diagnose_links(self) -> str:
        """Return the likely reason why the nodes cannot reach each other, or "" if it is unknown."""


class RelaysClients(Protocol):
    """A testbed that forwards all connections to its servers. See ``Traits.relays_clients``.

    Attributes:
        relay_advice: what the user should check if the relay cannot reach a server.
    """

    relay_advice: str

    @abstractmethod
    async def route(self, host: str, port: int) -> tuple[str, int]:
        """Return the address on this machine that leads to a server."""

    @abstractmethod
    def relay_problem(self) -> str:
        """Describe the servers that the relay could not reach, or return ""."""


class ChecksHealth(Protocol):
    """A testbed of containers that may have their own health checks.

    Attributes:
        has_new_containers: whether they were created for this run.
    """

    has_new_containers: bool

    @abstractmethod
    async def passes_health_check(self, node: str) -> bool:
        """Return whether a node's check passes now. A node without one always passes."""


class ReportsReadiness(Protocol):
    """A testbed with its own health checks, which replace the system's after the start."""

    @abstractmethod
    def is_ready(self, node: str) -> bool:
        """Whether the node passes its health check."""

    @abstractmethod
    async def await_readiness(self, is_over: Callable[[], bool], *, is_last: bool) -> None:
        """Give all nodes time to become ready. The last call records those that are not."""


class WatchesNodes(Protocol):
    """A testbed that observes what happens to its nodes apart from faults and crashes."""

    @abstractmethod
    def node_events(self) -> Sequence[Op]:
        """Return the new events for the history, which ``Traits.checkers`` account for."""

    @abstractmethod
    def require_connection(self) -> None:
        """Raise HostError if the nodes are no longer observed, or faults may have ended early."""


class TracksOutsideFiles(Protocol):
    """A testbed that sees every file that a program writes."""

    @abstractmethod
    def outside_files(self) -> Mapping[str, Mapping[str, Sequence[str]]]:
        """Return the files that each node wrote outside its data directory."""


class CountsPackets(Protocol):
    """A testbed whose links count every TCP segment and datagram, if ``counts_packets`` is true."""

    counts_packets: bool


class AwaitsTriggerPoints(Protocol):
    """A testbed that sees the trigger points in a simulated system's own code."""

    @abstractmethod
    async def moment(self, names: Collection[str], nodes: Collection[str]) -> tuple[str, str]:
        """Wait until a node reaches one of the trigger points, and return the point and the node.

        If ``nodes`` is empty, all nodes are watched. Requests to nodes at that instant take no time.
        """


class ObserverRegistry(Protocol):
    def update(self, observer: Callable[..., tuple[bool, bool]], *, is_active: bool) -> None:
        """Add, keep or remove an observer. See ``substrates.sim.python.observers``."""


class ObservesPrograms(Protocol):
    """A testbed that passes the disk calls and log lines of simulated programs to observers."""

    observers: ObserverRegistry


# -- links and clocks ------------------------------------------------------------------------


class FindsUnusedLinks(Protocol):
    """A ``Net`` that knows of links on which a fault cannot have an effect."""

    @abstractmethod
    async def undialled(self, links: Cut) -> Collection[tuple[str, str]]:
        """Return those of the links that no program uses."""


API_SERVER = "API server"
"""The name of Kubernetes' API server at the receiving end of a link. No node can have this name."""
OUTSIDE = "other hosts"
"""At the receiving end of a link, everything except the nodes, the clients and the kubelet."""


class CutsApiServer(Protocol):
    """A ``Net`` that can cut and probe links to ``API_SERVER`` and ``OUTSIDE``, in both directions.

    Attributes:
        api_server_joins_majority: whether a partition cuts the minority's link to ``API_SERVER``.
        isolates_minority: whether it also cuts the link to ``OUTSIDE``.
    """

    api_server_joins_majority: bool
    isolates_minority: bool


class ReadsProgramClocks(Protocol):
    """A ``ClockFaults`` that can observe the clocks that it changes from outside a program."""

    @abstractmethod
    def of_program(self, node: str) -> ClockReader | None:
        """Return the reader of the node's clocks, or None if they are not changed from outside."""


# -- nodes -----------------------------------------------------------------------------------


class ReportsPanics(Protocol):
    """A node that recognizes failures in its program's log."""

    @abstractmethod
    def panics(self, *, is_last: bool = False) -> Sequence[NodeCrash]:
        """Return the failures that the program has logged since the previous call."""


class CountsResources(Protocol):
    """A node whose processes can be inspected in ``/proc``."""

    @abstractmethod
    async def count_resources(self) -> Mapping[str, int]:
        """Return the numbers of sockets, other file descriptors and threads, or nothing."""


class ReportsAssertions(Protocol):
    """A node whose program may write the outcomes of its assertions to a file."""

    @abstractmethod
    def begin_run(self) -> None:
        """Undo the ``begin_shutdown`` of an earlier run on the same cluster."""

    @abstractmethod
    async def collect_assertions(self) -> None:
        """Read that file to its end, even if it must be downloaded."""

    @abstractmethod
    def begin_shutdown(self) -> bool:
        """Stop counting new failures. Return whether stopping the node may flush earlier ones."""

    @abstractmethod
    async def finish_assertions(self) -> None:
        """Stop the node in that case, and account for all lines that are still incomplete."""

    @abstractmethod
    def assertions(self) -> NodeAssertions:
        """Return what has been read since the previous call."""


class ExpectsExits(Protocol):
    """A node whose program may exit without having crashed, as a removed member does.

    Attributes:
        may_exit: returns whether an exit is expected now. A fault replaces this function.
    """

    may_exit: Callable[[], bool]


class ReplacesPods(Protocol):
    """A node whose pod can be removed. ``restart`` then waits for the replacement."""

    @abstractmethod
    async def remove_pod(self, *, evict: bool) -> str:
        """Remove the pod, and wait until it is gone. Return why that was rejected, or ""."""


class ListsData(Protocol):
    """A node that lists its data itself, because it cannot run commands."""

    @abstractmethod
    def data_files(self) -> Sequence[str]:
        """Return the regular files in the data directory that are not empty, relative to it."""


class ErasesData(Protocol):
    """A node that erases its data itself, because it cannot run commands."""

    @abstractmethod
    def erase_data(self) -> None:
        """Empty the data directory permanently. The program must have ended."""
