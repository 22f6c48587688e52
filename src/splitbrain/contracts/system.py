"""The interface of a system under test: how to start it on a testbed and connect to it."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, Protocol, TypeVar

import msgspec

from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.option import Option
from splitbrain.contracts.routine import Routine, declared_routines
from splitbrain.contracts.shared_options import ConsistencyOptions, RunOptions
from splitbrain.contracts.spec import Scalar, ScheduledFault, TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.variation import (
    Preset,
    Values,
    setting_option,
    setting_text,
    values_for,
)
from splitbrain.contracts.workload import Kv
from splitbrain.env import Pacer
from splitbrain.env.coverage import CoveragePoint
from splitbrain.env.plugin_attributes import BaseAttributes, declarations, is_bundled
from splitbrain.env.random import Random, Stream
from splitbrain.errors import RequestError
from splitbrain.history.history import History

T = TypeVar("T")

_DEFAULT_ODDS = (1, 1, 3)
"""How much more likely the default is than all other values together. Each run draws one."""
_SPARSE_ODDS = (0, 1, 2)
_MILLISECONDS = range(10, 50_001)
_EXISTING_SERVERS = ("endpoints", "compose", "containers")
_NOT_INHERITED = (
    "also_withstands",
    "hunt_settings",
    "hunt_options",
    "hunt_client_options",
    "hunt_presets",
)
"""A plugin that extends a bundled system may start another server, and its seeds must keep their
schedules when the bundled system promises more."""
_ATTRIBUTES = BaseAttributes(
    original="""
        _definitions _isolation _plan _server admin_actions bugs client config connect dialect
        election_s election_timeout_s fault_model levels name paramstyle pd_config program
        refused schedule server serves start times validate vocabularies
        create_namespace disconnect drop_namespace namespace server_settings
    """,
    established="""
        asked_who_leads bound checks client_nodes data_files draws drivers explain further_nodes
        impossible isolation launch leads level login needs needs_mounts op_timeout_s
        open_client places ports primaries refuse_control refuse_missing same_addresses
        takes_endpoints timestamps withstands world_options
    """,
    helpers="routine_operations setting_options",
    reset=" ".join(_NOT_INHERITED),
)


class Bug(msgspec.Struct, frozen=True, kw_only=True):
    """A seeded bug, with the test that finds it.

    Attributes:
        name: the name used in ``--bug NAME``.
        id: a short identifier, such as ``R10``.
        story: what the bug changes, and why that is wrong.
        anomalies: the expected anomaly kinds. A run that finds the bug reports at least one.
        workload: the workload that finds the bug.
        nemesis: the faults that expose the bug.
        harmless: faults that must not expose the bug.
        options: the options of the test that finds the bug.
        schedule: the name of a bundled fault schedule, or empty.
        needs_fault: whether the buggy code runs only under the fault that exposes it.
        spec: other TestSpec fields of the test, such as ``nodes`` or ``time_limit_s``.
        share: how many of the seeds 1 to 20 found the bug when last measured.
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

    It may have these optional attributes:

    - ``events()`` is called at the end of the run, and returns the system's counters, such as the
      number of requests.
    - ``settings()`` is called once, after ``ready``. It queries the servers for the settings that
      could explain an anomaly. The result is stored with the run.
    - ``server_versions()`` is also called once, after ``ready``. It returns the name and version of
      each server, such as ``["MariaDB 10.11.6"]``, which the run prints and records.
    - ``server_time(node)`` returns the time on a node, as ``ProgramSystem.server_time`` does.
    - ``awaited`` describes what ``ready`` is waiting for.
    - ``has_leader_per_shard`` is true if ``primaries`` returns the leaders of several shards. The
      role ``follower`` then excludes all of them, instead of only the first.
    """

    async def ready(self) -> None:
        """Wait until the system serves requests. Raise NodeFailed, with a log tail, on failure."""

    async def primaries(self) -> Sequence[str]:
        """Return the reachable nodes that report being the leader, newest term first."""

    async def kv(self, node: str) -> Kv:
        """Open a ``kv`` session that prefers ``node``."""

    async def admin(self, action: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Perform one of the ``System.admin_actions``."""

    async def probes(self) -> Mapping[str, int]:
        """Return the system's counters, summed over all nodes and clients.

        They include the number of messages sent, and how often each seeded bug's code ran.
        """

    async def stop(self) -> None:
        """Shut down the nodes' programs cleanly, and close the resources that clients share."""


