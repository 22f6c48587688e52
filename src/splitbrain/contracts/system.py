"""A system under test: how to run it on a testbed and how to speak to it."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, Protocol, TypeVar

import msgspec

from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, ScheduledFault, TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.workload import Kv
from splitbrain.env import Pacer
from splitbrain.env.coverage import CoveragePoint
from splitbrain.env.random import Random, Stream
from splitbrain.history.history import History

T = TypeVar("T")


class Bug(msgspec.Struct, frozen=True, kw_only=True):
    """A seeded bug: what is wrong, what reveals it, and how it shows.

    Attributes:
        name: as in ``--bug NAME``.
        id: the short id, such as ``R10``.
        story: what was changed and why that is wrong.
        anomalies: kinds of which one must be reported when it is found.
        workload: the workload that finds it.
        nemesis: the faults that reveal it.
        harmless: a fault that must not reveal it.
        options: knobs of the finding command.
        schedule: name of a directed schedule file, or empty.
        needs_fault: the changed path runs only under its revealing fault.
        spec: other fields of the finding TestSpec, such as nodes or time_limit_s.
        share: how many of the seeds 1 to 20 find it, as last measured.
    """

    name: str
    id: str
    story: str
    anomalies: tuple[str, ...]
    workload: str = "register"
    nemesis: tuple[str, ...] = ()
    harmless: tuple[str, ...] = ()
    options: Mapping[str, Any] = {}
    schedule: str = ""
    needs_fault: bool = False
    spec: Mapping[str, Any] = {}
    share: int = 0


class RunningSystem(Protocol):
    """A system that has been started on a testbed.

    It may have four more attributes:

    - ``events()`` is called at the end, and returns what the system has counted, such as requests.
    - ``settings()`` is called once, after ``ready``.  It queries the servers for the settings that can
      explain an anomaly, and the result is stored with the run.
    - ``server_versions()`` is called at the same time.  It returns the name and version of each server,
      such as ``["MariaDB 10.11.6"]``, which the run prints and records.
    - ``awaited`` names what ``ready`` waits for.
    """

    async def ready(self) -> None:
        """Wait until it serves; NodeFailed with the end of a log if it does not."""

    async def primaries(self) -> Sequence[str]:
        """The nodes that believe they lead, newest term first, without those that do not answer."""

    async def kv(self, node: str) -> Kv:
        """Open a session of the vocabulary ``kv``, bound by preference to ``node``."""

    async def admin(self, action: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Carry out one of ``System.admin_actions``."""

    async def probes(self) -> Mapping[str, int]:
        """What the system has counted: how often each seeded bug's changed path ran, messages sent.

        Summed over nodes and clients.
        """

    async def stop(self) -> None:
        """Shut the nodes' programs down cleanly, and close what clients share."""


