"""A resolved test, in which the names of a TestSpec have been replaced by objects."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from splitbrain.checkers.runs.log_failures import LogFailures
from splitbrain.contracts.binaries import Binaries
from splitbrain.contracts.capabilities import SelfManaged, capabilities_of
from splitbrain.contracts.clients import ClientProxy
from splitbrain.contracts.director import Director
from splitbrain.contracts.fault import CLOCK_FAULTS, DISK_FAULTS, Fault, Limit
from splitbrain.contracts.generator import Generator
from splitbrain.contracts.known_leaders import KnownLeaders
from splitbrain.contracts.replicas import ComparisonPlan
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import (
    EventSink,
    Journal,
    NullJournal,
    RunInfo,
    Substrate,
    Testbed,
)
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Random
from splitbrain.history.op import Op


class Nemesis(Protocol):
    """Executes nemesis operations, which inject and heal faults.

    The value of an invocation or a completion has the keys ``id``, ``fault``, ``targets`` and
    ``parameters``. A completion also has ``proof``, a list of ``Proof``s as JSON objects.
    """

    @property
    def functions(self) -> frozenset[str]:
        """The values of ``f`` that this nemesis handles."""

    async def setup(self) -> None:
        """Called before the first operation."""

    async def invoke(self, op: Op) -> Op:
        """Inject or heal a fault, and return the completion with its proofs of effect."""

    async def teardown(self) -> None:
        """Heal all remaining faults."""


class FaultPackage(msgspec.Struct, frozen=True, kw_only=True):
    """A nemesis and its generators, ready to be composed with other packages.

    Attributes:
        name: the name used in ``--nemesis NAME``.
        faults: the kinds of faults that it injects. Each must be proven effective at least once.
        generator: produces nemesis operations indefinitely, at its own pace.
        final_generator: heals all faults that may still be active.
        legend: maps the ``f`` of each start operation to its label in the report.
        waits: returns whether an operation spends most of its time waiting for its effect. Such an
            operation runs concurrently, so that it does not delay others.
        end_waits: called when the main phase ends, to cancel faults that have not struck yet.
        director: plays the fault sequences, if the test has any.
    """

    name: str
    faults: frozenset[Fault]
    nemesis: Nemesis
    generator: Generator
    final_generator: Generator | None
    legend: Mapping[str, str] = {}
    waits: Callable[[Op], bool] | None = None
    end_waits: Callable[[], None] | None = None
    director: Director | None = None


class RunContext(msgspec.Struct, frozen=True, kw_only=True):
    """The running test, as faults see it. It is created once the system has started.

    Attributes:
        faults: the kinds of faults that may be injected: those requested by name, and those that
            are both supported and within the fault model.
        serving: the nodes that clients connect to. If empty, clients connect to all nodes.
        data_files: the names of a node's data files, relative to its ``data_dir``.
        limits: the system's fault model.
        interval_s: the mean time between the operations of a fault package, in seconds.
        election_s: the system's election timeout.
        journal: the run's journal, for changes that do not go through the testbed.
        client_proxy: the proxies through which clients connect, if a fault of the test needs them.
        known_leaders: the leaders that the run has observed so far.
    """

    spec: TestSpec
    testbed: Testbed
    running: RunningSystem
    random: Random
    faults: frozenset[Fault]
    limits: Mapping[Fault, Limit]
    interval_s: float
    election_s: float
    serving: tuple[str, ...] = ()
    data_files: tuple[str, ...] = ()
    journal: Journal = msgspec.field(default_factory=NullJournal)
    client_proxy: ClientProxy | None = None
    known_leaders: KnownLeaders = msgspec.field(default_factory=KnownLeaders)

    @property
    def client_nodes(self) -> tuple[str, ...]:
        return self.serving or self.spec.nodes


class MakePackages(Protocol):
    """Creates the fault packages of a test, once its system has started."""

    def __call__(self, run: RunContext) -> Sequence[FaultPackage]:
        """Return the packages, sorted by name."""


def _start_itself(system: SelfManaged, *arguments: Any) -> Awaitable[RunningSystem]:
    return system.start(*arguments)


class Test(msgspec.Struct, frozen=True, kw_only=True):
    """The resolved objects of one test.

    Attributes:
        start_system: takes the system, and the arguments of ``SelfManaged.start``.
        faults: the requested kinds of faults, each of which must be proven effective.
        outside: the requested kinds that are outside the system's fault model.
        serving: the nodes that clients connect to. If empty, clients connect to all nodes.
        checks_restarts: whether restarted nodes must accept clients again before the test ends.
        comparison: how the replicas of a real system are compared at the end, if they are.
        recovers_when_stopped: called when the run is stopped. It returns whether the system
            still gets all of its time to recover.
        shortens_waits: whether a violation ends the wait for a slow recovery, and a cluster that
            has not recovered gets little time for its final reads.
        probes_redundancy: whether a run with faults briefly tries to work without a minority at its
            end, even if ``require-redundancy`` is not set.
        ends_at_crash: whether the run ends as soon as a crash has made it invalid.
        log_failures: recognizes the failures in the logs of programs.
        burst_size: the option ``burst-size``.
        has_spare_clients: the option ``spare-clients``.
        served_rest: whether clients stop after their first success in the final phase.
        named: the kinds of all faults that the spec names, including those in its schedule.
        binaries: the directories from which the nodes run their server, if the test selects any.
        start_client_proxy: starts the clients' proxies, or None if clients connect directly.
        watches_disk: whether faults wait for disk calls.
        watches_calls: whether faults wait for calls between nodes.
    """

    spec: TestSpec
    workload: Workload
    system: SystemUnderTest
    start_system: Callable[..., Awaitable[RunningSystem]] = _start_itself
    substrate: Substrate
    packages: MakePackages
    faults: frozenset[Fault] = frozenset()
    outside: frozenset[Fault] = frozenset()
    serving: tuple[str, ...] = ()
    served_rest: bool = False
    burst_size: int = 1
    has_spare_clients: bool = False
    checks_restarts: bool = False
    comparison: ComparisonPlan | None = None
    recovers_when_stopped: Callable[[], bool] = lambda: False
    shortens_waits: bool = False
    probes_redundancy: bool = False
    ends_at_crash: bool = False
    log_failures: LogFailures = msgspec.field(default_factory=LogFailures)
    named: frozenset[Fault] = frozenset()
    binaries: Binaries | None = None
    start_client_proxy: Callable[[RunInfo], Awaitable[ClientProxy]] | None = None
    watches_disk: bool = False
    watches_calls: bool = False

    @property
    def client_nodes(self) -> tuple[str, ...]:
        return self.serving or self.spec.nodes

    @property
    def starts_programs(self) -> bool:
        """Whether the nodes are programs, real or simulated, whose startup can take any time."""
        return not self.spec.is_simulated or capabilities_of(self.system).simulates_program

    def run_info(
        self, *, directory: str | None, label: str, journal: Journal, events: EventSink
    ) -> RunInfo:
        """Create the ``RunInfo`` for one run. Every entry point uses this, for consistency."""
        spec = self.spec
        faults = {
            *self.named,
            *spec.nemesis,
            *(fault.f.partition("-")[2] for fault in spec.schedule),
        }
        return RunInfo(
            spec=spec,
            directory=directory,
            label=label,
            random=Random(spec.seed),
            journal=journal,
            events=events,
            power=Fault.POWER in faults,
            clock_faults=not CLOCK_FAULTS.isdisjoint(faults),
            disk_faults=self.watches_disk or not DISK_FAULTS.isdisjoint(faults),
            python_programs=capabilities_of(self.system).simulates_program,
            ports=tuple(self.system.server.ports),
            needs=self.system.server.requires,
            binaries=self.binaries,
            log_failures=self.log_failures,
            parses_calls=self.watches_calls,
            reads_assertions=True,
        )


class Recorder(Protocol):
    """Receives the output of a running test. The caller of the driver provides it."""

    def op(self, op: Op) -> None:
        """Write one event of the history. It must reach the disk within 10 ms."""

    def fault(self, fault: ScheduledFault) -> None:
        """Write one line of faults.jsonl: a nemesis operation, as it was executed."""

    def event(self, event: Mapping[str, Any]) -> None:
        """Write one line of events.jsonl."""

    def flush(self) -> None:
        """Pass all buffered output to the operating system."""
