"""The catalog: workloads, systems, faults and so on by name, both bundled and from plugins.

Bundled modules and the plugin files of ``--load`` declare their entries in the same tables:

    WORKLOADS = {"my-register": make_workload}     # TestSpec -> Workload
    SYSTEMS = {"my-store": make_system}            # () -> System
    NEMESES = {"my-fault": MyFault}                # a subclass of FaultInjector
    SUBSTRATES = {"my-cloud": make_substrate}      # () -> Substrate
    MODELS = {"my-object": MyObject}               # () -> a model, such as a SequentialObject
    OPTIONS = MyOptions.declarations()             # or {"my-option": "What it does."}

Bundled modules also have CHECKERS, FILE_MODELS for ``check --model``, and CHECKS for ``--check``.
``splitbrain list`` prints the first line of a factory's docstring.

Looking up a name imports few modules, but iterating over a table imports all of them.  See
``contracts.discovery``.
"""

from __future__ import annotations

from collections import ChainMap, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial, wraps
from pathlib import Path
from typing import Any, Literal, TypeVar

import msgspec

from splitbrain.contracts.discovery import Table
from splitbrain.contracts.fault import Fault
from splitbrain.contracts.option import Option
from splitbrain.contracts.shared_options import NO_CHECK, RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System, with_defaults
from splitbrain.contracts.testbed import Substrate
from splitbrain.contracts.workload import Workload
from splitbrain.errors import PluginError, RequestError, SplitbrainError, UnknownName
from splitbrain.runner.plugins import (
    FIRST,
    Factory,
    OptionFilter,
    as_option,
    error_line,
    load_module,
    model_checker,
    table_of,
    without_options,
)

T = TypeVar("T")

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
"""Checkers that check every run, in addition to those of its workload."""


class Catalog(msgspec.Struct, frozen=True, kw_only=True):
    """Factories by name.

    Attributes:
        models: factories of the checkers of history files.
        nemeses: for each nemesis its kinds of faults, at least one of which must be possible; empty
            if it needs nothing of the substrate.
        families: the nemeses of plugins.
        overridden_options: options of plugins that built-in objects must not see.
        loaded: the plugin files.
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
        """The spec for built-in objects: without the options that plugins have replaced."""
        return without_options(spec, self.overridden_options)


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


def load(paths: Iterable[str], catalog: Catalog) -> Catalog:
    """Add the plugins of some files to the catalog.

    Raises:
        PluginError: a file does not load; the error names file and line.
    """
    own_names = defaultdict[str, set[str]](set)
    for path in paths:
        module = load_module(Path(path))
        changes: dict[str, Any] = {}
        for table in ("workloads", "systems", "substrates", "models", "options"):
            entries = table_of(module, path, table.upper())
            if table == "options":
                entries = {
                    name: as_option(name, declared, catalog.options)
                    for name, declared in entries.items()
                }
            if table == "models":
                entries = {
                    name: model_checker(path, name, make) for name, make in entries.items()
                }
            own_names[table].update(entries)
            if entries:  # copying the built-in table would import all its modules
                changes[table] = ChainMap(dict(entries), getattr(catalog, table))
        catalog = with_faults(catalog, table_of(module, path, "NEMESES"))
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


def _hide_overridden(
    catalog: Catalog, own_names: Mapping[str, Collection[str]], overridden: frozenset[str]
) -> Catalog:
    """The catalog in which no built-in object sees the options that plugins have replaced."""

    def filter_workload(make: Factory) -> Factory:
        return wraps(make, updated=())(lambda spec: make(without_options(spec, overridden)))

    def filter_methods(make: Factory) -> Factory:
        return OptionFilter(make, overridden)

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


def for_dry_run(catalog: Catalog) -> Catalog:
    """The catalog for a test that will not be run: its substrates do not query the user's hosts."""

    def make_unasked(make: Factory) -> Substrate:
        substrate: Substrate = make()
        return getattr(substrate, "unasked", lambda: substrate)()

    substrates = _Derived(
        catalog.substrates, lambda name: partial(make_unasked, catalog.substrates[name])
    )
    return msgspec.structs.replace(catalog, substrates=substrates)


class Parts(msgspec.Struct, frozen=True, kw_only=True):
    """The objects that check and describe a run, also one that was stored long ago."""

    spec: TestSpec
    workload: Workload
    system: System
    catalog: Catalog


def parts_of(spec: TestSpec, catalog: Catalog) -> Parts:
    """The parts of a stored run, even if it could not be run on this machine.

    Raises:
        RequestError: the run needs a plugin that is not loaded.
    """
    for name, table in ((spec.workload, catalog.workloads), (spec.system, catalog.systems)):
        if spec.load and name not in table:
            raise RequestError(
                f"{name!r} came from a plug-in; give it again: --load {' --load '.join(spec.load)}"
            )
    workload, system = make_workload(spec, catalog), make_system(spec, catalog)
    return Parts(spec=spec, workload=workload, system=system, catalog=catalog)


def make_workload(spec: TestSpec, catalog: Catalog) -> Workload:
    """Make the workload of a spec, with the checks that the spec requests."""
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


def make_system(spec: TestSpec, catalog: Catalog) -> System:
    """Make the system of a spec, with the clients that the spec requests."""
    from splitbrain.systems.client_program.client_adapter import by_program  # loads asyncio

    system = with_defaults(_make("system", spec.system, catalog.systems, spec.load))
    return by_program(system, catalog.spec_for_builtins(spec))


def make_substrate(spec: TestSpec, catalog: Catalog) -> Substrate:
    substrate: Substrate = _make("substrate", spec.substrate, catalog.substrates, spec.load)
    return substrate


def _make(
    kind: str, name: str, table: Mapping[str, Factory], load: Sequence[str], *arguments: Any
) -> Any:
    """Call the factory of that name; an error in a plugin is reported with file and line."""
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
    """A table that is made on first use, so that ``check`` does not import the faults."""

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
