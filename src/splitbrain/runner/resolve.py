"""Turns a spec into a ``Test``, and rejects invalid or unsupported specs before anything starts."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from functools import partial
from typing import get_args

import msgspec

from splitbrain.checkers.runs.log_failures import LogFailures
from splitbrain.contracts.capabilities import SelfManaged, capabilities_of, client_nodes_of
from splitbrain.contracts.discovery import is_bundled
from splitbrain.contracts.fault import (
    BETWEEN_NODES,
    CLOCK_FAULTS,
    DATA_FAULTS,
    DISK_FAULTS,
    Fault,
    minority_kinds,
)
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.option import split_list
from splitbrain.contracts.services import services_of
from splitbrain.contracts.settings import check_numbers
from splitbrain.contracts.shared_options import (
    NO_CHECK,
    ConsistencyOptions,
    RunOptions,
    TestbedOptions,
)
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import (
    ChangesProgramClocks,
    LimitsTests,
    RunsProcesses,
    provides,
)
from splitbrain.contracts.substrate_traits import substrate_of_option
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.test import Test
from splitbrain.contracts.testbed import TOPOLOGIES, Substrate
from splitbrain.contracts.witness_keys import WitnessPlan
from splitbrain.contracts.workload import Workload
from splitbrain.errors import (
    NotInstalled,
    RequestError,
    SplitbrainError,
    UnknownName,
    Unsupported,
    describe_origin,
)
from splitbrain.harness.generator.lift import lift
from splitbrain.harness.generator.reserved_keys import AvoidingKeys
from splitbrain.masking import UnsetVariable, restore
from splitbrain.nemesis.base import FaultInjector, FaultSet
from splitbrain.nemesis.faults import ALL
from splitbrain.nemesis.faults.clock import beyond_size
from splitbrain.nemesis.packages import fault_packages
from splitbrain.nemesis.triggers.events import DISK_CALL
from splitbrain.results.legacy.specs import RENAMED_OPTIONS
from splitbrain.results.runs import keep_names
from splitbrain.runner import clients
from splitbrain.runner import faults as requirements
from splitbrain.runner.bundled_substrates import substrate_with
from splitbrain.runner.catalog import (
    Catalog,
    builtin,
    make_substrate,
    make_system,
    make_workload,
    reject_foreign_options,
)
from splitbrain.runner.checking.options import Guarantee
from splitbrain.runner.faults import bundled_faults, fault_name
from splitbrain.runner.replica_plan import comparison_plan
from splitbrain.runner.sequences import program_of
from splitbrain.runner.trigger_points import TriggerSupport, trigger_options
from splitbrain.substrates.clocks.client import ClockOptions
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.sim.knobs import SimOptions, clocks_ahead_ms
from splitbrain.systems.binaries import binaries_of, missing_binaries
from splitbrain.systems.client_program.command import has_client_program
from splitbrain.systems.client_program.operations import require_operations
from splitbrain.systems.endpoints import Endpoint
from splitbrain.systems.lifecycle import start_system, validate_system
from splitbrain.systems.requirements import impossible_faults, reject_missing_methods
from splitbrain.systems.sql.database import check_sql_options

_NO_MOUNTS = (
    "this substrate cannot inject disk faults or power loss into this system; use --on local"
)
_NO_CLOCKS = dict.fromkeys(
    CLOCK_FAULTS, "this substrate cannot change the clocks of this system; use --on local"
)


def _with_secrets(spec: TestSpec) -> TestSpec:
    """Read the secrets that a stored run has left out of its options from the environment."""
    try:
        options = {
            name: restore(value) if isinstance(value, str) else value
            for name, value in spec.options.items()
        }
    except UnsetVariable as error:
        raise RequestError(str(error)) from error
    return spec if options == spec.options else msgspec.structs.replace(spec, options=options)


def resolve(spec: TestSpec, catalog: Catalog) -> Test:
    """Validate a spec and create the objects that its test needs.

    Raises:
        UnknownName: a workload, system, substrate, fault, bug or option is unknown.
        RequestError: some settings are invalid or incompatible.
        Unsupported: the system does not support the workload's vocabulary, the substrate cannot
            inject a fault, or the cluster is too small for a fault.
    """
    check_numbers(spec)
    keep_names(spec)
    spec = _with_secrets(spec)
    option_names = spec.options.keys()
    if (options := catalog.stored_options(spec.options)).keys() != spec.options.keys():
        spec = msgspec.structs.replace(spec, options=options)
    catalog.require_substrate(spec.substrate, has_endpoints=spec.has_endpoints)
    check_options(spec, catalog)
    _check_topology(spec)
    _reject_misplaced_options(spec)
    system = make_system(spec, catalog)
    _check_substrate_limits(spec, system)
    reject_foreign_options(option_names, system, catalog)
    _check_failover_time(spec, system)
    faults = requirements.faults_of(spec, system, catalog.families)
    requirements.check_target_options(spec, faults)
    # A workload with its own vocabulary, such as a queue. A recorded run whose locks were made of
    # transactions keeps them.
    if spec.workload in system.vocabularies and (spec.workload, spec.vocabulary) != (
        "lock",
        "txn",
    ):
        spec = msgspec.structs.replace(spec, vocabulary=spec.workload)
    consistency = ConsistencyOptions.given(spec)
    spec = _with_level(spec, system, consistency)
    workload = make_workload(spec, catalog)
    spec = msgspec.structs.replace(spec, vocabulary=workload.vocabulary)
    _require_operations(spec, system, workload, catalog)
    _reject_unused_options(spec, workload, consistency)
    if spec.workload not in catalog.plugin_workloads:  # those may define their own guarantees
        _check_guarantee(spec, system)
    for check in RunOptions.of(spec).check:
        if check != NO_CHECK and check not in instruments_of(system).checks:
            raise Unsupported(
                f"{spec.system} does not support --check {check}; remove the option"
            )
    for bug in spec.bugs:
        if bug not in instruments_of(system).bugs:
            no_bugs = (
                f"{spec.system} has no seeded bugs, and only minitikv comes with them. Remove "
                f"--bug. To configure {spec.system}, use --option NAME=VALUE"
            )
            raise UnknownName("bug", bug, instruments_of(system).bugs, if_empty=no_bugs)
    binaries = binaries_of(spec, system)
    not_installed = _not_installed(system, spec)
    Endpoint.addresses(
        spec
    )  # rejects a password, even if the system has not looked at the addresses
    not_installed = missing_binaries(spec, binaries) or not_installed
    if not_installed is None:
        check_sql_options(spec, system)
    substrate = make_substrate(spec, catalog)
    wanted_kinds = _wanted_kinds(spec, faults, catalog)
    fault_model = system.faults(spec).kinds
    named_kinds = wanted_kinds.union(*(each.kinds for each in _scheduled(spec, faults)))
    has_own_clocks = spec.is_simulated or spec.system == "minitikv"
    if has_own_clocks and ClockOptions.of(spec).clock_method:
        raise RequestError(
            f"option clock-method does not apply to {spec.system} on {spec.substrate}, whose "
            "nodes change their own clocks; remove the option",
            option="clock-method",
        )
    uses_clocks = not CLOCK_FAULTS.isdisjoint(named_kinds)
    available, reasons = abilities_of(spec, system, substrate, catalog, clocks=uses_clocks)
    _reject_unsupported(spec, faults, available, reasons)
    requirements.reject_unsupported_targets(spec, available, reasons)
    client_nodes = tuple(client_nodes_of(system, spec))
    requirements.reject_unsupported_faults(spec, system, faults)
    start_client_proxy = clients.prepare(spec, system, workload, faults)
    waiting = trigger_options(spec, system, substrate, reasons)
    possible_kinds = wanted_kinds & available
    promised_kinds = {
        kind
        for name in system.faults(spec).also
        if name in faults.nemeses
        for kind in faults.nemeses[name].kinds
    }
    outside_model = possible_kinds.difference(fault_model, promised_kinds)
    outside_model |= beyond_size(spec, possible_kinds, fault_model)
    run_options = RunOptions.of(spec)
    log_failures = LogFailures(
        system.server.failure_log_lines,
        system.server.expected_log_lines,
        run_options.expected_log or (),
    )
    allowed_kinds = (available & frozenset(fault_model)) | possible_kinds
    limited_kinds = minority_kinds(fault_model)
    program = None
    if spec.sequences:
        triggers = TriggerSupport(spec, system, substrate, reasons)
        program = program_of(
            spec,
            system,
            catalog,
            faults,
            allowed_kinds,
            sees_disk_calls=triggers.why_impossible(DISK_CALL) is None,
            why_impossible=triggers.why_impossible,
            minority_kinds=limited_kinds,
        )
        needs_calls = any(each.requests for each in program.sequences.values())
        waiting = msgspec.structs.replace(waiting, needs_calls=needs_calls)
    _check_essential_nodes(spec)
    # Raised last, because errors in the test itself take priority
    if not_installed is not None:
        raise not_installed

    has_random_faults = bool(spec.nemesis) and not spec.sequences
    return Test(
        spec=spec,
        workload=_avoiding_witness_keys(workload),
        system=system,
        start_system=start_system,
        substrate=substrate,
        packages=partial(
            fault_packages,
            faults=faults,
            waiting=waiting,
            minority_kinds=limited_kinds & possible_kinds,
            awaits_restarts=has_random_faults,
            program=program,
        ),
        faults=allowed_kinds,
        outside=outside_model,
        named=named_kinds,
        watches_disk=waiting.needs_disk or (program is not None and program.sees_disk_calls),
        watches_calls=waiting.needs_calls,
        serving=client_nodes,
        binaries=binaries,
        served_rest=run_options.served_clients == "rest",
        burst_size=run_options.burst_size,
        has_spare_clients=run_options.spare_clients,
        checks_restarts=run_options.strict_nodes and not spec.is_simulated,
        comparison=comparison_plan(
            spec, system, catalog, leaves_fault_model=bool(outside_model)
        ),
        ends_at_crash=spec.is_simulated and capabilities_of(system).simulates_program,
        log_failures=log_failures,
        start_client_proxy=start_client_proxy,
    )


def _avoiding_witness_keys(workload: Workload) -> Workload:
    plan = workload.witness_keys
    if not isinstance(plan, WitnessPlan) or not plan.reserved or plan.why_not:
        return workload
    final_generator = workload.final_generator
    if final_generator is not None:
        final_generator = AvoidingKeys(lift(final_generator), plan.reserved)
    return msgspec.structs.replace(
        workload,
        generator=AvoidingKeys(lift(workload.generator), plan.reserved),
        final_generator=final_generator,
    )


def _require_operations(
    spec: TestSpec, system: SystemUnderTest, workload: Workload, catalog: Catalog
) -> None:
    """Reject a workload that the system's clients cannot run."""
    needed = (workload.vocabulary, workload.extension or workload.vocabulary)
    if not system.vocabularies and services_of(system, spec):
        raise RequestError(
            f"the stack {spec.system} has no client. Add client=... to it; see docs/guides/stacks.md"
        )
    if missing := [name for name in needed if name not in system.vocabularies]:
        if spec.workload == "kafka":  # it uses ``rpc`` only if its own vocabulary is missing
            missing = ["kafka"]
        alternatives = ", ".join(_workloads_for(spec, system, catalog)) or "a custom workload"
        raise Unsupported(
            f"{spec.system} does not support the workload {spec.workload!r}, which needs "
            f"{missing[0]!r} operations; choose {alternatives}",
            setting="workload",
        )
    reject_missing_methods(system, workload)
    if has_client_program(spec):
        require_operations(spec, workload)