class System:
    """The base class of systems under test. Subclass it and override what your system needs.

    ``ProgramSystem``, ``EndpointSystem`` and ``SqlSystem`` are subclasses that do most of the work
    for you. An object that does not inherit from ``System`` is also accepted, and gets the defaults
    below for any attributes that it is missing.

    Attributes:
        name: the name used in ``--system``.
        vocabularies: the sets of operations that the system's sessions support, such as ``kv``,
            ``txn`` and ``queue``.
        fault_model: the faults under which the system claims to be correct. ``--nemesis all``
            injects only these, and those in ``also_withstands``.
        also_withstands: the names of further faults under which the system claims to be correct,
            such as ``("transfer", "compact")``. ``--nemesis all`` adds those that the test
            supports. A plugin that extends a bundled system does not inherit them.
        election_s: the election timeout in seconds: roughly how long the system takes to detect a
            failed node and continue without it. Faults are timed in multiples of this value.
        isolation: the supported values of the ``isolation`` option.
        timestamps: whether transactions report their timestamps. If False, transactions are checked
            only against the values that clients observed.
        ports: the names of the ports that each node needs in addition to its main port.
        needs: the programs that a node requires, each mapped to the Debian package that provides
            it.
        data_files: the names or glob patterns (such as ``**/*.log``) of a node's data files,
            relative to its ``data_dir``. The faults ``bit-flip``, ``truncate`` and
            ``stale-block`` corrupt these files.
        failure_log_lines: regular expressions for log lines that report a bug, in addition to the
            panics, failed assertions and sanitizer reports that splitbrain recognizes.
        expected_log_lines: regular expressions for log lines that look like such a report, but are
            harmless.
        bound: whether each client is served only by the node that it connected to. If True, an
            operation that succeeds while that node is paused shows that the pause had no effect.
        asked_who_leads: whether to poll ``RunningSystem.primaries`` a few times per second, so that
            the report can show the leader. Leave it False if the nodes report leader changes as
            events.
        needs_mounts: whether disk faults require a fault-injecting file system, and clock faults a
            clock agent, because the system's programs cannot simulate them.
        takes_endpoints: whether ``--endpoints`` can be used to test an existing cluster.
        proxied_clients: whether each client has its own connections, and passes the addresses of
            the servers through ``proxied``. The faults between clients and servers require this.
        retried_vocabularies: the vocabularies whose clients enable their driver's retries if the
            option ``driver-retries`` is set. The option is rejected for all others.
        login: the environment variables that a client program needs to authenticate.
        checks: the supported values of ``--check``.
        admin_actions: the actions that ``RunningSystem.admin`` supports.
        faults_of: the name of a bundled system whose system-specific faults, roles and partition
            shapes also apply to this one.
        places: the system's coverage points by name. These are rare states that its nodes and
            clients report in simulation.
        draws: a function that chooses random option values, based on the seed, for runs with
            ``--nemesis all``. If None, such runs randomize no options, and do not inject faults in
            overlapping groups (waves).
        hunt_settings: maps server settings to the values that a hunt tries besides the default,
            such as ``{"snapshot-count": (1, 10)}``. Each setting becomes the option
            ``SYSTEM.SETTING``; see ``setting_options`` and ``settings_for``. The system must claim
            to be correct with every value. If the values depend on the test, give a function that
            takes the spec and returns them. A plugin that extends a bundled system does not inherit
            this table or the next three.
        hunt_options: maps options that you have declared to the values that a hunt tries, in the
            format of ``hunt_settings``. Neither table is used for existing servers.
        hunt_client_options: a table in the format of ``hunt_options`` for options that affect only
            the clients. It is also used for existing servers.
        hunt_presets: maps the presets that fault sequences request (see ``sequence``) to the
            options that provide them, such as ``{"snapshots": {"shop.snapshot-count": 10}}``. A hunt
            applies the entry ``always`` to all sequences, for example to shorten elections.
    """

    name: str = ""
    vocabularies: frozenset[str] = frozenset({"kv"})
    fault_model: Mapping[Fault, Limit] = {}
    also_withstands: tuple[str, ...] = ()
    election_s: float = 1.0
    isolation: Sequence[str] = ("snapshot", "read-committed", "serializable")
    timestamps: bool = True
    ports: tuple[str, ...] = ()
    needs: Mapping[str, str] = {}
    data_files: tuple[str, ...] = ()
    failure_log_lines: tuple[str, ...] = ()
    expected_log_lines: tuple[str, ...] = ()
    bound: bool = False
    asked_who_leads: bool = False
    needs_mounts: bool = False
    takes_endpoints: bool = False
    proxied_clients: bool = False
    retried_vocabularies: frozenset[str] = frozenset()
    login: Mapping[str, str] = {}
    checks: Collection[str] = frozenset()
    bugs: Mapping[str, Bug] = {}
    admin_actions: frozenset[str] = frozenset()
    faults_of: str = ""
    places: Mapping[str, CoveragePoint] = {}
    draws: Callable[[TestSpec], Mapping[str, Scalar]] | None = None
    hunt_settings: Mapping[str, Values] = {}
    hunt_options: Mapping[str, Values] = {}
    hunt_client_options: Mapping[str, Values] = {}
    hunt_presets: Mapping[str, Preset] = {}

    _settings_owner: str = ""
    _plugin_options: frozenset[str] = frozenset()

    def __init_subclass__(cls, **keywords: Any) -> None:
        super().__init_subclass__(**keywords)
        for attribute in _NOT_INHERITED:
            owner = next(each for each in cls.__mro__ if attribute in declarations(each))
            if owner is not System and is_bundled(owner) and not is_bundled(cls):
                setattr(cls, attribute, getattr(System, attribute))
        if "hunt_settings" in vars(cls):
            cls._settings_owner = cls.name
        _ATTRIBUTES.separate(cls)

    @classmethod
    def setting_options(cls) -> dict[str, Option]:
        """Return one option for each entry of ``hunt_settings``, for the module's ``OPTIONS``."""
        owner = cls._settings_owner or cls.name
        return {
            f"{owner}.{name}": setting_option(owner, name, values)
            for name, values in cls.hunt_settings.items()
        }

    def settings_for(self, spec: TestSpec) -> dict[str, str]:
        """Return the entries of ``hunt_settings`` that this test sets, with their values as text.

        Pass them to the server in ``program``. A setting that keeps its default is omitted.
        """
        names = {self._setting_key(name): name for name in self.hunt_settings}
        texts = {
            key: setting_text(value) for key, value in spec.options.items() if key in names
        }
        for key, text in texts.items():
            # In a configuration file, these would add a line, or swallow the next one.
            if not text.isprintable() or text.endswith("\\"):
                raise RequestError(
                    f"invalid value {text!r} for option {key}: expected one line of printable "
                    "text that does not end with a backslash"
                )
        return {names[key]: text for key, text in texts.items()}

    def _setting_key(self, name: str) -> str:
        return f"{self._settings_owner or self.name}.{name}"

    def _milliseconds(self, spec: TestSpec, setting: str, default: int) -> int:
        """Return the value of a setting from which the system's timing is derived."""
        text = System.settings_for(self, spec).get(setting)
        if text is None:
            return default
        if not text.isdecimal() or int(text) not in _MILLISECONDS:
            raise RequestError(
                f"invalid value {text} for option {self._setting_key(setting)}: expected "
                f"{_MILLISECONDS[0]} to {_MILLISECONDS[-1]} milliseconds"
            )
        return int(text)

    def _reject_unused_settings(self, spec: TestSpec) -> None:
        """Raise RequestError if a server setting is invalid, or the test starts no servers."""
        for name in System.settings_for(self, spec):
            if _has_existing_servers(spec):
                raise RequestError(
                    f"option {self._setting_key(name)} configures the servers that splitbrain "
                    "starts, so it cannot be used with existing servers. Remove the option"
                )

    def _for_builtins(self, spec: TestSpec) -> TestSpec:
        """Hide the options of a plugin that extends a bundled system from that system's code."""
        options = {k: v for k, v in spec.options.items() if k not in self._plugin_options}
        return msgspec.structs.replace(spec, options=options)

    def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> Awaitable[RunningSystem]:
        """Install and start the system on every node, without waiting for it to become ready."""
        raise NotImplementedError

    def validate(self, spec: TestSpec) -> None:
        """Raise RequestError for invalid options, and Unsupported for unsupported features."""

    def election_timeout_s(self, spec: TestSpec) -> float:
        """Return the election timeout for this test's options."""
        return self.election_s

    def op_timeout_s(self, spec: TestSpec) -> float:
        """Return the client timeout for one operation."""
        return RunOptions.of(spec).op_timeout or self.default_op_timeout_s(spec)

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        """Return the operation timeout to use if the ``op-timeout`` option is not set."""
        return 2.0 * self.election_timeout_s(spec)

    def times(self, spec: TestSpec) -> Mapping[str, float]:
        """Return the protocol's timeouts and intervals in seconds, for display in the report."""
        return {"operation_timeout": self.op_timeout_s(spec)}

    def client_nodes(self, spec: TestSpec) -> Sequence[str]:
        """Return the nodes that clients connect to."""
        return spec.nodes

    def further_nodes(self, spec: TestSpec) -> Sequence[str]:
        """Return the nodes that the system needs in addition to those counted by ``--nodes``."""
        return ()

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the faults that this system does not support, each with advice for the user."""
        return {}

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        """Return the fault model for this test's options."""
        return self.fault_model

    def further_faults(self, spec: TestSpec) -> Sequence[str]:
        """Return the names that ``--nemesis all`` adds for this test's options.

        By default, these are the names in ``also_withstands``.
        """
        return self.also_withstands

    def routine_operations(self) -> Mapping[str, Routine]:
        """Return the methods that are decorated with ``operation`` or ``maintenance``, by name."""
        return dict(declared_routines(self))

    def level(self, spec: TestSpec) -> str:
        """Return the isolation level that the system guarantees with this test's options.

        The result is a value of ``--level``. An empty string means the strictest level. For the
        workloads ``register`` and ``set``, a system with transactions can return ``"eventual"``,
        which allows stale reads unless the option ``guarantee`` or ``linearizable`` is given.
        """
        return ""

    def world_options(self, spec: TestSpec, choices: Choices) -> Mapping[str, Scalar]:
        """Choose random values of the system's options for one run of a hunt.

        The default draws from ``hunt_options``, ``hunt_client_options`` and ``hunt_settings``, in
        that order, and a function in these tables receives a spec with the earlier draws. Each
        entry keeps its default in at least half of the runs, unless it lists None for the default.

        If you override this method, use ``choices`` for every random choice, and return only values
        with which the system claims to be correct.
        """
        settings = {self._setting_key(name): each for name, each in self.hunt_settings.items()}
        variations = self.hunt_client_options
        if not _has_existing_servers(spec):
            variations = {**self.hunt_options, **variations, **settings}
        odds = choices.choice("default odds", _DEFAULT_ODDS)
        given = ConsistencyOptions.given(spec)
        is_level_fixed = given.level is not None or given.promise is not None
        # A weaker guarantee permits most of the anomalies that a bug can cause.
        keeps_level = choices.stream("level").random() < 0.5
        fixed = set(spec.options)
        drawn: dict[str, Scalar] = {}
        for name, declared in variations.items():
            if name in fixed or not (values := values_for(spec, name, declared)):
                continue
            defaults = [] if None in values else [None] * (odds * len(values))
            value = choices.choice(name, (*values, *defaults))
            if value is None:
                continue
            varied = msgspec.structs.replace(spec, options={**spec.options, name: value})
            may_change_level = not (is_level_fixed or (keeps_level and None not in values))
            if may_change_level or self.level(varied) == self.level(spec):
                spec, drawn[name] = varied, value
        return drawn

    def hunt_node_counts(self, spec: TestSpec) -> Sequence[int]:
        """Return the numbers of real nodes that a hunt draws from, repeated by weight.

        Counts that ``validate`` rejects are skipped.
        """
        return 3, 3, 3, 5

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        """Explain why this test's options permit an anomaly of this kind, or return "".

        Args:
            settings: the result of ``RunningSystem.settings``, or None if it is not available.
        """
        return ""

    def replica_nodes(self, history: History) -> Mapping[int, Sequence[str]]:
        """Return the nodes that held a replica of each shard at the end of a run, by shard number.

        The report of a multi-site run lists them. The result is empty if the history does not
        contain this information.
        """
        return {}

    def schedule(self, name: str) -> Sequence[ScheduledFault]:
        """Return a fault schedule that is bundled with the system, or raise KeyError."""
        raise KeyError(name)

    async def primaries(self, spec: TestSpec, testbed: Testbed) -> Sequence[str]:
        """Return the known current leaders, newest first."""
        return ()


