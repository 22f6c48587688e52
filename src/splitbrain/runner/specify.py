"""Converts the arguments of ``splitbrain run`` to a TestSpec, and a TestSpec back to a command."""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.contracts.capabilities import client_nodes_of, takes_endpoints
from splitbrain.contracts.durations import duration_as_number, unit_of_option
from splitbrain.contracts.endpoint_hosts import addresses_in
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.option import INTERNAL_NAMES, split_list
from splitbrain.contracts.services import Composite, services_of
from splitbrain.contracts.settings import DEFAULTS, SETTINGS
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, TestSpec
from splitbrain.contracts.substrate_capabilities import FindsNodes, FindsPorts, provides
from splitbrain.contracts.substrate_traits import traits_of
from splitbrain.contracts.system import SystemUnderTest, election_s_of
from splitbrain.env.platforms import is_linux
from splitbrain.errors import RequestError
from splitbrain.masking import masked_command
from splitbrain.nemesis.rotation import RotationOptions
from splitbrain.nemesis.sequence_options import SequenceOptions
from splitbrain.runner.catalog import Catalog, make_system, reject_foreign_options, with_variant
from splitbrain.runner.faults import system_faults
from splitbrain.runner.resolve import inside_model, resolve
from splitbrain.runner.sequence_selection import with_sequences
from splitbrain.runner.system_choice import with_file_settings
from splitbrain.runner.trigger_points import reject_idle_triggers
from splitbrain.substrates.docker.options import (
    DockerOptions,
    reject_unused_services,
    require_compose_files,
)
from splitbrain.substrates.kubernetes.options import KubernetesOptions
from splitbrain.substrates.ssh.hosts import choose_hosts
from splitbrain.systems.client_program.command import with_declared_operations

_POD_SETTINGS = ("context", "namespace", "selector", "statefulset")
_FLAGS_OF_OPTIONS = {
    "containers": "--container",
    "hosts": "--node or --hosts",
    "proxies": "--endpoints",
}
"""The flags that set an option of another name."""
_RESTARTS_PER_PLAY = 3


def make_spec(settings: Mapping[str, Any], catalog: Catalog) -> TestSpec:
    """Build the spec of a test, with a random seed if none is given.

    Args:
        settings: values keyed as in ``SETTINGS``. Missing settings get their defaults.

    Raises:
        RequestError: a value is invalid, or a name is unknown.
        Unsupported: a fault in the schedule is not supported.
    """
    values = {**DEFAULTS, **with_file_settings(settings, catalog)}
    if values["endpoints"] and values["client_program"]:
        if values["system"] not in (DEFAULTS["system"], "client-program"):
            raise RequestError(
                f"--system {values['system']} cannot be used with both --client-program and "
                "--endpoints, because the client program connects to the endpoints itself; "
                "remove --system",
                setting="system",
            )
        values["system"] = "client-program"
    given_options = options_of(values["options"])
    options = with_numeric_durations(catalog.stored_options(given_options), catalog)
    require_platform_for(values, catalog)
    flags = {
        "client-program": values["client_program"],
        "check": ",".join(values["checks"]),
        "level": values["level"],
    }
    flag_options = _location_options(values, catalog) | _pod_options(values)
    flag_options |= {name: value for name, value in flags.items() if value}
    _reject_conflicts(flag_options, options)
    options |= flag_options
    existing_nodes = _existing_nodes(options, values, catalog)
    # With --endpoints, each address counts as one node.
    node_count = len(addresses_in(RunOptions.of(options).endpoints or "")) or values["nodes"]
    if node_count < 1:
        raise RequestError(
            f"invalid value {node_count} for --nodes: expected at least 1", setting="nodes"
        )
    nodes = existing_nodes or tuple(f"n{number + 1}" for number in range(node_count))
    spec = TestSpec(
        workload=values["workload"],
        topology=values["topology"] or "",
        system=values["system"],
        substrate=values["on"],
        nodes=nodes,
        concurrency=concurrency_of(values["concurrency"], len(nodes)),
        rate_hz=values["rate"],
        time_limit_s=values["time_limit"],
        nemesis_interval_s=values["nemesis_interval"],
        seed=secrets.randbelow(1_000_000) if values["seed"] is None else values["seed"],
        bugs=tuple(dict.fromkeys(values["bugs"])),
        options=options,
        load=values["load"],
    )
    # Create the system first, so that an unknown system is reported before an unknown schedule.
    spec = with_variant(spec, catalog)
    if file_options := file_options_of(spec, catalog):
        spec = msgspec.structs.replace(spec, file_options=file_options)
    reject_unused_services(DockerOptions.of(spec))
    spec = with_declared_operations(spec)
    spec, system = _with_system(
        spec, catalog, values["concurrency"], exists=bool(existing_nodes)
    )
    reject_foreign_options(given_options, system, catalog)
    spec = with_checks(spec, system)
    if _names_random_faults(values["faults"], system, catalog):
        given_names = (*faults_of(values["nemesis"]), *faults_of(values["faults"]))
        values["nemesis"], values["faults"] = ",".join(given_names), None
    spec = _with_faults(spec, values, catalog, system)
    if spec.traits.delays.restart_s and "time_limit" not in settings:
        spec = _with_time_for_each_fault(spec, system)
    if values["operations"] is not None:
        from splitbrain.runner.script import find_operations

        operations = find_operations(values["operations"], resolve(spec, catalog).workload)
        workers = 1 + max(operation.worker for operation in operations)
        spec = msgspec.structs.replace(
            spec, operations=operations, concurrency=max(spec.concurrency, workers)
        )
    if values["faults"] is None:
        if values["skip_unsupported"]:
            raise RequestError(
                "--skip-unsupported applies only to a fault schedule; add --faults FILE, or "
                "remove --skip-unsupported",
                setting="skip-unsupported",
            )
        reject_idle_triggers(spec)
        return spec
    from splitbrain.runner.schedule import find_schedule, fit_schedule, recorded_ready_ns

    schedule = find_schedule(values["faults"], system)
    script = values["operations"]
    ready_ns = recorded_ready_ns(Path(script)) if isinstance(script, str | Path) else None
    scheduled, left_out = fit_schedule(
        schedule,
        resolve(spec, catalog),
        catalog,
        skip=values["skip_unsupported"],
        script_ready_ns=ready_ns,
    )
    return msgspec.structs.replace(spec, schedule=scheduled, left_out=left_out)