def check_options(spec: TestSpec, catalog: Catalog) -> None:
    """Reject unknown options, invalid values, and simulation-only options on other substrates."""
    for name, value in spec.options.items():
        if name not in catalog.options:
            if qualified := [
                each for each in catalog.options if each.partition(".")[2] == name
            ]:
                raise RequestError(
                    f"unknown option {name!r}; did you mean {' or '.join(qualified)}?"
                )
            raise UnknownName(
                "option",
                name,
                catalog.options,
                loaded=spec.load,
                suggestion=RENAMED_OPTIONS.get(name, ""),
            )
        catalog.options[name].check(name, value)
    clocks_ahead_ms(spec)
    sim_only = sorted(SimOptions.declarations().keys() & spec.options.keys())
    if sim_only and not spec.is_simulated:
        raise Unsupported(
            f"option {sim_only[0]} configures simulated links or clocks, so it is not "
            f"supported on {spec.substrate}; remove the option or use --on sim",
            option=sim_only[0],
        )


def _check_failover_time(spec: TestSpec, system: SystemUnderTest) -> None:
    """Reject a failover time that the verdict would not use."""
    if not RunOptions.of(spec).failover_seconds:
        return
    if len(spec.nodes) < 3 or system.server.sharded or services_of(system, spec):
        raise RequestError(
            "option failover-seconds requires one leader among at least three nodes, and does "
            "not apply to stacks or sharded systems; remove the option",
            option="failover-seconds",
        )