def _has_existing_servers(spec: TestSpec) -> bool:
    return any(map(spec.options.get, _EXISTING_SERVERS))


def with_defaults(system: Any) -> System:
    """Wrap an object that does not inherit from ``System`` so that it gets the defaults.

    >>> class Shop:
    ...     name = "shop"
    >>> with_defaults(Shop()).name, with_defaults(Shop()).bound
    ('shop', False)
    """
    if not isinstance(system, System):
        return _WithDefaults(system)
    _ATTRIBUTES.separate(type(system), vars(system))  # a factory can add attributes
    return system


class _WithDefaults(System):
    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattribute__(self, name: str) -> Any:
        own_attribute = super().__getattribute__
        if name.startswith("__"):
            return own_attribute(name)
        inner = own_attribute("_inner")
        try:
            value = getattr(inner, name)
        except AttributeError:
            return own_attribute(name)
        plugin = type(inner)
        if (
            name in vars(System)
            and not is_bundled(plugin)
            and _ATTRIBUTES.may_clash(plugin, name)
        ):
            return _ATTRIBUTES.choose(plugin, System, name, value, own_attribute(name))
        return value


def fault_model_of(system: System, spec: TestSpec) -> Mapping[Fault, Limit]:
    """Return a system's fault model for this test's options."""
    return with_defaults(system).withstands(spec)


