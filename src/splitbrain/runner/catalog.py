"""The catalog of workloads, systems, faults and other components, both bundled and from plugins.

Bundled modules and the plugin files passed to ``--load`` declare their entries in the same tables:

    WORKLOADS = {"my-register": make_workload}     # TestSpec -> Workload
    SYSTEMS = {"my-store": MyStore}                # a subclass of SystemUnderTest
    NEMESES = {"my-fault": MyFault}                # a subclass of FaultInjector
    FAULT_SEQUENCES = {"my-sequence": my_script}   # a function with @splitbrain.sequence
    SUBSTRATES = {"my-cloud": make_substrate}      # () -> Substrate
    MODELS = {"my-object": MyObject}               # () -> a model, such as a SequentialObject
    OPTIONS = MyOptions.declarations()             # or {"my-option": "What it does."}

Bundled modules also declare CHECKERS, FILE_MODELS (for ``check --model``) and CHECKS (for
``--check``). ``splitbrain list`` prints the first line of each factory's docstring.

Looking up one name imports only a few modules, but iterating over a table imports all of them. See
``contracts.discovery``.
"""

from __future__ import annotations

import shlex
import sys
from collections import ChainMap, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, Literal, TypeVar

import msgspec

from splitbrain.contracts.discovery import Table
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.option import Option
from splitbrain.contracts.shared_options import NO_CHECK, RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.witness_keys import WitnessPlan
from splitbrain.errors import (
    PluginError,
    RequestError,
    SplitbrainError,
    UnknownName,
    Unsupported,
    describe_origin,
)
from splitbrain.runner.platforms import substrate_problem
from splitbrain.runner.plugins import (
    Factory,
    definition_line,
    error_line,
    load_module,
    model_checker,
    table_of,
)

if TYPE_CHECKING:  # the check of a file needs none of these
    from splitbrain.contracts.system import SystemUnderTest
    from splitbrain.contracts.testbed import Substrate
    from splitbrain.contracts.workload import Workload

T = TypeVar("T")

_CHECKERS = (
    "checkers.linearizable",
    "checkers.file_models",
    "checkers.workloads",
    "checkers.runs",
    "checkers.isolation",
    "checkers.transactions",
    "checkers.watch",
)
"""Checker packages in search order. The most common come first, because the rest import numpy."""
_MODEL_MODULES = dict.fromkeys(
    ("list-append", "rw-register", "predicate"), "checkers.isolation.checker"
)
_CHECKS = Table[Factory](
    "CHECKS", "workloads", hints={"replicas": "systems.minitikv.workloads.replicas"}
)

COMMON_CHECKERS = frozenset(
    {"undecodable", "node-crash", "earned", "availability", "unhandled", "stats"}
)
"""The checkers that apply to every run, in addition to the workload's checkers."""