def _check_essential_nodes(spec: TestSpec) -> None:
    for name in split_list(RunOptions.of(spec).essential_nodes or ""):
        if name not in spec.nodes:
            raise UnknownName("node in option essential-nodes", name, spec.nodes)


def _reject_misplaced_options(spec: TestSpec) -> None:
    """Reject the options that require endpoints or another substrate."""
    has_own_servers = spec.has_endpoints or DockerOptions.of(spec).attached
    if RunOptions.of(spec).election_seconds and not has_own_servers:
        raise RequestError(
            "option election-seconds requires --endpoints, --compose or --container; remove the option",
            option="election-seconds",
        )
    for name in spec.options:
        owner = substrate_of_option(name)
        if owner not in (None, spec.substrate) and name in builtin().options:
            raise RequestError(f"option {name} requires --on {owner}", option=name)


def _check_substrate_limits(spec: TestSpec, system: SystemUnderTest) -> None:
    if limits := substrate_with(LimitsTests, spec.substrate):
        limits.reject_unsuitable(spec, is_proxied=system.driver.proxied)


def _check_topology(spec: TestSpec) -> None:
    """Reject a topology that is unknown, has too few nodes, or is not supported by the substrate.

    Raises:
        UnknownName: the topology is unknown.
        RequestError: there are fewer nodes than sites, or a site delay is set without a topology.
        Unsupported: the substrate supports link delays only as temporary faults.
    """
    if not spec.topology:
        if TestbedOptions.given(spec).site_delay_ms is not None:
            raise RequestError(
                "option site-delay-ms requires --topology 3dc, which creates the sites",
                option="site-delay-ms",
            )
        return
    if spec.topology not in TOPOLOGIES:
        raise UnknownName("topology", spec.topology, TOPOLOGIES)
    if not spec.traits.has_permanent_delays:
        raise Unsupported(
            f"--topology {spec.topology} is not supported on {spec.substrate}, which cannot "
            "emulate the latency between sites; use --on sim or --on local"
        )
    if len(spec.nodes) < len(TOPOLOGIES[spec.topology]):
        raise RequestError(
            f"--topology {spec.topology} needs at least one node per site, but the test has "
            f"only {len(spec.nodes)}; raise --nodes to {len(TOPOLOGIES[spec.topology])} or "
            "more",
            setting="topology",
        )


