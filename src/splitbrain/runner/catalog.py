"""The catalogue of workloads, systems, faults and so on: turns a spec's names into a test's objects.

Modules of splitbrain are found by the package that contains them.  They declare their entries as
plug-in files given by ``--load`` do, by any of

    WORKLOADS = {"my-register": make_workload}     # TestSpec -> Workload
    SYSTEMS = {"my-store": make_system}            # () -> System
    NEMESES = {"my-fault": MyFault}                # a subclass of FaultInjector
    SUBSTRATES = {"my-cloud": make_substrate}      # () -> Substrate
    MODELS = {"my-object": MyObject}               # () -> a model, such as a SequentialObject
    OPTIONS = {"my-option": "what it does"}        # or a contracts.option.Option

Likewise, CHECKERS has the built-in checkers, and FILE_MODELS the models that ``check --model`` accepts.
If a plug-in declares a built-in option anew, only plug-ins see its value; options of the first release
are an exception, see ``contracts.option.FIRST``.

``splitbrain list`` prints the first line of a factory's docstring.  To add any of these, add one file
to its package, and one test.

A mistake in a plug-in file is reported with file and line, whether it shows when the file is loaded or
when its factories are called.
"""

from __future__ import annotations

from collections import ChainMap, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeVar

import msgspec

from splitbrain.contracts.discovery import Table
from splitbrain.contracts.fault import BETWEEN_NODES, DATA_FAULTS, DISK_FAULTS, Fault
from splitbrain.contracts.option import FIRST, FIRST_CHECKED, Option
from splitbrain.contracts.settings import check_numbers
from splitbrain.contracts.shared_options import (
    NO_CHECK,
    ConsistencyOptions,
    RunOptions,
    TestbedOptions,
)
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System, fault_model_of, with_defaults
from splitbrain.contracts.test import Test
from splitbrain.contracts.testbed import Substrate
from splitbrain.contracts.topology import TOPOLOGIES
from splitbrain.contracts.workload import Workload
from splitbrain.errors import (
    NotInstalled,
    PluginError,
    RequestError,
    SplitbrainError,
    UnknownName,
    Unsupported,
)
from splitbrain.nemesis.faults import ALL
from splitbrain.runner.plugins import NAME, definition_line, error_line, load_module
from splitbrain.workloads import reject_unused_options

if TYPE_CHECKING:
    from splitbrain.nemesis.base import FaultInjector, FaultSet

T = TypeVar("T")
Factory = Callable[..., Any]

_CHECKERS = (
    "checkers.linearizable",
    "checkers.file_models",
    "checkers",
    "checkers.isolation",
    "checkers.transactions",
)
"""Packages of checkers.  Those for most history files come first: others load numpy, which is slow."""

COMMON_CHECKERS = frozenset(
    {"undecodable", "node-crash", "earned", "availability", "unhandled", "stats"}
)
"""Checkers that judge every run, in addition to those of its workload."""


class Catalog(msgspec.Struct, frozen=True, kw_only=True):
    """Factories by name.

    Attributes:
        models: factories of the checkers of history files.
        nemeses: for each nemesis its kinds of faults, at least one of which must be possible; empty
            if it needs nothing of the substrate.
        families: the nemeses of plug-ins.
        overridden_options: options of plugins that built-in objects must not see.
        loaded: the plug-in files.
    """

    workloads: Mapping[str, Factory]
    systems: Mapping[str, Factory]
    substrates: Mapping[str, Factory]
    checkers: Mapping[str, Factory]
    models: Mapping[str, Factory]
    nemeses: Mapping[str, frozenset[Fault]]
    options: Mapping[str, Option]
    families: Mapping[str, Any] = {}
    overridden_options: frozenset[str] = frozenset()
    loaded: tuple[str, ...] = ()

    def spec_for_builtins(self, spec: TestSpec) -> TestSpec:
        """The spec for built-in objects: without the options that plug-ins have replaced."""
        return _without_options(spec, self.overridden_options)