class Catalog(msgspec.Struct, frozen=True, kw_only=True):
    """Factories by name.

    Attributes:
        models: the factories of checkers for history files.
        nemeses: the fault kinds of each nemesis. The substrate must support at least one of them,
            unless the set is empty.
        families: the nemeses defined by plugins.
        loaded: the paths of the plugin files.
        modules: the modules of the plugin files, by name.
        plugin_options: the names of all options that plugins declare.
        plugin_systems: the names of the systems that plugins define.
    """

    workloads: Mapping[str, Factory]
    systems: Mapping[str, Factory]
    substrates: Mapping[str, Factory]
    checkers: Mapping[str, Factory]
    models: Mapping[str, Factory]
    nemeses: Mapping[str, frozenset[Fault]]
    options: Mapping[str, Option]
    families: Mapping[str, Any] = {}
    sequences: Mapping[str, Any] = {}
    loaded: tuple[str, ...] = ()
    modules: Mapping[str, ModuleType] = {}
    plugin_options: frozenset[str] = frozenset()
    plugin_systems: frozenset[str] = frozenset()
    plugin_workloads: frozenset[str] = frozenset()

    def default_system_note(self, system: str, selector: str) -> str | None:
        """Return a note for a user who loaded a plugin's systems but selected none of them.

        Args:
            system: the system that is tested instead.
            selector: how to select a system, with ``{}`` in place of its name.
        """
        if not self.plugin_systems or system in self.plugin_systems:
            return None
        choices = " or ".join(map(selector.format, sorted(self.plugin_systems)))
        return (
            f"testing {system}, because no system was selected. To test your plugin's system "
            f"instead, add {choices}"
        )

    def unknown(self, kind: str, name: str, known: Iterable[str]) -> UnknownName:
        """Return the error for an unknown name. If it is a name of another kind, suggest that."""
        selectors: dict[str, tuple[Collection[str], str]] = {
            "workload": (self.workloads, "the workload"),
            "system": (self.systems, "--system"),
            "substrate": (self.substrates, "--on"),
            "fault": (self.nemeses, "--nemesis"),
            "sequence": (self.sequences, "--sequence"),
        }
        suggestion = " or ".join(
            f"{selector} {name}"
            for other_kind, (names, selector) in selectors.items()
            if other_kind != kind and name in names
        )
        return UnknownName(kind, name, known, loaded=self.loaded, suggestion=suggestion)

    def require_substrate(self, name: str, *, has_endpoints: bool = False) -> None:
        """Raise Unsupported if the substrate exists, but requires another operating system."""
        problem = substrate_problem(name, has_endpoints=has_endpoints)
        if problem is not None and name in self.substrates:
            raise Unsupported(problem)

    def option_key(self, name: str) -> str:
        """Return the key under which specs store an option, given any of its names.

        >>> builtin().option_key("postgres.fsync"), builtin().option_key("postgres.wal_level")
        ('fsync', 'postgres.wal_level')
        """
        from splitbrain.contracts.system import declares_option, is_description

        system, _, short = name.partition(".")
        # Stored runs have the options of the bundled systems without their namespace.
        if short and system in self.systems:
            factory = self.systems[system]
            if is_description(factory) and declares_option(factory, short):
                return short
        return name

    def stored_options(self, options: Mapping[str, T]) -> dict[str, T]:
        """Return the options under the keys that specs store.

        >>> builtin().stored_options({"postgres.fsync": "off", "keys": 3})
        {'fsync': 'off', 'keys': 3}

        Raises:
            RequestError: an option is given under both of its names, or ``sim-version`` is outdated.
        """
        options = _without_simulator_version(options)
        for name in options:
            if (key := self.option_key(name)) != name and key in options:
                raise RequestError(
                    f"option '{key}' is the same as '{name}', and both were given; "
                    f"remove '{key}'"
                )
        return {self.option_key(name): value for name, value in options.items()}


def _without_simulator_version(options: Mapping[str, T]) -> dict[str, T]:
    """Remove ``sim-version=5``, which the regression tests of earlier releases contain."""
    remaining = dict(options)
    version = remaining.pop("sim-version", 5)
    if str(version) != "5":
        raise RequestError(
            f"option sim-version={version} is no longer supported, because there is only one "
            "simulator. Remove the option, and confirm that the test still fails with its bug. If "
            "your Python links SQLite statically, use the option sim-sqlite=false instead",
            option="sim-version",
        )
    return remaining


def builtin() -> Catalog:
    """Return the catalog of everything that is bundled with splitbrain."""
    return Catalog(
        workloads=Table("WORKLOADS", "workloads"),
        systems=Table("SYSTEMS"),
        substrates=Table("SUBSTRATES", "substrates"),
        checkers=Table("CHECKERS", *_CHECKERS),
        models=Table("FILE_MODELS", *_CHECKERS, hints=_MODEL_MODULES),
        nemeses=_LazyTable(_bundled_kinds),
        options=builtin_options(),
        sequences=_LazyTable(_bundled_sequences),
    )


def _bundled_sequences() -> Mapping[str, Any]:
    return Table[Any]("FAULT_SEQUENCES", "nemesis.sequences").for_system("")


def _bundled_kinds() -> Mapping[str, frozenset[Fault]]:
    from splitbrain.runner.faults import described_faults  # loads asyncio

    nemeses = described_faults(Table("SYSTEMS")).nemeses
    return {name: fault.kinds for name, fault in nemeses.items()}