def _with_level(spec: TestSpec, system: SystemUnderTest, given: ConsistencyOptions) -> TestSpec:
    """Add the isolation level to check, and whether the system reports timestamps, to the spec.

    Raises:
        RequestError: the system does not offer the requested isolation level.
        UnknownName: the level to check is unknown.
    """
    isolation = given.isolation
    if isolation is not None and isolation not in system.driver.isolation_levels:
        raise RequestError(
            f"option isolation={isolation} is invalid, because {spec.system} supports "
            f"{', '.join(system.driver.isolation_levels) or 'no isolation levels'}",
            option="isolation",
        )
    level = ""
    vocabulary = "objects" if spec.workload == "listing" else spec.workload
    if given.level is not None or {"txn", vocabulary} & system.vocabularies:
        from splitbrain.checkers.isolation.levels import level_of, with_canonical_name

        if given.level is not None:
            level = level_of(given.level)
        elif promised := system.consistency(spec):
            level = with_canonical_name(promised)
    elif spec.workload == "register" and system.consistency(spec) == "read-after-write":
        level = "read-after-write"
    timestamps = system.driver.timestamps or "txn" not in system.vocabularies
    return msgspec.structs.replace(spec, level=level, timestamps=timestamps)


def _check_guarantee(spec: TestSpec, system: SystemUnderTest) -> None:
    """Raise RequestError if a plugin declares an unknown guarantee, even if this test ignores it."""
    if isinstance(system, SelfManaged) or is_bundled(type(system).consistency):
        return
    promised = system.consistency(spec)
    others = (*get_args(Guarantee), "eventual", "read-after-write")
    if not promised or promised in others:
        return
    from splitbrain.checkers.isolation.levels import level_of  # loads numpy

    try:
        level_of(str(promised))
    except UnknownName:
        raise RequestError(
            f"the consistency method of {describe_origin(type(system))} returned {promised!r}, "
            "which is not a known guarantee. Return an isolation level from "
            f'docs/concepts/isolation.md, one of {", ".join(others)}, or "" for the default'
        ) from None