class System:
    """A kind of system; derive yours from it, and override what differs.

    ``ProgramSystem``, ``EndpointSystem`` and ``SqlSystem`` derive from it and do most of the work.  An
    object of another class is accepted, too; what it lacks is taken from here (``with_defaults``).

    Attributes:
        name: as in ``--system``.
        vocabularies: which of kv, txn, queue and others its sessions offer.
        fault_model: the faults under which it promises to be correct; ``--nemesis all`` injects no
            others.
        election_s: T, the unit in which faults are timed: about as long as the system needs to notice
            that a node is gone, and to go on without it.
        isolation: its isolation levels, as ``--option isolation`` takes them.
        timestamps: its transactions have timestamps; False: they are judged by what clients observed.
        ports: names of the ports that each node has in addition to that of its address.
        needs: the programs without which a node cannot run, each with the Debian package that has it.
        data_files: names of the files, below a node's ``data_dir``, that hold its data, or patterns of
            them such as ``**/*.log``: the faults ``bit-flip`` and ``truncate`` damage them.
        bound: each session is served only by the node whose address it was given.  A success while
            that node is paused then shows that the pause had no effect.
        asked_who_leads: ``RunningSystem.primaries`` is called a few times a second, for the report;
            False: the nodes report it in events.
        needs_mounts: its programs cannot inject disk faults themselves, so their data have to be on a
            file system that does.
        takes_endpoints: it can be a system that is already running, given by ``--endpoints``.
        login: environment variables by which a client program can log in.
        checks: what it offers for ``--check``.
        admin_actions: what ``RunningSystem.admin`` understands.
        faults_of: the bundled system whose own faults, roles and partition shapes apply to it.
        places: the rare states that its nodes and clients report in simulation, by name.
        draws: the options that ``--nemesis all`` draws from the seed of a test; None: there are none,
            and ``all`` adds no waves of faults either.
    """

    name: str = ""
    vocabularies: frozenset[str] = frozenset({"kv"})
    fault_model: Mapping[Fault, Limit] = {}
    election_s: float = 1.0
    isolation: Sequence[str] = ("snapshot", "read-committed", "serializable")
    timestamps: bool = True
    ports: tuple[str, ...] = ()
    needs: Mapping[str, str] = {}
    data_files: tuple[str, ...] = ()
    bound: bool = False
    asked_who_leads: bool = False
    needs_mounts: bool = False
    takes_endpoints: bool = False
    login: Mapping[str, str] = {}
    checks: Collection[str] = frozenset()
    bugs: Mapping[str, Bug] = {}
    admin_actions: frozenset[str] = frozenset()
    faults_of: str = ""
    places: Mapping[str, CoveragePoint] = {}
    draws: Callable[[TestSpec], Mapping[str, Scalar]] | None = None

    def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> Awaitable[RunningSystem]:
        """Install and start it on every node, without waiting until it serves."""
        raise NotImplementedError

    def validate(self, spec: TestSpec) -> None:
        """Raise RequestError for invalid options, and Unsupported for what the system cannot do."""

    def election_timeout_s(self, spec: TestSpec) -> float:
        """T under the options of this test."""
        return self.election_s

    def op_timeout_s(self, spec: TestSpec) -> float:
        """A client's timeout for one operation."""
        return RunOptions.of(spec).op_timeout or self.default_op_timeout_s(spec)

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        """The timeout for one operation if the option ``op-timeout`` is not given."""
        return 2.0 * self.election_timeout_s(spec)

    def times(self, spec: TestSpec) -> Mapping[str, float]:
        """Protocol times in seconds, for the report."""
        return {"operation_timeout": self.op_timeout_s(spec)}

    def client_nodes(self, spec: TestSpec) -> Sequence[str]:
        """The nodes to which clients are bound."""
        return spec.nodes

    def further_nodes(self, spec: TestSpec) -> Sequence[str]:
        """The nodes that it needs in addition to those of ``--nodes``."""
        return ()

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Faults that the substrate supports and this system does not, with what to do instead."""
        return {}

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """The fault model under the options of this test."""
        return self.fault_model

    def level(self, spec: TestSpec) -> str:
        """What transactions promise under the options of this test, as a name of ``--level``.

        Empty: the strictest level.
        """
        return ""

    def world_options(self, spec: TestSpec, choices: Choices) -> Mapping[str, Scalar]:
        """The system's options that a hunt varies from run to run, all within the fault model."""
        return {}

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Why it may show an anomaly of that kind under the options of this test; empty if it must not.

        Args:
            settings: those of the servers (``RunningSystem.settings``); None if they are not known.
        """
        return ""

    def replica_nodes(self, history: History) -> Mapping[int, Sequence[str]]:
        """The nodes that held a replica of each shard at the end of a run, by the shard's number.

        The report of a run in several sites lists them.  Empty if the history does not show them.
        """
        return {}

    def schedule(self, name: str) -> Sequence[ScheduledFault]:
        """A directed schedule that the system ships; KeyError if there is none of that name."""
        raise KeyError(name)

    async def primaries(self, spec: TestSpec, testbed: Testbed) -> Sequence[str]:
        """The current leaders, the newest first, as far as they are known."""
        return ()


def with_defaults(system: Any) -> System:
    """The system, with the defaults of ``System`` for what it lacks if it does not derive from that.

    >>> class Shop:
    ...     name = "shop"
    >>> with_defaults(Shop()).name, with_defaults(Shop()).bound
    ('shop', False)
    """
    return system if isinstance(system, System) else _WithDefaults(system)


class _WithDefaults(System):
    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattribute__(self, name: str) -> Any:
        own_attribute = super().__getattribute__
        if name.startswith("__"):
            return own_attribute(name)
        try:
            return getattr(own_attribute("_inner"), name)
        except AttributeError:
            return own_attribute(name)


def fault_model_of(system: System, spec: TestSpec) -> Mapping[Fault, Limit]:
    """The faults under which a system promises to be correct, with the options of this test."""
    return with_defaults(system).withstands(spec)


def longest_op_timeout_s(system: System, spec: TestSpec) -> float:
    """The timeout from which the harness derives its own limit for one operation.

    A system can raise the limit, but not lower it: with a short timeout for each request, a client
    may still need 2 T to find a new leader.
    """
    system = with_defaults(system)
    least_s = RunOptions.of(spec).op_timeout or System.default_op_timeout_s(system, spec)
    return max(least_s, system.op_timeout_s(spec))


def explanation_of(
    system: System, spec: TestSpec, kind: str, settings: Mapping[str, str] | None
) -> str:
    """The result of ``System.explain``, which has no argument ``settings`` in older plug-ins."""
    explain: Callable[..., str] = with_defaults(system).explain
    takes_settings = len(inspect.signature(explain).parameters) > 2
    return str(explain(spec, kind, settings) if takes_settings else explain(spec, kind))


_REDRAWN = 0.15
"""The share of inherited settings that are drawn again."""


class Choices:
    """Draws settings by name; None stands for a setting that is left out.

    Each name has its own stream, so adding a setting does not change what is drawn for the others.

    >>> Choices(Random(7)).choice("nodes", (3, 5)) == Choices(Random(7)).choice("nodes", (3, 5))
    True

    Args:
        inherited: settings of an earlier run.  Most of them are kept where they are still possible.
    """

    def __init__(self, random: Random, inherited: Mapping[str, Any] | None = None) -> None:
        self._random = random
        self._inherited = inherited

    def choice(self, name: str, values: Sequence[T]) -> T:
        """One of the values; a value that is listed several times is drawn more often."""
        if self._keeps_inherited(name):
            assert self._inherited is not None
            inherited_value = self._inherited.get(name)
            if inherited_value in values:
                return inherited_value  # type: ignore[return-value]
        return self._random.stream(name).choice(values)

    def stream(self, name: str) -> Stream:
        """A stream for draws that are not a choice among values."""
        return self._random.stream(name)

    def sample(self, name: str, values: Sequence[T], least: int, most: int) -> tuple[T, ...]:
        """Between ``least`` and ``most`` of the values, without repetition, in their given order."""
        stream = self._random.stream(name)
        most = min(most, len(values))
        chosen = stream.sample(values, stream.randint(min(least, most), most))
        if self._keeps_inherited(name):
            assert self._inherited is not None
            inherited_values = [
                value for value in self._inherited.get(name, ()) if value in values
            ]
            if inherited_values:  # at most one of them is replaced
                chosen = (
                    [*inherited_values[: most - 1], chosen[0]] if chosen else inherited_values
                )
        return tuple(value for value in values if value in chosen)

    def _keeps_inherited(self, name: str) -> bool:
        return (
            self._inherited is not None and self._random.fraction("redrawn", name) >= _REDRAWN
        )