def _without_options(spec: TestSpec, hidden_options: frozenset[str]) -> TestSpec:
    if hidden_options.isdisjoint(spec.options):
        return spec
    options = {
        name: value for name, value in spec.options.items() if name not in hidden_options
    }
    return msgspec.structs.replace(spec, options=options)


class _OptionFilter:
    """Wraps a built-in system or substrate, or its factory, if plug-ins have replaced options.

    All its methods get specs without those options.
    """

    def __init__(self, inner: Any, hidden_options: frozenset[str]) -> None:
        self._inner = inner
        self._hidden_options = hidden_options

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._inner, name)
        return partial(self._call, value) if callable(value) else value

    def __call__(self) -> _OptionFilter:
        return _OptionFilter(self._inner(), self._hidden_options)

    def _call(self, method: Callable[..., Any], *arguments: Any, **keywords: Any) -> Any:
        return method(
            *map(self._filter, arguments), **{k: self._filter(v) for k, v in keywords.items()}
        )

    def _filter(self, value: Any) -> Any:
        return (
            _without_options(value, self._hidden_options)
            if isinstance(value, TestSpec)
            else value
        )


class _Derived(Mapping[str, T]):
    """A table with the names of another one, whose entries are computed when they are looked up."""

    def __init__(self, names: Collection[str], look_up: Callable[[str], T]) -> None:
        self._names = names
        self._look_up = look_up

    def __getitem__(self, name: str) -> T:
        return self._look_up(name)

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


class _LazyTable(Mapping[str, T]):
    """A table that is made on first use, so that ``list bugs`` does not load all checkers."""

    def __init__(self, make: Callable[[], Mapping[str, T]]) -> None:
        self._make = make

    @cached_property
    def _table(self) -> Mapping[str, T]:
        return self._make()

    def __getitem__(self, name: str) -> T:
        return self._table[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._table)

    def __len__(self) -> int:
        return len(self._table)


def builtin() -> Catalog:
    """Everything that comes with splitbrain."""
    return Catalog(
        workloads=Table("WORKLOADS", "workloads"),
        systems=Table("SYSTEMS"),
        substrates=Table("SUBSTRATES", "substrates"),
        checkers=Table("CHECKERS", *_CHECKERS),
        models=Table("FILE_MODELS", *_CHECKERS),
        nemeses=_LazyTable(_bundled_kinds),
        options=builtin_options(),
    )


def _bundled_kinds() -> Mapping[str, frozenset[Fault]]:
    from splitbrain.runner.faults import bundled_faults  # loads asyncio

    return {name: fault.kinds for name, fault in bundled_faults().nemeses.items()}


def bundled(kind: Literal["workload", "checker", "model", "system"], name: str) -> Any:
    """The class or function behind a bundled name, for plugins that build on it.

    >>> bundled("workload", "register")(TestSpec(workload="register")).vocabulary
    'kv'
    >>> bundled("model", "fifo-queue")().functions
    ('enqueue', 'dequeue')
    """
    from splitbrain.checkers.linearizable.objects import OBJECTS

    catalog = builtin()
    tables: dict[str, Mapping[str, Any]] = {
        "workload": catalog.workloads,
        "checker": catalog.checkers,
        "model": OBJECTS,
        "system": catalog.systems,
    }
    if kind not in tables:
        raise UnknownName("kind of plugin", kind, tables)
    if name not in tables[kind]:
        raise UnknownName(kind, name, tables[kind])
    return tables[kind][name]


def builtin_options() -> Table[Option]:
    """The options of all bundled modules."""
    return Table("OPTIONS", "contracts", "nemesis", "nemesis.faults", "workloads", "substrates")


def _as_option(name: str, declared: Option | str, catalog: Catalog) -> Option:
    """An option of a plugin, which may be declared by its description alone."""
    if isinstance(declared, Option):
        return declared
    if name in FIRST_CHECKED:
        return msgspec.structs.replace(catalog.options[name], words=declared, default=None)
    return Option(words=declared)


def for_dry_run(catalog: Catalog) -> Catalog:
    """The catalogue for a test that will not be run: its substrates do not query the user's hosts."""

    def make_unasked(make: Factory) -> Substrate:
        substrate: Substrate = make()
        return getattr(substrate, "unasked", lambda: substrate)()

    substrates = _Derived(
        catalog.substrates, lambda name: partial(make_unasked, catalog.substrates[name])
    )
    return msgspec.structs.replace(catalog, substrates=substrates)