def _reject_unused_options(
    spec: TestSpec, workload: Workload, given: ConsistencyOptions
) -> None:
    """Raise RequestError if an option applies to operations that the workload does not have."""
    if given.level is not None and workload.vocabulary != "txn":
        raise RequestError(
            f"--level applies only to transactions, but the {spec.workload} workload has "
            "none; remove --level",
            setting="level",
        )
    if given.read_from == "stale" and not workload.stale:
        raise RequestError(
            f"option read-from=stale does not apply to the {spec.workload} workload, which "
            "never reads old versions of a key; use the snapshot-reads or versioned workload",
            option="read-from",
        )


def _workloads_for(spec: TestSpec, system: SystemUnderTest, catalog: Catalog) -> Iterator[str]:
    """Yield the names of the workloads that the system supports."""
    for name in catalog.workloads:
        bare_spec = TestSpec(workload=name, system=spec.system, load=spec.load)
        try:
            if has_client_program(spec):
                vocabulary = name if name in system.vocabularies else ""
                own_spec = msgspec.structs.replace(
                    spec, workload=name, vocabulary=vocabulary, level=""
                )
                workload = make_workload(own_spec, catalog)
                require_operations(own_spec, workload)
            else:
                workload = make_workload(bare_spec, catalog)
        except SplitbrainError:  # the workload requires options, or the program cannot run it
            continue
        if {name, workload.extension or workload.vocabulary} & system.vocabularies:
            yield name


def _not_installed(system: SystemUnderTest, spec: TestSpec) -> NotInstalled | None:
    """Let the system validate the spec.

    Return the error instead of raising it if it is NotInstalled.
    """
    try:
        validate_system(system, spec)
    except NotInstalled as error:
        return error
    return None


def _wanted_kinds(spec: TestSpec, faults: FaultSet, catalog: Catalog) -> frozenset[Fault]:
    kinds: set[Fault] = set()
    for name in spec.nemesis:
        if name not in faults.nemeses:
            if name in requirements.described_faults(builtin().systems).nemeses:
                raise Unsupported(
                    f"fault {name!r} is a maintenance action that {spec.system} does not "
                    "declare. See docs/reference/routine-operations.md"
                )
            names = [*faults.nemeses, "all", "none"]
            raise catalog.unknown("fault", name, names)
        kinds |= faults.nemeses[name].kinds
    return frozenset(kinds | {Fault.ONE_WAY} if requirements.wants_one_way(spec) else kinds)


def _scheduled(spec: TestSpec, faults: FaultSet) -> list[type[FaultInjector]]:
    """Return the injector of each scheduled start or stop."""
    names = map(fault_name, spec.schedule)
    return [faults.injectors[name] for name in names if name in faults.injectors]


def _reject_unsupported(
    spec: TestSpec, faults: FaultSet, available: frozenset[Fault], reasons: Mapping[Fault, str]
) -> None:
    """Reject a topology, a scheduled fault or a nemesis that the substrate does not support.

    A nemesis with several fault kinds is accepted if at least one is supported, and injects only
    those.
    """
    if spec.topology and Fault.DELAY not in available:
        raise Unsupported(
            f"--topology {spec.topology} is not supported for {spec.system} on "
            f"{spec.substrate}, because the links between its nodes cannot be delayed; "
            "remove --topology"
        )
    for name in spec.nemesis:
        kinds = faults.nemeses[name].kinds
        if kinds and not kinds & available:
            reason = reasons[min(kinds)]
            raise Unsupported(f"fault {name!r} is not supported on {spec.substrate}: {reason}")
    for fault in spec.schedule:
        injector = faults.injectors.get(fault_name(fault))
        if injector is None and fault.f != "heal-all":
            start_names = [f"start-{name}" for name in faults.injectors]
            raise UnknownName("scheduled fault", fault.f, start_names, loaded=spec.load)
        if injector and injector.kind and injector.kind not in available:
            reason = reasons[injector.kind]
            raise Unsupported(
                f"scheduled fault {fault.f!r} is not supported on {spec.substrate}: {reason}",
                setting="faults",
            )