def file_options_of(spec: TestSpec, catalog: Catalog) -> dict[str, Scalar]:
    """Return the options that the spec's system file sets, if it has one, as a spec stores them."""
    given = {"system": spec.system, "containers": DockerOptions.of(spec).containers}
    settings = with_file_settings(given, catalog)
    options = with_numeric_durations(options_of(settings.get("options", {})), catalog)
    for name in ("client_program", "compose"):
        if name in settings:
            options[name.replace("_", "-")] = settings[name]
    return options


def _reject_conflicts(
    flag_options: Mapping[str, Scalar], options: Mapping[str, Scalar]
) -> None:
    """Raise RequestError if ``--option`` gives another value to an option that a flag sets."""
    for name, value in flag_options.items():
        if name not in options or options[name] == _scalar(str(value)):
            continue
        if set(split_list(str(options[name]))) == set(split_list(str(value))):
            continue
        flag = _FLAGS_OF_OPTIONS.get(name, f"--{name.rpartition('.')[2]}")
        raise RequestError(f"{flag} conflicts with the option {name}; remove one of them")


def _with_system(
    spec: TestSpec, catalog: Catalog, concurrency: int | str, *, exists: bool
) -> tuple[TestSpec, SystemUnderTest]:
    """Create the system, and let it adjust the nodes. ``exists`` is true for containers and hosts."""
    system = make_system(spec, catalog)
    if isinstance(system, Composite):
        spec = msgspec.structs.replace(spec, nodes=system.select_nodes(spec))
        system = make_system(spec, catalog)
        workers = concurrency_of(concurrency, len(client_nodes_of(system, spec)))
        spec = msgspec.structs.replace(spec, concurrency=workers)
    elif not exists:
        spec = msgspec.structs.replace(
            spec, nodes=(*spec.nodes, *instruments_of(system).further_nodes(spec))
        )
    if not exists:
        return spec, system
    substrate = catalog.substrates[spec.substrate]()
    if provides(substrate, FindsPorts):
        substrate.require_ports(
            spec, client_nodes_of(system, spec) if services_of(system, spec) else spec.nodes
        )
    return spec, system


def _names_random_faults(source: Any, system: SystemUnderTest, catalog: Catalog) -> bool:
    """Return whether ``--faults`` lists fault names like ``--nemesis``, instead of a schedule."""
    if not isinstance(source, str) or Path(source).is_file():
        return False
    with suppress(KeyError):
        instruments_of(system).schedule(source)
        return False
    known = {"all", "none", *system_faults(system, foreign=True).nemeses, *catalog.families}
    return not known.isdisjoint(split_list(source))