def resolve(spec: TestSpec, catalog: Catalog) -> Test:
    """Make the objects of a test; refuse what is malformed or impossible before anything starts.

    Raises:
        UnknownName: a workload, system, substrate, fault, bug or option is unknown.
        RequestError: names that do not fit together.
        Unsupported: a workload whose vocabulary the system does not offer, or a fault that the
            substrate cannot inject, or that the testbed is too small for.
    """
    from splitbrain.nemesis.faults.clock import beyond_size
    from splitbrain.nemesis.packages import fault_packages
    from splitbrain.runner import faults as requirements
    from splitbrain.systems.program import refuse_missing_methods

    check_numbers(spec)
    _check_options(spec, catalog)
    _check_topology(spec)
    system = make_system(spec, catalog)
    faults = requirements.faults_of(spec, system, catalog.families)
    requirements.check_words(spec, faults)
    if spec.workload in system.vocabularies:  # queues, where a system has its own
        spec = msgspec.structs.replace(spec, vocabulary=spec.workload)
    consistency = ConsistencyOptions.given(catalog.spec_for_builtins(spec))
    spec = _with_level(spec, system, consistency)
    workload = make_workload(spec, catalog)
    spec = msgspec.structs.replace(spec, vocabulary=workload.vocabulary)
    if workload.vocabulary not in system.vocabularies:
        alternatives = ", ".join(_workloads_for(spec, system, catalog)) or "one of your own"
        raise Unsupported(
            f"workload {spec.workload!r} needs the vocabulary {workload.vocabulary!r}, which "
            f"{spec.system} does not offer; choose {alternatives}"
        )
    refuse_missing_methods(system, workload)
    reject_unused_options(spec, workload, consistency)
    for check in RunOptions.of(spec).check:
        if check != NO_CHECK and check not in system.checks:
            raise Unsupported(f"--check {check}: {spec.system} has no way to tell")
    for bug in spec.bugs:
        if bug not in system.bugs:
            raise UnknownName("bug", bug, system.bugs)
    not_installed = _not_installed(system, spec)
    substrate = _make_substrate(spec, catalog)
    wanted_kinds = _wanted_kinds(spec, faults)
    fault_model = fault_model_of(system, spec)
    available, reasons = abilities(
        catalog, substrate, excluded_faults(spec, system, substrate), fault_model
    )
    _refuse_impossible(spec, faults, available, reasons)
    requirements.refuse_impossible_words(spec, available, reasons)
    client_nodes = nodes_for_clients(spec, system)
    requirements.refuse_missing(spec, system, faults)
    waiting = requirements.moment_options(catalog.spec_for_builtins(spec), system, substrate)
    possible_kinds = wanted_kinds & available
    outside_model = frozenset(kind for kind in possible_kinds if kind not in fault_model)
    outside_model |= beyond_size(spec, possible_kinds, fault_model)
    if not_installed is not None:  # raised last: mistakes in the test itself are more important
        raise not_installed

    return Test(
        spec=spec,
        workload=workload,
        system=system,
        substrate=substrate,
        packages=partial(fault_packages, faults=faults, waiting=waiting),
        faults=(available & frozenset(fault_model)) | possible_kinds,
        outside=outside_model,
        named=wanted_kinds.union(*(each.kinds for each in _scheduled(spec, faults))),
        serving=client_nodes,
        served_rest=RunOptions.of(catalog.spec_for_builtins(spec)).served_clients == "rest",
    )


def _check_options(spec: TestSpec, catalog: Catalog) -> None:
    """Refuse unknown options, values that are not allowed, and options that only sim supports."""
    from splitbrain.substrates.sim.knobs import SimOptions, clocks_ahead_ms  # loads asyncio

    for name, value in spec.options.items():
        if name not in catalog.options:
            raise UnknownName("option", name, catalog.options, loaded=spec.load)
        catalog.options[name].check(name, value)
    clocks_ahead_ms(catalog.spec_for_builtins(spec))
    sim_only = sorted(
        SimOptions.declarations().keys() & catalog.spec_for_builtins(spec).options.keys()
    )
    if sim_only and spec.substrate != "sim":
        raise Unsupported(
            f"option {sim_only[0]} on {spec.substrate}: only simulated links and clocks can be so "
            "all the time; choose --on sim"
        )