def bundled(kind: Literal["workload", "checker", "model", "database"], name: str) -> Any:
    """Look up a built-in workload, checker, model or database, so that a plugin can extend it.

    A ``database`` is a subclass of ``SystemUnderTest``.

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
        "database": catalog.systems,
    }
    if kind not in tables:
        raise UnknownName("component kind", kind, tables)
    if name not in tables[kind]:
        raise UnknownName(kind, name, tables[kind])
    return tables[kind][name]


def builtin_options() -> Table[Option]:
    """Return the options of all bundled modules."""
    return Table(
        "OPTIONS",
        "contracts",
        "nemesis",
        "nemesis.faults",
        "nemesis.triggers",
        "workloads",
        "substrates",
    )


def load(paths: Iterable[str], catalog: Catalog) -> Catalog:
    """Return the catalog extended with the entries of the given plugin files.

    Raises:
        PluginError: a file failed to load. The error names the file and line.
    """
    own_names = defaultdict[str, set[str]](set)
    for path in paths:
        module = load_module(Path(path), catalog.modules)
        changes: dict[str, Any] = {"modules": {**catalog.modules, module.__name__: module}}
        for table in ("workloads", "systems", "substrates", "models", "options"):
            entries = table_of(module, path, table.upper())
            if table == "options":
                entries = _plugin_options(path, entries)
            if table == "models":
                entries = {
                    name: model_checker(path, name, make) for name, make in entries.items()
                }
            own_names[table].update(entries)
            if entries:  # copying the built-in table would import all its modules
                changes[table] = ChainMap(dict(entries), getattr(catalog, table))
        if sequences := table_of(module, path, "FAULT_SEQUENCES"):
            changes["sequences"] = {**catalog.sequences, **sequences}
        catalog = with_faults(catalog, table_of(module, path, "NEMESES"))
        catalog = msgspec.structs.replace(catalog, loaded=(*catalog.loaded, path), **changes)
        catalog = with_system_options(catalog, table_of(module, path, "SYSTEMS").values())
    if own_names["options"]:
        declared = catalog.plugin_options | own_names["options"]
        catalog = msgspec.structs.replace(catalog, plugin_options=declared)
    if own_names["systems"]:
        defined = catalog.plugin_systems | own_names["systems"]
        catalog = msgspec.structs.replace(catalog, plugin_systems=defined)
    defined = catalog.plugin_workloads | own_names["workloads"]
    return msgspec.structs.replace(catalog, plugin_workloads=defined)


def _plugin_options(path: str, entries: Mapping[str, Option | str]) -> dict[str, Option]:
    """Return the options that a plugin adds, without those that it inherits from a built-in class.

    Raises:
        PluginError: an option has the name of a built-in one, whose code would read its value.
    """
    ours = builtin()
    options = {}
    for name, entry in entries.items():
        declared = entry if isinstance(entry, Option) else Option(words=entry)
        existing = ours.options.get(ours.option_key(name))
        if existing is None:
            options[name] = declared
        elif declared.by_default(None) != existing.by_default(None):
            raise PluginError(
                path,
                definition_line(Path(path), "OPTIONS"),
                f"OPTIONS declares {name!r}, which is the name of a built-in option. Rename your "
                "option, or remove its declaration to use the built-in one",
            )
    return options


def with_system_options(catalog: Catalog, factories: Iterable[object]) -> Catalog:
    """Check the declarations of a plugin's systems, and add the options in their namespaces."""
    from splitbrain.contracts.system import declared_options, is_description
    from splitbrain.systems.declaration_errors import check_declaration

    options: dict[str, Option] = {}
    for factory in factories:
        from splitbrain.systems.stack.definition import Stack  # loads asyncio

        services = (
            [service.system for service in factory.services.values()]
            if isinstance(factory, Stack)
            else []
        )
        for each in (factory, type(factory), *services):
            if is_description(each):
                check_declaration(each)
                options |= {k: v for k, v in declared_options(each).items() if "." in k}
    tables: Any = catalog.options
    return (
        msgspec.structs.replace(catalog, options=ChainMap(options, tables))
        if options
        else catalog
    )


def with_faults(catalog: Catalog, entries: Mapping[str, Any]) -> Catalog:
    """Return the catalog extended with the entries of a plugin's ``NEMESES`` table."""
    if not entries:
        return catalog
    kinds = {name: fault.kinds for name, fault in entries.items()}
    nemeses = ChainMap(kinds, catalog.nemeses)  # type: ignore[arg-type]
    return msgspec.structs.replace(
        catalog, nemeses=nemeses, families={**catalog.families, **entries}
    )