def _with_faults(
    spec: TestSpec, values: Mapping[str, Any], catalog: Catalog, system: SystemUnderTest
) -> TestSpec:
    """Apply ``--nemesis`` and ``--sequence``."""
    if not values["sequences"]:
        for name in SequenceOptions.declarations():
            if name in spec.options:
                raise RequestError(
                    f"option {name} requires --sequence; remove the option", option=name
                )
    faults = faults_of(values["nemesis"])
    if sequences := split_list(",".join(values["sequences"])):
        spec = with_sequences(spec, sequences, faults, catalog)
        faults = spec.nemesis
    elif "all" in faults:
        named_faults = tuple(name for name in faults if name != "all")
        spec, possible_faults = _all_faults(spec, catalog, system)
        required_option = RotationOptions.named(
            required_faults=",".join(named_faults) or "none"
        )
        spec = msgspec.structs.replace(spec, options={**required_option, **spec.options})
        faults = possible_faults + named_faults
    spec = msgspec.structs.replace(spec, nemesis=tuple(dict.fromkeys(faults)))
    for name in RotationOptions.of(spec).required or ():
        if name not in spec.nemesis:
            raise RequestError(
                f"option required-faults lists the fault {name}, which is not enabled; add "
                f"{name} to --nemesis",
                option="required-faults",
            )
    return spec


def _all_faults(
    spec: TestSpec, catalog: Catalog, system: SystemUnderTest
) -> tuple[TestSpec, tuple[str, ...]]:
    """Expand ``all`` to a list of faults, and return it with the possibly adjusted spec.

    If sparing the leader makes more faults possible, the returned spec targets only followers.
    """
    faults = inside_model(spec, catalog, system=system)
    if RotationOptions.given(spec).targets is not None or len(spec.nodes) == 1:
        return spec, faults
    sparing_spec = msgspec.structs.replace(
        spec, options={**spec.options, **RotationOptions.named(targets="follower")}
    )
    follower_faults = inside_model(sparing_spec, catalog, system=system)
    if len(follower_faults) > len(faults):
        return sparing_spec, follower_faults
    return spec, faults


def require_platform_for(settings: Mapping[str, Any], catalog: Catalog) -> None:
    """Raise Unsupported if the substrate in these settings requires another operating system."""
    if is_linux():
        return
    draft = TestSpec(workload="", options=options_of(settings.get("options", {})))
    has_endpoints = bool(settings.get("endpoints")) or draft.has_endpoints
    catalog.require_substrate(settings["on"], has_endpoints=has_endpoints)


def _location_options(values: Mapping[str, Any], catalog: Catalog) -> dict[str, str | bool]:
    """Return the options that describe existing containers, hosts and endpoints.

    Raises:
        RequestError: hosts are malformed, not confirmed as the user's, or given without ``--on
            ssh``, or the system does not support endpoints.
    """
    options: dict[str, str | bool] = {}
    if values["compose"] == "":  # for example, from a shell variable that is not set
        raise RequestError(
            "--compose is empty. Pass the name of a running project, or omit it",
            setting="compose",
        )
    if values["compose"]:
        options["compose"] = values["compose"]
    if values["containers"]:
        options["containers"] = ",".join(values["containers"])
    hosts, file, is_owner = values["hosts"], values["hosts_file"], values["own"]
    if (hosts or file or is_owner) and "hosts" not in traits_of(values["on"]).node_settings:
        raise RequestError(
            "--node, --hosts and --yes-i-own-these-hosts require --on ssh", setting="node"
        )
    if hosts or file:
        options["hosts"] = choose_hosts(hosts, file, own=is_owner)
    if not values["endpoints"]:
        return options
    if values["system"] not in catalog.systems:
        raise catalog.unknown("system", values["system"], catalog.systems)
    if not takes_endpoints(catalog.systems[values["system"]]):
        supporting_systems = [
            name for name, make in catalog.systems.items() if takes_endpoints(make)
        ]
        default = " (the default system)" if values["system"] == DEFAULTS["system"] else ""
        raise RequestError(
            f"--endpoints is not supported for {values['system']}{default}; use --system "
            f"with one of {', '.join(supporting_systems)}",
            setting="endpoints",
        )
    if values["topology"]:
        raise RequestError(
            "--topology cannot be used with --endpoints, because splitbrain cannot change "
            "the layout of an existing cluster; remove one of them",
            setting="topology",
        )
    # No network faults are injected into an existing cluster, so proxies are not needed.
    return {**options, "endpoints": str(values["endpoints"]), "proxies": False}