def _not_installed(system: System, spec: TestSpec) -> NotInstalled | None:
    """Let the system validate the test; return the error if the system is not installed here."""
    try:
        system.validate(spec)
    except NotInstalled as error:
        return error
    return None


class Parts(msgspec.Struct, frozen=True, kw_only=True):
    """The objects that judge and describe a run, also one that was stored long ago."""

    spec: TestSpec
    workload: Workload
    system: System
    catalog: Catalog


def parts_of(spec: TestSpec, catalog: Catalog) -> Parts:
    """The parts of a stored run, even if it could not be run on this machine.

    Raises:
        RequestError: the run needs a plug-in that is not loaded.
    """
    for name, table in ((spec.workload, catalog.workloads), (spec.system, catalog.systems)):
        if spec.load and name not in table:
            raise RequestError(
                f"{name!r} came from a plug-in; give it again: --load {' --load '.join(spec.load)}"
            )
    workload, system = make_workload(spec, catalog), make_system(spec, catalog)
    return Parts(spec=spec, workload=workload, system=system, catalog=catalog)


def nodes_for_clients(spec: TestSpec, system: System) -> tuple[str, ...]:
    """The nodes to which clients are bound."""
    return tuple(system.client_nodes(spec))


def further_nodes(spec: TestSpec, system: System) -> tuple[str, ...]:
    """The nodes that the system needs besides those that serve clients; most systems need none."""
    return tuple(system.further_nodes(spec))


def make_workload(spec: TestSpec, catalog: Catalog) -> Workload:
    """Make the workload of a spec."""
    workload: Workload = _make("workload", spec.workload, catalog.workloads, spec.load, spec)
    reserved_names = sorted(COMMON_CHECKERS & workload.checkers.keys())
    if reserved_names:
        raise RequestError(
            f"workload {spec.workload!r}: a checker named {reserved_names[0]!r} judges every run; "
            "give the workload's own another name"
        )
    checks = Table[Factory]("CHECKS", "workloads")
    for check in dict.fromkeys(RunOptions.of(spec).check):
        if check != NO_CHECK and check in checks:
            workload = checks[check](workload, spec)
    return workload


def _workloads_for(spec: TestSpec, system: System, catalog: Catalog) -> Iterator[str]:
    """Names of workloads that the system can run."""
    for name in catalog.workloads:
        bare_spec = TestSpec(workload=name, system=spec.system, load=spec.load)
        try:
            vocabulary = make_workload(bare_spec, catalog).vocabulary
        except SplitbrainError:  # it needs options
            continue
        if {name, vocabulary} & system.vocabularies:
            yield name


def _with_level(spec: TestSpec, system: System, given: ConsistencyOptions) -> TestSpec:
    """The spec with what the system says about its transactions, and the level to judge them by.

    Raises:
        RequestError: the system does not have that isolation level.
        UnknownName: the level to judge by is unknown.
    """
    isolation = given.isolation
    if isolation is not None and isolation not in system.isolation:
        raise RequestError(
            f"option isolation={isolation}: {spec.system} has {', '.join(system.isolation)}"
        )
    if given.level is not None:
        from splitbrain.checkers.isolation.levels import level_of

        level = level_of(given.level)
    elif {"txn", spec.workload} & system.vocabularies:
        level = system.level(spec)
    else:
        level = ""
    timestamps = system.timestamps or "txn" not in system.vocabularies
    return msgspec.structs.replace(spec, level=level, timestamps=timestamps)


def make_system(spec: TestSpec, catalog: Catalog) -> System:
    """Make the system of a spec, with the clients that the spec requests."""
    from splitbrain.systems.client_program.client_adapter import by_program  # loads asyncio

    system = with_defaults(_make("system", spec.system, catalog.systems, spec.load))
    return by_program(system, catalog.spec_for_builtins(spec))


