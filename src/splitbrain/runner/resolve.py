"""Turns a spec into a ``Test``, and rejects what is malformed or impossible before anything starts."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from functools import partial

import msgspec

from splitbrain.contracts.fault import BETWEEN_NODES, DATA_FAULTS, DISK_FAULTS, Fault
from splitbrain.contracts.settings import check_numbers
from splitbrain.contracts.shared_options import (
    NO_CHECK,
    ConsistencyOptions,
    RunOptions,
    TestbedOptions,
)
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import System, fault_model_of
from splitbrain.contracts.test import Test
from splitbrain.contracts.testbed import TOPOLOGIES, Substrate
from splitbrain.contracts.workload import Workload
from splitbrain.errors import (
    NotInstalled,
    RequestError,
    SplitbrainError,
    UnknownName,
    Unsupported,
)
from splitbrain.nemesis.base import FaultInjector, FaultSet
from splitbrain.nemesis.faults import ALL
from splitbrain.nemesis.faults.clock import beyond_size
from splitbrain.nemesis.packages import fault_packages
from splitbrain.runner import faults as requirements
from splitbrain.runner.catalog import Catalog, make_substrate, make_system, make_workload
from splitbrain.runner.faults import bundled_faults, fault_name, plugin_faults
from splitbrain.substrates.sim.knobs import SimOptions, clocks_ahead_ms
from splitbrain.systems.program import reject_missing_methods

_NO_MOUNTS = "its disks cannot fail or lose anything; use --on local"


def resolve(spec: TestSpec, catalog: Catalog) -> Test:
    """Make the objects of a test; refuse what is malformed or impossible before anything starts.

    Raises:
        UnknownName: a workload, system, substrate, fault, bug or option is unknown.
        RequestError: names that do not fit together.
        Unsupported: a workload whose vocabulary the system does not offer, or a fault that the
            substrate cannot inject, or that the testbed is too small for.
    """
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
    reject_missing_methods(system, workload)
    _reject_unused_options(spec, workload, consistency)
    for check in RunOptions.of(spec).check:
        if check != NO_CHECK and check not in system.checks:
            raise Unsupported(f"--check {check}: {spec.system} has no way to tell")
    for bug in spec.bugs:
        if bug not in system.bugs:
            raise UnknownName("bug", bug, system.bugs)
    not_installed = _not_installed(system, spec)
    substrate = make_substrate(spec, catalog)
    wanted_kinds = _wanted_kinds(spec, faults)
    fault_model = fault_model_of(system, spec)
    available, reasons = abilities_of(spec, system, substrate, catalog)
    _refuse_impossible(spec, faults, available, reasons)
    requirements.refuse_impossible_words(spec, available, reasons)
    client_nodes = tuple(system.client_nodes(spec))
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
    for name, value in spec.options.items():
        if name not in catalog.options:
            raise UnknownName("option", name, catalog.options, loaded=spec.load)
        catalog.options[name].check(name, value)
    spec = catalog.spec_for_builtins(spec)
    clocks_ahead_ms(spec)
    sim_only = sorted(SimOptions.declarations().keys() & spec.options.keys())
    if sim_only and spec.substrate != "sim":
        raise Unsupported(
            f"option {sim_only[0]} on {spec.substrate}: only simulated links and clocks can be so "
            "all the time; choose --on sim"
        )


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


def _reject_unused_options(
    spec: TestSpec, workload: Workload, given: ConsistencyOptions
) -> None:
    """Raise RequestError if an option is meant for operations that the workload does not have."""
    if given.level is not None and workload.vocabulary != "txn":
        raise RequestError(f"--level is for transactions, and {spec.workload} has none")
    if given.read_from == "stale" and not workload.stale:
        raise RequestError(
            f"option read-from=stale: {spec.workload} reads no older versions; snapshot-reads and "
            "versioned do"
        )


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


def _not_installed(system: System, spec: TestSpec) -> NotInstalled | None:
    """Let the system validate the test; return the error if the system is not installed here."""
    try:
        system.validate(spec)
    except NotInstalled as error:
        return error
    return None


def _wanted_kinds(spec: TestSpec, faults: FaultSet) -> frozenset[Fault]:
    kinds: set[Fault] = set()
    for name in spec.nemesis:
        if name not in faults.nemeses:
            names = [*faults.nemeses, "all", "none"]
            raise UnknownName("fault", name, names, loaded=spec.load)
        kinds |= faults.nemeses[name].kinds
    return frozenset(kinds | {Fault.ONE_WAY} if requirements.wants_one_way(spec) else kinds)


def _scheduled(spec: TestSpec, faults: FaultSet) -> list[type[FaultInjector]]:
    """The injector of each scheduled start or stop."""
    names = map(fault_name, spec.schedule)
    return [faults.injectors[name] for name in names if name in faults.injectors]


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
        injector = faults.injectors.get(fault_name(fault))
        if injector is None and fault.f != "heal-all":
            start_names = [f"start-{name}" for name in faults.injectors]
            raise UnknownName("scheduled fault", fault.f, start_names, loaded=spec.load)
        if injector and injector.kind and injector.kind not in available:
            reason = reasons[injector.kind]
            raise Unsupported(f"scheduled fault {fault.f!r} on {spec.substrate}: {reason}")


def abilities(
    catalog: Catalog,
    substrate: Substrate,
    excluded: Mapping[Fault, str],
    model: Collection[Fault] = DATA_FAULTS,
) -> tuple[frozenset[Fault], Mapping[Fault, str]]:
    """The kinds of faults that a test can have on a substrate, and for each other kind the reason.

    Every refusal of a fault uses these reasons, and so does ``doctor``.

    Args:
        catalog: a kind that none of its nemeses has is never possible.
        excluded: kinds that the test itself excludes, with the reasons.
        model: the system's fault model.  Kinds in it that damage data need partitions, as the damaged
            node is isolated.
    """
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


def abilities_of(
    spec: TestSpec, system: System, substrate: Substrate, catalog: Catalog
) -> tuple[frozenset[Fault], Mapping[Fault, str]]:
    """The ``abilities`` of one test, without the faults that its system and its settings exclude."""
    excluded = {**substrate.impossible(spec), **system.impossible(spec)}
    if system.needs_mounts:
        why_no_mounts = getattr(substrate, "why_no_mounts", lambda _: _NO_MOUNTS)
        if (reason := why_no_mounts(spec)) is not None:
            excluded = {**dict.fromkeys(DISK_FAULTS | {Fault.POWER}, reason), **excluded}
    return abilities(catalog, substrate, excluded, fault_model_of(system, spec))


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
        packages: packages and their kinds of faults; those of ``all`` if it is None.
        system: the spec's system, if it exists already.
    """
    system = system or make_system(spec, catalog)
    available, _ = abilities_of(spec, system, make_substrate(spec, catalog), catalog)
    inside_kinds = available & frozenset(fault_model_of(system, spec))
    if len(spec.nodes) == 1:
        inside_kinds -= BETWEEN_NODES
    if packages is None:
        packages = {name: bundled_faults("").nemeses[name].kinds for name in ALL}
    return tuple(name for name, kinds in packages.items() if kinds & inside_kinds)