def _pod_options(values: Mapping[str, Any]) -> dict[str, str]:
    """Return the options that select pods, or raise RequestError if they cannot apply."""
    flags = {name: values[name] for name in _POD_SETTINGS if values[name] is not None}
    if flags and "selector" not in traits_of(values["on"]).node_settings:
        raise RequestError(
            f"--{next(iter(flags))} requires --on kubernetes", setting=next(iter(flags))
        )
    return KubernetesOptions.named(**flags)


def _with_time_for_each_fault(spec: TestSpec, system: SystemUnderTest) -> TestSpec:
    """Extend the default time limit, which is too short if the substrate restarts nodes slowly."""
    interval_s = spec.nemesis_interval_s or 5 * election_s_of(system, spec)
    restarts = _RESTARTS_PER_PLAY if spec.sequences else 1
    each_s = 2 * (interval_s + restarts * spec.traits.delays.restart_s)
    needed_s = len(spec.sequences or spec.nemesis) * each_s
    return msgspec.structs.replace(spec, time_limit_s=max(spec.time_limit_s, needed_s))


def _existing_nodes(
    options: Mapping[str, Any], values: Mapping[str, Any], catalog: Catalog
) -> tuple[str, ...]:
    """Return the names of existing containers or hosts, or () if the test creates its own nodes.

    Raises:
        RequestError: they do not match ``--on``, or their number differs from ``--nodes``.
        HostError: the Docker engine is unreachable, or the containers cannot be used as nodes.
    """
    node_settings = traits_of(values["on"]).node_settings
    docker = DockerOptions.given(options)
    require_compose_files(docker)
    has_containers = docker.compose is not None or docker.containers is not None
    if has_containers and "containers" not in node_settings:
        raise RequestError(
            f"--compose and --container require --on docker, not --on {values['on']}",
            setting="compose",
        )
    if not node_settings:
        return ()
    substrate = catalog.substrates[values["on"]]()
    if not provides(substrate, FindsNodes):
        return ()
    names = substrate.existing_nodes(options)
    if names is None:
        return ()
    if values["nodes"] not in (len(names), DEFAULTS["nodes"]):
        noun = substrate.nodes_noun
        raise RequestError(
            f"--nodes {values['nodes']} does not match the number of {noun} ({len(names)}). "
            f"Remove --nodes, because the number of {noun} determines the number of nodes",
            setting="nodes",
        )
    return names


def with_checks(spec: TestSpec, system: SystemUnderTest) -> TestSpec:
    """Enable all of the system's final checks, unless the spec already selects checks.

    The checks compare nodes with each other, so they need at least two nodes.
    """
    checks = sorted(instruments_of(system).checks)
    if not checks or RunOptions.given(spec).check is not None or len(spec.nodes) < 2:
        return spec
    options = {**spec.options, **RunOptions.named(check=",".join(checks))}
    return msgspec.structs.replace(spec, options=options)


def faults_of(text: str, source: str = "--nemesis") -> tuple[str, ...]:
    """Split the value of ``--nemesis`` into fault names. An error names the ``source``.

    >>> faults_of("partition, kill"), faults_of("none")
    (('partition', 'kill'), ())
    """
    names = split_list(text)
    if "none" not in names:
        return names
    if len(names) > 1:
        raise RequestError(
            f"invalid value {text!r} for {source}: 'none' cannot be combined with other faults",
            setting="nemesis",
        )
    return ()


def options_of(assignments: Sequence[str] | Mapping[str, object]) -> dict[str, Scalar]:
    """Parse option assignments, converting values that look like numbers or booleans.

    >>> options_of(["keys=3", "scale=0.5", "proxies=false", "read-from=leader"])
    {'keys': 3, 'scale': 0.5, 'proxies': False, 'read-from': 'leader'}
    >>> options_of({"keys": "3"})
    {'keys': 3}
    """
    if isinstance(assignments, Mapping):
        assignments = [f"{name}={value}" for name, value in assignments.items()]
    options: dict[str, Scalar] = {}
    for pair in assignments:
        name, equals, value = pair.partition("=")
        if not equals or not name or not value:
            raise RequestError(f"invalid value {pair!r} for --option: expected NAME=VALUE")
        options[name] = _scalar(value)
    return options