def _make_substrate(spec: TestSpec, catalog: Catalog) -> Substrate:
    substrate: Substrate = _make("substrate", spec.substrate, catalog.substrates, spec.load)
    return substrate


def _make(
    kind: str, name: str, table: Mapping[str, Factory], load: Sequence[str], *arguments: Any
) -> Any:
    """Call the factory of that name; an error in a plug-in is reported with file and line."""
    if name not in table:
        raise UnknownName(kind, name, table, loaded=load)
    try:
        return table[name](*arguments)
    except SplitbrainError:
        raise
    except Exception as error:
        for path in load:
            line = error_line(path, error)
            if line is not None:
                problem = f"{kind} {name!r} cannot be made: {type(error).__name__}: {error}"
                raise PluginError(path, line, problem) from error
        raise


def _check_topology(spec: TestSpec) -> None:
    """Refuse topologies that are unknown, have too few nodes, or have no delays on this substrate.

    Raises:
        UnknownName: the topology is unknown.
        RequestError: there are fewer nodes than sites, or a delay without sites.
        Unsupported: the substrate's links have no constant delays: there a delay is a fault that heals.
    """
    if not spec.topology:
        if TestbedOptions.given(spec).site_delay_ms is not None:
            raise RequestError("option site-delay-ms goes with --topology 3dc")
        return
    if spec.topology not in TOPOLOGIES:
        raise UnknownName("topology", spec.topology, TOPOLOGIES)
    if spec.substrate not in ("sim", "local"):
        raise Unsupported(
            f"--topology {spec.topology} on {spec.substrate}: links have no delays there; "
            "choose --on sim or --on local"
        )
    if len(spec.nodes) < len(TOPOLOGIES[spec.topology]):
        raise RequestError(
            f"--topology {spec.topology} with {len(spec.nodes)} nodes: each site needs one; raise "
            "--nodes"
        )


def _wanted_kinds(spec: TestSpec, faults: FaultSet) -> frozenset[Fault]:
    from splitbrain.runner import faults as requirements

    kinds: set[Fault] = set()
    for name in spec.nemesis:
        if name not in faults.nemeses:
            names = [*faults.nemeses, "all", "none"]
            raise UnknownName("fault", name, names, loaded=spec.load)
        kinds |= faults.nemeses[name].kinds
    return frozenset(kinds | {Fault.ONE_WAY} if requirements.wants_one_way(spec) else kinds)


def _scheduled(spec: TestSpec, faults: FaultSet) -> list[type[FaultInjector]]:
    """The injector of each scheduled start or stop."""
    names = (fault.f.partition("-")[2] for fault in spec.schedule)
    return [faults.injectors[name] for name in names if name in faults.injectors]


_NO_MOUNTS = "its disks cannot fail or lose anything; use --on local"


def abilities(
    catalog: Catalog,
    substrate: Substrate,
    excluded: Mapping[Fault, str],
    model: Collection[Fault] = DATA_FAULTS,
) -> tuple[frozenset[Fault], Mapping[Fault, str]]:
    """The kinds of faults that a test can have on a substrate, and for each other kind the reason.

    Every refusal of a fault uses these reasons, and so does ``doctor``.

    Args:
        catalog: the catalogue; a kind that none of its nemeses has is never possible.
        substrate: the substrate.
        excluded: kinds that the test itself excludes, see ``excluded_faults``, with the reasons.
        model: the system's fault model.  Kinds in it that damage data need partitions, as the damaged
            node is isolated.
    """
    from splitbrain.runner.faults import bundled_faults, plugin_faults  # loads asyncio

    nemeses = (*bundled_faults("").nemeses.values(), *plugin_faults(catalog.families).values())
    # ONE_WAY is a shape of partitions, not a kind of any nemesis.
    known_kinds = frozenset({Fault.ONE_WAY}).union(*(each.kinds for each in nemeses))
    available = (substrate.supports & known_kinds) - excluded.keys()
    reasons = dict.fromkeys(Fault, "this version has no fault of that kind")
    reasons |= dict.fromkeys(known_kinds, "it cannot be injected there")
    reasons |= {
        Fault.ONE_WAY: "choose a shape that cuts both ways",
        Fault.STALE: "only simulation can keep single messages for seconds; use --on sim",
    }
    reasons |= {**substrate.missing, **excluded}
    if Fault.PARTITION not in available:
        dependents = DATA_FAULTS.intersection(model)
        reasons |= dict.fromkeys(dependents, reasons[Fault.PARTITION])
        available -= dependents
    return available, {
        kind: reason for kind, reason in reasons.items() if kind not in available
    }