def sparse_choice(choices: Choices, name: str, values: Sequence[T]) -> T:
    """Draw a setting of the workload or the client, whose default is the first value.

    Most runs change only a few such settings. Together, unusual values tend to leave little
    concurrency, for example through many conflicts or coarse locks.
    """
    odds = choices.choice("sparseness", _SPARSE_ODDS)
    return choices.choice(name, (*values, *[values[0]] * (odds * len(values))))


def longest_op_timeout_s(system: System, spec: TestSpec) -> float:
    """Return the timeout from which the harness derives its own limit for one operation.

    A system can raise this timeout but not lower it. Even with a short timeout per request, a
    client may need two election timeouts to find a new leader.
    """
    system = with_defaults(system)
    least_s = RunOptions.of(spec).op_timeout or System.default_op_timeout_s(system, spec)
    return max(least_s, system.op_timeout_s(spec))


def explanation_of(
    system: System, spec: TestSpec, kind: str, settings: Mapping[str, str] | None
) -> str:
    """Call ``System.explain``, omitting ``settings`` for older plugins that do not accept it."""
    explain: Callable[..., str] = with_defaults(system).explain
    takes_settings = len(inspect.signature(explain).parameters) > 2
    return str(explain(spec, kind, settings) if takes_settings else explain(spec, kind))