def with_numeric_durations(
    options: Mapping[str, Scalar], catalog: Catalog
) -> dict[str, Scalar]:
    """Convert the built-in options that are durations with units, such as ``op-timeout=500ms``.

    An option that a plugin declares keeps its text, because the plugin may parse it differently.
    """
    converted = dict(options)
    for name, value in options.items():
        unit = unit_of_option(name)
        if unit is None or not isinstance(value, str) or name in catalog.plugin_options:
            continue
        number = duration_as_number(value, unit)
        if isinstance(number, float):
            converted[name] = int(number) if number.is_integer() else number
    return converted


def _scalar(text: str) -> Scalar:
    for kind in (int, float):
        try:
            return kind(text)
        except ValueError:
            continue
    return {"true": True, "false": False}.get(text.lower(), text)


def concurrency_of(value: int | str, nodes: int) -> int:
    """Parse the number of workers, which can be a multiple of the number of nodes.

    >>> concurrency_of(10, 5), concurrency_of("2n", 5)
    (10, 10)
    """
    text = str(value)
    number = text.removesuffix("n")
    if not (number.isascii() and number.isdigit()) or not 0 < int(number[:7]) <= 100_000:
        raise RequestError(
            f"invalid value {text!r} for --concurrency: expected an integer from 1 to "
            "100000, or a multiple of the node count such as 2n",
            setting="concurrency",
        )
    return int(number) * (nodes if text.endswith("n") else 1)


def rerun_command(spec: TestSpec, system: SystemUnderTest, directory: Path) -> str:
    """Return the command that runs the spec again.

    The command reads scripted operations from the run's spec.json. It also reads the fault schedule
    from there, unless the schedule is bundled with the system.
    """
    default = TestSpec(workload="")
    parts = ["splitbrain", "run", spec.workload, "--on", spec.substrate]
    if spec.system != default.system:
        parts += ["--system", spec.system]
    added_nodes = instruments_of(system).further_nodes(spec)
    nodes = tuple(name for name in spec.nodes if name not in added_nodes)
    if nodes != default.nodes and not services_of(system, spec):
        parts += ["--nodes", str(len(nodes))]
    if spec.topology:
        parts += ["--topology", spec.topology]
    if spec.sequences:
        parts += ["--sequence", ",".join(spec.sequences)]
    if spec.nemesis:
        parts += ["--nemesis", ",".join(spec.nemesis)]
    if spec.concurrency != default.concurrency:
        parts += ["--concurrency", str(spec.concurrency)]
    for setting in SETTINGS.values():
        if setting.field:
            value = getattr(spec, setting.field)
            if value != setting.default or setting.name == "time_limit":
                parts += [setting.flag, _number(value)]
    for bug in spec.bugs:
        parts += ["--bug", bug]
    parts += _script_flags(spec, system, directory)
    parts += _option_flags(spec, system)
    for path in spec.load:
        parts += ["--load", path]
    parts += ["--seed", str(spec.seed)]
    return masked_command(parts)


def _script_flags(spec: TestSpec, system: SystemUnderTest, directory: Path) -> list[str]:
    """Return the flags for scheduled faults and scripted operations."""
    parts = []
    spec_path = str(directory / "spec.json")
    if spec.schedule or spec.left_out:
        shipped_names = dict.fromkeys(
            bug.schedule for bug in instruments_of(system).bugs.values() if bug.schedule
        )
        names = (
            name
            for name in shipped_names
            if tuple(instruments_of(system).schedule(name)) == spec.schedule
        )
        parts += ["--faults", next(names, spec_path)]
    if spec.operations:
        parts += ["--operations", spec_path]
    return parts


def _option_flags(spec: TestSpec, system: SystemUnderTest) -> list[str]:
    """Return the flags for the options that differ from their defaults."""
    default_options = with_checks(msgspec.structs.replace(spec, options={}), system).options
    parts = []
    for name, value in sorted(spec.options.items()):
        if name in INTERNAL_NAMES and not _affects_the_run(name, value):
            continue
        if name not in default_options or default_options[name] != value:
            text = str(value).lower() if isinstance(value, bool) else str(value)
            parts += ["--option", f"{name}={text}"]
    return parts


def _affects_the_run(internal_name: str, value: Scalar) -> bool:
    """Variant 0 and no crash points are the defaults, and a client is checked before the run."""
    return bool(value) and internal_name in SequenceOptions.declarations()


def _number(value: float) -> str:
    """Format a number at full precision, without a trailing ``.0``.

    >>> _number(60.0), _number(0.1), _number(1234567.5)
    ('60', '0.1', '1234567.5')
    """
    return str(int(value)) if value == int(value) else repr(value)