def excluded_faults(
    spec: TestSpec, system: System, substrate: Substrate
) -> Mapping[Fault, str]:
    """Faults of the substrate that a test's settings exclude, and how to make them possible."""
    excluded = {**substrate.impossible(spec), **system.impossible(spec)}
    if system.needs_mounts:
        why_no_mounts = getattr(substrate, "why_no_mounts", lambda _: _NO_MOUNTS)
        if (reason := why_no_mounts(spec)) is not None:
            excluded = {**dict.fromkeys(DISK_FAULTS | {Fault.POWER}, reason), **excluded}
    return excluded


def _refuse_impossible(
    spec: TestSpec, faults: FaultSet, available: frozenset[Fault], reasons: Mapping[Fault, str]
) -> None:
    """Refuse a topology without delays, impossible scheduled faults, and nemeses with no possible kind.

    Of other nemeses, the possible kinds run.
    """
    if spec.topology and Fault.DELAY not in available:
        raise Unsupported(
            f"--topology {spec.topology} with {spec.system} on {spec.substrate}: the links "
            "between its nodes cannot be delayed; leave it out"
        )
    for name in spec.nemesis:
        kinds = faults.nemeses[name].kinds
        if kinds and not kinds & available:
            reason = reasons[min(kinds)]
            raise Unsupported(f"fault {name!r} is not possible on {spec.substrate}: {reason}")
    for fault in spec.schedule:
        injector = faults.injectors.get(fault.f.partition("-")[2])
        if injector is None and fault.f != "heal-all":
            start_names = [f"start-{name}" for name in faults.injectors]
            raise UnknownName("scheduled fault", fault.f, start_names, loaded=spec.load)
        if injector and injector.kind and injector.kind not in available:
            reason = reasons[injector.kind]
            raise Unsupported(f"scheduled fault {fault.f!r} on {spec.substrate}: {reason}")


def inside_model(
    spec: TestSpec,
    catalog: Catalog,
    packages: Mapping[str, frozenset[Fault]] | None = None,
    *,
    system: System | None = None,
) -> tuple[str, ...]:
    """The meaning of ``--nemesis all``: every package that is possible here and in the fault model.

    A single node has no links to other nodes, so faults of links are left out.

    Args:
        spec: the test.
        catalog: the catalogue.
        packages: packages and their kinds of faults; those of ``all`` if it is None.
        system: the spec's system, if it exists already.
    """
    system = system or make_system(spec, catalog)
    substrate = _make_substrate(spec, catalog)
    fault_model = fault_model_of(system, spec)
    available, _ = abilities(
        catalog, substrate, excluded_faults(spec, system, substrate), fault_model
    )
    inside_kinds = available & frozenset(fault_model)
    if len(spec.nodes) == 1:
        inside_kinds -= BETWEEN_NODES
    if packages is None:
        from splitbrain.runner.faults import bundled_faults  # loads asyncio

        packages = {name: bundled_faults("").nemeses[name].kinds for name in ALL}
    return tuple(name for name, kinds in packages.items() if kinds & inside_kinds)