_REDRAWN = 0.15
"""The fraction of inherited settings that are redrawn."""


class Choices:
    """Draws random settings by name. A value of None means that the setting is omitted.

    Each name has its own random stream, so adding a setting does not change the values of the
    others.

    >>> Choices(Random(7)).choice("nodes", (3, 5)) == Choices(Random(7)).choice("nodes", (3, 5))
    True

    Args:
        inherited: the settings of an earlier run. Most are kept, if they are still allowed.
    """

    def __init__(self, random: Random, inherited: Mapping[str, Any] | None = None) -> None:
        self._random = random
        self._inherited = inherited

    def choice(self, name: str, values: Sequence[T]) -> T:
        """Draw one of the values. Repeat a value in ``values`` to make it more likely."""
        if self._keeps_inherited(name):
            assert self._inherited is not None
            inherited_value = self._inherited.get(name)
            if inherited_value in values:
                return inherited_value  # type: ignore[return-value]
        return self._random.stream(name).choice(values)

    def stream(self, name: str) -> Stream:
        """Return the setting's random stream, for draws other than a choice among values."""
        return self._random.stream(name)

    def sample(self, name: str, values: Sequence[T], least: int, most: int) -> tuple[T, ...]:
        """Draw between ``least`` and ``most`` values without replacement, keeping their order."""
        stream = self._random.stream(name)
        most = min(most, len(values))
        chosen = stream.sample(values, stream.randint(min(least, most), most))
        if self._keeps_inherited(name):
            assert self._inherited is not None
            inherited_values = [
                value for value in self._inherited.get(name, ()) if value in values
            ]
            if inherited_values:  # replace at most one of them
                chosen = (
                    [*inherited_values[: most - 1], chosen[0]] if chosen else inherited_values
                )
        return tuple(value for value in values if value in chosen)

    def _keeps_inherited(self, name: str) -> bool:
        return (
            self._inherited is not None and self._random.fraction("redrawn", name) >= _REDRAWN
        )