def abilities(
    catalog: Catalog,
    substrate: Substrate,
    excluded: Mapping[Fault, str],
    model: Collection[Fault] = DATA_FAULTS,
) -> tuple[frozenset[Fault], Mapping[Fault, str]]:
    """Return the fault kinds that a substrate supports, and a reason for each unsupported kind.

    Both error messages and ``doctor`` use these reasons.

    Args:
        catalog: provides the nemeses. A kind that no nemesis injects is unsupported.
        excluded: the kinds that the test itself rules out, with the reasons.
        model: the system's fault model. Its data-damaging kinds also require partitions, because
            the damaged node is isolated.
    """
    nemeses = (*bundled_faults("").nemeses.values(), *catalog.families.values())
    # ONE_WAY is a partition shape, so no nemesis lists it as a kind.
    known_kinds = frozenset({Fault.ONE_WAY}).union(*(each.kinds for each in nemeses))
    available = (substrate.supports & known_kinds) - excluded.keys()
    reasons = dict.fromkeys(Fault, "this version of splitbrain has no fault of this kind")
    reasons |= dict.fromkeys(known_kinds, "this substrate cannot inject it")
    reasons |= {
        Fault.ONE_WAY: "one-way partitions are not available; choose a symmetric partition shape",
        Fault.STALE: "only the simulator can hold back individual messages for seconds; use --on sim",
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
    spec: TestSpec,
    system: SystemUnderTest,
    substrate: Substrate,
    catalog: Catalog,
    *,
    clocks: bool = True,
) -> tuple[frozenset[Fault], Mapping[Fault, str]]:
    """Return the ``abilities`` of a test, minus the faults that its system or settings rule out.

    Args:
        clocks: whether to test if a program's clocks can be changed, which starts a process.
    """
    excluded = {**substrate.impossible(spec), **impossible_faults(system, spec)}
    if capabilities_of(system).is_external and not spec.is_simulated:
        reason: str | None = _NO_MOUNTS
        if provides(substrate, RunsProcesses):
            reason = substrate.why_no_mounts(spec)
        if reason is not None:
            excluded = {**dict.fromkeys(DISK_FAULTS | {Fault.POWER}, reason), **excluded}
        if clocks and provides(substrate, ChangesProgramClocks):
            excluded = {**substrate.impossible_clock_faults(spec), **excluded}
        elif clocks:
            excluded = {**_NO_CLOCKS, **excluded}
    return abilities(catalog, substrate, excluded, system.faults(spec).kinds)


def inside_model(
    spec: TestSpec,
    catalog: Catalog,
    packages: Mapping[str, frozenset[Fault]] | None = None,
    *,
    system: SystemUnderTest | None = None,
) -> tuple[str, ...]:
    """Expand ``--nemesis all`` to every supported nemesis that is within the system's fault model.

    Link faults are omitted for a single node, which has no links to other nodes.

    Args:
        packages: the candidate nemeses with their fault kinds. By default, these are the faults in
            ``ALL``, followed by those in the system's ``FaultModel.also``.
        system: the spec's system, if it has already been created.
    """
    system = system or make_system(spec, catalog)
    available, _ = abilities_of(spec, system, make_substrate(spec, catalog), catalog)
    inside_kinds = available & frozenset(system.faults(spec).kinds)
    if len(spec.nodes) == 1:
        inside_kinds -= BETWEEN_NODES
    if packages is not None:
        return tuple(name for name, kinds in packages.items() if kinds & inside_kinds)
    names = [name for name in ALL if bundled_faults("").nemeses[name].kinds & inside_kinds]
    return tuple(dict.fromkeys((*names, *promised_faults(spec, catalog, system))))


def promised_faults(
    spec: TestSpec, catalog: Catalog, system: SystemUnderTest
) -> requirements.Faults:
    """Return the faults in ``FaultModel.also`` that this test and its substrate support."""
    if not requirements.promised_names(spec, system):
        return {}
    spec = msgspec.structs.replace(spec, vocabulary=make_workload(spec, catalog).vocabulary)
    available, _ = abilities_of(spec, system, make_substrate(spec, catalog), catalog)
    faults = requirements.further_faults(
        spec, system, catalog.families, is_plugin=spec.system in catalog.plugin_systems
    )
    return {
        name: fault
        for name, fault in faults.items()
        if not fault.kinds or fault.kinds & available
    }