def load(paths: Iterable[str], catalog: Catalog) -> Catalog:
    """Add the plug-ins of some files to the catalogue.

    Raises:
        PluginError: a file does not load; the error names file and line.
    """
    own_names = defaultdict[str, set[str]](set)
    for path in paths:
        module = load_module(Path(path))
        changes: dict[str, Any] = {}
        for table in ("workloads", "systems", "substrates", "models", "options", "nemeses"):
            entries = getattr(module, table.upper(), {})
            if not isinstance(entries, Mapping):
                line = definition_line(Path(path), table.upper())
                kind = type(entries).__name__
                raise PluginError(path, line, f"{table.upper()} must be a mapping, not {kind}")
            for name, factory in entries.items():
                line = definition_line(Path(path), table.upper())
                if not isinstance(name, str) or not NAME.fullmatch(name):
                    problem = (
                        f"{table.upper()}: {name!r} is not a valid name (such as my-register)"
                    )
                    raise PluginError(path, line, problem)
                if table != "options" and not callable(factory):
                    raise PluginError(path, line, f"{table.upper()}[{name!r}] is not callable")
                if table == "nemeses" and not isinstance(
                    getattr(factory, "faults", None), frozenset
                ):
                    raise PluginError(path, line, f"NEMESES[{name!r}] has no frozenset faults")
            if table == "nemeses":
                catalog = with_faults(catalog, entries)
                continue
            if table == "options":
                entries = {
                    name: _as_option(name, declared, catalog)
                    for name, declared in entries.items()
                }
            if table == "models":
                entries = {
                    name: _file_checker(path, name, make) for name, make in entries.items()
                }
            own_names[table].update(entries)
            if entries:  # copying the built-in table would import all its modules
                changes[table] = ChainMap(dict(entries), getattr(catalog, table))
        catalog = msgspec.structs.replace(catalog, loaded=(*catalog.loaded, path), **changes)
    overridden = frozenset(own_names["options"]) - FIRST
    return _hide_overridden(catalog, own_names, overridden) if overridden else catalog


def with_faults(catalog: Catalog, entries: Mapping[str, Any]) -> Catalog:
    """The catalog with the entries of a plugin's ``NEMESES``."""
    if not entries:
        return catalog
    from splitbrain.runner.faults import plugin_faults  # loads asyncio

    kinds = {name: fault.kinds for name, fault in plugin_faults(entries).items()}
    nemeses = ChainMap(kinds, catalog.nemeses)  # type: ignore[arg-type]
    return msgspec.structs.replace(
        catalog, nemeses=nemeses, families={**catalog.families, **entries}
    )


def _file_checker(path: str, name: str, make: Factory) -> Factory:
    """The factory of a checker of history files for a plug-in's model."""
    from splitbrain.checkers.linearizable.checker import file_checker
    from splitbrain.checkers.linearizable.model_contract import with_contract

    @wraps(make, updated=())
    def make_model(**options: Any) -> Any:
        try:
            return with_contract(make(**options))
        except SplitbrainError:
            raise
        except Exception as error:
            line = error_line(path, error) or definition_line(Path(path), "MODELS")
            problem = f"model {name!r} cannot be made: {type(error).__name__}: {error}"
            raise PluginError(path, line, problem) from error

    return file_checker(make_model, make.__doc__)


def _hide_overridden(
    catalog: Catalog, own_names: Mapping[str, Collection[str]], overridden: frozenset[str]
) -> Catalog:
    """The catalog in which no built-in object sees the options that plugins have replaced."""

    def filter_workload(make: Factory) -> Factory:
        return wraps(make, updated=())(lambda spec: make(_without_options(spec, overridden)))

    def filter_methods(make: Factory) -> Factory:
        return _OptionFilter(make, overridden)

    def filter_table(table: str, wrap: Callable[[Factory], Factory]) -> Mapping[str, Factory]:
        factories: Mapping[str, Factory] = getattr(catalog, table)

        def look_up(name: str) -> Factory:
            make = factories[name]
            # The lookup has imported the factory's package, and with it the options that it reads.
            is_affected = not overridden.isdisjoint(builtin_options().imported())
            return wrap(make) if is_affected and name not in own_names[table] else make

        return _Derived(factories, look_up)

    return msgspec.structs.replace(
        catalog,
        overridden_options=catalog.overridden_options | overridden,
        workloads=filter_table("workloads", filter_workload),
        systems=filter_table("systems", filter_methods),
        substrates=filter_table("substrates", filter_methods),
    )
