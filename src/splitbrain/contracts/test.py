"""A resolved test: a TestSpec whose names have become objects, and the nemesis that it runs."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from splitbrain.contracts.fault import DISK_FAULTS, Fault, Limit
from splitbrain.contracts.generator import Generator
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.contracts.system import RunningSystem, System
from splitbrain.contracts.testbed import EventSink, Journal, RunInfo, Substrate, Testbed
from splitbrain.contracts.workload import Workload
from splitbrain.env.random import Random
from splitbrain.history.op import Op


class Nemesis(Protocol):
    """Carries out nemesis operations.

    An invocation's and a completion's value are {"id", "fault", "targets", "parameters"}; the
    completion adds "proof": a list of ``Proof`` as JSON objects.
    """

    @property
    def functions(self) -> frozenset[str]:
        """The ``f`` that it understands."""

    async def setup(self) -> None:
        """Before the first operation."""

    async def invoke(self, op: Op) -> Op:
        """Inject or heal a fault, and return what was observed of it."""

    async def teardown(self) -> None:
        """Heal all remaining faults."""


class FaultPackage(msgspec.Struct, frozen=True, kw_only=True):
    """One family of faults, ready to be composed with others.

    Attributes:
        name: as in ``--nemesis NAME``.
        faults: the kinds that it injects; each must be proven effective at least once.
        generator: yields nemesis operations at its own pace, for ever.
        final_generator: heals all faults that may still be in force.
        legend: the ``f`` of a start -> how the report calls it.
        waits: says whether an operation mostly waits for its effect; such an operation runs
            concurrently with others, and does not delay them.
    """

    name: str
    faults: frozenset[Fault]
    nemesis: Nemesis
    generator: Generator
    final_generator: Generator | None
    legend: Mapping[str, str] = {}
    waits: Callable[[Op], bool] | None = None


class RunContext(msgspec.Struct, frozen=True, kw_only=True):
    """What a fault package acts on; it is made once the system runs.

    Attributes:
        faults: the kinds that packages may use: those that were requested by name, and those that are
            supported here and inside the fault model.
        serving: the nodes to which clients are bound; empty: all.  The system needs the others, too.
        data_files: names of the files, below a node's ``data_dir``, that hold its data.
        limits: the system's fault model.
        interval_s: mean seconds between operations of a package.
        election_s: T.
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

    @property
    def client_nodes(self) -> tuple[str, ...]:
        return self.serving or self.spec.nodes


class MakePackages(Protocol):
    """Makes the fault packages of a test, once its system runs."""

    def __call__(self, world: RunContext) -> Sequence[FaultPackage]:
        """In the order of their names."""


class Test(msgspec.Struct, frozen=True, kw_only=True):
    """The objects of one test.

    Attributes:
        faults: the requested kinds, each of which must be proven effective.
        outside: the requested kinds that are outside the system's fault model.
        serving: the nodes to which clients are bound; empty: all.
        served_rest: in the final phase clients rest as soon as they have been served.
        named: the kinds of all faults that the spec names, also in its schedule.
    """

    spec: TestSpec
    workload: Workload
    system: System
    substrate: Substrate
    packages: MakePackages
    faults: frozenset[Fault] = frozenset()
    outside: frozenset[Fault] = frozenset()
    serving: tuple[str, ...] = ()
    served_rest: bool = False
    named: frozenset[Fault] = frozenset()

    @property
    def client_nodes(self) -> tuple[str, ...]:
        return self.serving or self.spec.nodes

    def run_info(
        self, *, directory: str | None, label: str, journal: Journal, events: EventSink
    ) -> RunInfo:
        """The ``RunInfo`` of one run.  All ways to run a test use this, so that they behave alike."""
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
            disk_faults=not DISK_FAULTS.isdisjoint(faults),
            ports=tuple(self.system.ports),
            needs=self.system.needs,
        )


class Recorder(Protocol):
    """Where a running test writes while it runs; ``commands`` passes one to the driver."""

    def op(self, op: Op) -> None:
        """Write one event of the history; it is on disk within 10 ms."""

    def fault(self, fault: ScheduledFault) -> None:
        """Write one line of faults.jsonl: a nemesis operation, as it was carried out."""

    def event(self, event: Mapping[str, Any]) -> None:
        """Write one line of events.jsonl."""

    def flush(self) -> None:
        """Pass everything to the operating system now."""