def for_dry_run(catalog: Catalog) -> Catalog:
    """Return a catalog for a dry run, whose substrates do not contact the user's hosts."""
    from splitbrain.contracts.substrate_capabilities import QueriesHosts, provides

    def make_unasked(make: Factory) -> Substrate:
        substrate: Substrate = make()
        return substrate.unasked() if provides(substrate, QueriesHosts) else substrate

    substrates = _Derived(
        catalog.substrates, lambda name: partial(make_unasked, catalog.substrates[name])
    )
    return msgspec.structs.replace(catalog, substrates=substrates)


class Parts(msgspec.Struct, frozen=True, kw_only=True):
    """The objects needed to check and describe a new or stored run."""

    spec: TestSpec
    workload: Workload
    system: SystemUnderTest
    catalog: Catalog


def parts_of(spec: TestSpec, catalog: Catalog) -> Parts:
    """Create the parts of a stored run, even if this machine could not run the test.

    Raises:
        RequestError: the run needs a plugin that is not loaded.
    """
    for name, table in ((spec.workload, catalog.workloads), (spec.system, catalog.systems)):
        if spec.load and name not in table:
            raise RequestError(
                f"this run uses {name!r}, which is defined by a plugin; load it with --load "
                f"{' --load '.join(map(shlex.quote, spec.load))}"
            )
    workload, system = make_workload(spec, catalog), make_system(spec, catalog)
    return Parts(spec=spec, workload=workload, system=system, catalog=catalog)


def make_workload(spec: TestSpec, catalog: Catalog) -> Workload:
    """Create the spec's workload, including the final checks that the spec requests."""
    from splitbrain.runner.client_state import with_client_state  # imports the checkers
    from splitbrain.systems.client_program.client_adapter import with_program_answers

    workload: Workload = _make(
        catalog, "workload", spec.workload, catalog.workloads, spec.load, spec
    )
    reserved_names = sorted(COMMON_CHECKERS & workload.checkers.keys())
    if reserved_names:
        raise RequestError(
            f"workload {spec.workload!r} has a checker named {reserved_names[0]!r}, but that "
            "name is reserved for a built-in checker; rename your checker",
            setting="workload",
        )
    workload = with_client_state(workload, catalog.workloads[spec.workload])
    if spec.workload in catalog.plugin_workloads and not _may_inherit_witness_keys(workload):
        workload = msgspec.structs.replace(workload, witness_keys=None)
    for check in dict.fromkeys(RunOptions.of(spec).check):
        if check != NO_CHECK and check in _CHECKS:
            workload = _CHECKS[check](workload, spec)
    return with_program_answers(workload, spec)


def _may_inherit_witness_keys(workload: Workload) -> bool:
    plan = workload.witness_keys
    if not isinstance(plan, WitnessPlan):
        return True
    if workload.generator is not plan.generator and not plan.is_requested:
        return False
    kept = (workload.checkers.get(name) is checker for name, checker in plan.checkers.items())
    return workload.client is plan.client and all(kept)


def _as_system(made: object) -> SystemUnderTest:
    """Raise RequestError unless a factory has returned a system."""
    from splitbrain.contracts.system import SystemUnderTest

    if not isinstance(made, SystemUnderTest):
        raise RequestError(
            f"{describe_origin(made)} is not a system. Derive its class from "
            "splitbrain.SystemUnderTest; see docs/reference/systems.md"
        )
    return made


def standalone_systems(catalog: Catalog) -> list[SystemUnderTest]:
    """Create each system that is not a stack, in the order of their names."""
    from splitbrain.systems.stack.definition import ComposeStack, Stack

    made = (catalog.systems[name]() for name in sorted(catalog.systems))
    return [_as_system(each) for each in made if not isinstance(each, Stack | ComposeStack)]


def make_system(spec: TestSpec, catalog: Catalog) -> SystemUnderTest:
    """Create the spec's system, using the client program if the spec names one."""
    from splitbrain.contracts.instrumented import as_visible_in
    from splitbrain.systems.client_program.client_adapter import with_client_program
    from splitbrain.systems.declaration_errors import check_declaration
    from splitbrain.systems.stack.definition import ComposeStack, Stack

    # A simulation pickles the system, and pickle finds classes by the name of their module. Another
    # catalog may have loaded a file with the same name since.
    sys.modules.update(catalog.modules)
    made = _make(catalog, "system", spec.system, catalog.systems, spec.load)
    if isinstance(made, Stack):
        from splitbrain.systems.stack.system import StackSystem

        made = StackSystem(made, spec, partial(_make_service, catalog), catalog.stored_options)
    elif isinstance(made, ComposeStack):
        from splitbrain.systems.stack.compose import ComposeSystem

        made = ComposeSystem(made, spec)
    system = _as_system(made)
    check_declaration(type(system))
    return with_client_program(as_visible_in(system, spec), spec)


def _make_service(
    catalog: Catalog, system: Any, options: Mapping[str, Any], spec: TestSpec
) -> SystemUnderTest:
    """Create the system of a stack's service from a name or a class, and check its options."""
    from splitbrain.systems.stack.definition import ComposeStack, Stack

    if isinstance(
        catalog.systems.get(system) if isinstance(system, str) else system, Stack | ComposeStack
    ):
        raise RequestError("a stack cannot be a service. List its services instead")
    if isinstance(system, str):
        spec = with_variant(msgspec.structs.replace(spec, system=system), catalog)
        made = make_system(spec, catalog)
    else:
        made = _as_system(system() if callable(system) else system)
    declared = with_system_options(catalog, [made]).options
    for name, value in options.items():
        if (key := catalog.option_key(name)) in declared:
            declared[key].check(name, value)
        elif (qualified := f"{made.name}.{name}") in declared:
            raise RequestError(f"unknown option {name!r}; did you mean {qualified}?")
        else:
            raise UnknownName("option", name, declared, loaded=spec.load)
    reject_foreign_options(options, made, catalog)
    return made


def reject_foreign_options(
    names: Iterable[str], system: SystemUnderTest, catalog: Catalog
) -> None:
    """Raise RequestError for a ``SYSTEM.OPTION`` that neither the system nor its services declare.

    The options of ``OPTIONS`` tables, such as the server setting ``postgres.wal_level``, are
    accepted for any system.
    """
    for name in names:
        if "." not in name or name in catalog.plugin_options:
            continue
        key = catalog.option_key(name)
        if _declares(system, key) or key not in catalog.options or name in builtin_options():
            continue
        raise RequestError(
            f"option {name} belongs to the system {name.partition('.')[0]}, so it has no effect "
            f"on {system.name}. Remove the option, or set it only for that system",
            option=name,
        )


def _declares(system: SystemUnderTest, key: str) -> bool:
    from splitbrain.contracts.capabilities import SelfManaged
    from splitbrain.contracts.services import Composite
    from splitbrain.contracts.system import declares_option

    parts = [*system.systems.values()] if isinstance(system, Composite) else []
    if isinstance(system, SelfManaged) and system.extends is not None:
        parts.append(system.extends)
    return declares_option(type(system), key) or any(_declares(each, key) for each in parts)


def with_variant(spec: TestSpec, catalog: Catalog) -> TestSpec:
    """Replace a system name that stands for several servers with the one that a new test starts.

    The run stores the result, so its meaning does not depend on what is installed later.
    """
    from splitbrain.contracts.system import HasAlternative

    if spec.system in catalog.plugin_systems:
        return spec
    system = make_system(spec, catalog)
    name = system.alternative(spec) if isinstance(system, HasAlternative) else ""
    if not name or name in catalog.plugin_systems:
        return spec
    return msgspec.structs.replace(spec, system=name)


def make_substrate(spec: TestSpec, catalog: Catalog) -> Substrate:
    catalog.require_substrate(spec.substrate, has_endpoints=spec.has_endpoints)
    substrate: Substrate = _make(
        catalog, "substrate", spec.substrate, catalog.substrates, spec.load
    )
    return substrate


def _make(
    catalog: Catalog,
    kind: str,
    name: str,
    table: Mapping[str, Factory],
    load: Sequence[str],
    *arguments: Any,
) -> Any:
    """Call the named factory. An error in a plugin is reported with its file and line."""
    if name not in table:
        raise catalog.unknown(kind, name, table)
    try:
        return table[name](*arguments)
    except SplitbrainError:
        raise
    except Exception as error:
        for path in load:
            line = error_line(path, error)
            if line is not None:
                problem = f"cannot create {kind} {name!r}: {type(error).__name__}: {error}"
                raise PluginError(path, line, problem) from error
        raise


class _Derived(Mapping[str, T]):
    """A mapping with the keys of another table, whose values are computed on lookup."""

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
    """A mapping that is built on first use, so that ``check`` does not import the faults."""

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
