"""Rejects the tests that a system, its existing servers or this machine cannot run.

Existing servers may hold data that matters. A test on them is rejected before it starts if the
system's declarations show that it could overwrite that data, or could not delete its own.
"""

from __future__ import annotations

import importlib
import inspect
import re
from collections.abc import Mapping, Sequence
from typing import Final

from splitbrain.contracts.capabilities import SelfManaged, capabilities_of
from splitbrain.contracts.clients import SERVER_ADDRESS
from splitbrain.contracts.declarations import Server
from splitbrain.contracts.deployment import (
    Cleanup,
    Deployment,
    Namespace,
    Sessions,
    client_factory,
    routes_connections,
)
from splitbrain.contracts.fault import BETWEEN_NODES, Fault
from splitbrain.contracts.services import Composite
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_traits import substrates_with
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.variation import reject_unused_settings
from splitbrain.contracts.workload import METHODS, Workload
from splitbrain.env.install_hints import missing_package, outdated_package
from splitbrain.errors import NotInstalled, RequestError, Unsupported, describe_origin
from splitbrain.substrates.clocks.client import impossible_as_nobody
from splitbrain.systems.client_program.command import has_client_program
from splitbrain.systems.cluster import prefixes_transactions
from splitbrain.systems.endpoints import Endpoint
from splitbrain.systems.installation import Installation
from splitbrain.systems.programs import has_same_addresses

_VERIFIED_TLS: Final = re.compile(
    r"^(https|wss|rediss|amqps|grpcs|tls)://|=verify[-_](full|identity)", re.IGNORECASE
)
_KEYLESS_WORKLOADS: Final = ("broadcast", "g-set", "g-counter", "pn-counter")
"""The ``rpc`` workloads that change a system's only set or counter."""


def validate_deployment(system: SystemUnderTest, spec: TestSpec) -> None:
    """Apply the rules for all systems with a ``Deployment``, and the system's own ``validate``.

    Raises:
        RequestError: an option or an address is invalid.
        Unsupported: the substrate or a requested fault is not supported.
        NotInstalled: the driver or the server is missing.
    """
    capabilities = capabilities_of(system)
    kind = system.Deployment
    reject_unused_settings(system.variations, spec)
    is_started = capabilities.has_program and not spec.has_endpoints
    # Unless the deployment confines them, transactions could overwrite existing data.
    is_unconfined = spec.vocabulary == "txn" and not prefixes_transactions(kind)
    if is_started:
        may_overwrite = is_unconfined and not has_client_program(spec)  # its keys get a prefix
        if issubclass(kind, Namespace) or system.driver.login or may_overwrite:
            reject_existing_containers(spec, system.name)
        require_simulator(system, spec, is_allowed=capabilities.simulates_program)
    system.timeouts(spec)  # rejects the settings that it cannot parse
    require_packages(system.driver.requires)
    system.validate(spec)
    if is_started:
        require_server(system, spec)
    elif spec.has_endpoints or capabilities.is_external:
        _validate_endpoints(system, spec, is_unconfined=is_unconfined)


def _validate_endpoints(
    system: SystemUnderTest, spec: TestSpec, *, is_unconfined: bool
) -> None:
    kind = system.Deployment
    addresses = required_addresses(spec)
    has_namespace = issubclass(kind, Namespace)
    leaves_namespace = has_namespace and not issubclass(kind, Cleanup)
    if not capabilities_of(system).takes_endpoints or leaves_namespace:
        raise RequestError(
            f"system {system.name!r} cannot be used with --endpoints, because it could not "
            "delete the test's data. Define the method drop_namespace(self) in its Deployment."
        )
    is_keyless = spec.workload in _KEYLESS_WORKLOADS and not has_client_program(spec)
    if spec.vocabulary == "rpc" and is_keyless and not has_namespace:
        raise Unsupported(
            f"the workload {spec.workload!r} would change existing data, because its requests have "
            "no key that could take the run's prefix. Define create_namespace and drop_namespace "
            f"in the Deployment of {system.name}; see docs/reference/systems.md",
            setting="workload",
        )
    client = client_factory(system, "txn")
    is_interactive = inspect.isclass(client) and {"whole", "transact_rows"}.isdisjoint(
        dir(client)
    )
    if is_unconfined and is_interactive and not has_namespace:
        raise Unsupported(
            f"the transactions of {system.name} could overwrite data on existing servers. Define "
            "create_namespace and drop_namespace in its Deployment; see docs/reference/systems.md"
        )
    gets_local_ports = (
        spec.traits.relays_clients and system.driver.proxied and not routes_connections(kind)
    )
    if gets_local_ports or not issubclass(kind, Sessions):
        reject_unproxied(spec, addresses)
    reject_faults(spec)
    if not issubclass(kind, Sessions) and kind.open_client is Deployment.open_client:
        _validate_plain_client(system, spec)


def _validate_plain_client(system: SystemUnderTest, spec: TestSpec) -> None:
    """Reject a ``client`` that would overwrite existing data, or could not delete the test's."""
    kind = system.Deployment
    client = client_factory(system, spec.vocabulary)
    if client is None:  # a client program replaces it
        return
    if issubclass(kind, Namespace):
        raise RequestError(
            f"system {system.name!r} could overwrite data on existing servers, because its "
            "Deployment defines create_namespace but does not pass the namespace to the clients. "
            "Define open_client(self, address, vocabulary) and use self.namespace in it, or "
            "remove create_namespace, so that splitbrain adds a prefix to all keys."
        )
    needs_delete = not issubclass(kind, Cleanup) and spec.vocabulary != "lock"
    if (
        needs_delete
        and inspect.isclass(client)
        and {"delete", "__getattr__"}.isdisjoint(dir(client))
    ):
        raise RequestError(
            f"system {system.name!r} could not delete the test's data from existing servers, "
            f"because {describe_origin(client)} does not define delete(key). Define it, or "
            "drop_namespace(self) in the system's Deployment. To keep the data, define a "
            "drop_namespace that does nothing."
        )


def impossible_faults(system: SystemUnderTest, spec: TestSpec) -> Mapping[Fault, str]:
    """Return the faults that the system rules out in this test, each with advice for the user."""
    if isinstance(system, SelfManaged):
        return system.impossible(spec)
    return impossible_for_server(system.name, system.server, spec)


def impossible_for_server(name: str, server: Server, spec: TestSpec) -> Mapping[Fault, str]:
    reasons = dict(impossible_as_nobody(spec)) if server.drops_root else {}
    if spec.traits.has_link_proxies and has_same_addresses(server, spec):
        reasons |= dict.fromkeys(
            BETWEEN_NODES - {Fault.STALE},  # which those substrates cannot inject either
            f"members of {name} connect to each other directly, which bypasses the "
            "proxies of --on local. Use --on netns, docker or ssh",
        )
    return reasons


def require_simulator(system: SystemUnderTest, spec: TestSpec, *, is_allowed: bool) -> None:
    """Raise Unsupported if the test uses the simulator, but the program cannot run in it."""
    if not spec.is_simulated:
        return
    if not is_allowed:
        raise Unsupported(
            f"{system.name} runs as real processes and cannot be simulated. Use --on local."
        )
    from splitbrain.systems.simulated.client_process import require_python  # slow to import

    require_python(system.program, tuple(system.server.ports), spec)


def require_server(system: SystemUnderTest, spec: TestSpec) -> None:
    """Raise Unsupported if the nodes run on this machine, which has no suitable server."""
    if not spec.uses_local_programs:
        return
    if system.server.check_installation:
        system.server.check_installation(spec)
    else:
        require_programs(system, spec)


def require_programs(system: SystemUnderTest, spec: TestSpec) -> None:
    """Raise NotInstalled if the nodes run on this machine, and a required program is missing."""
    for program, package in system.server.requires.items():
        if spec.uses_local_programs and Installation(spec).find(program) is None:
            raise NotInstalled(
                f"{system.name} requires {program}, which is not installed. Run apt "
                f"install {package}, or add the program's directory to the PATH."
            )


def need_driver(package: str, extra: str) -> None:
    _require_package(package, f"splitbrain[{extra}]")


def require_packages(requirements: Mapping[str, str]) -> None:
    """Raise NotInstalled if a system's driver is missing, or too old for a bundled system."""
    for package, requirement in requirements.items():
        _require_package(package, requirement)
        if problem := outdated_package(requirement):
            raise NotInstalled(problem)


def _require_package(package: str, requirement: str) -> None:
    try:
        importlib.import_module(package)
    except ImportError as error:
        raise NotInstalled(missing_package(package, requirement)) from error


def reject_missing_methods(system: SystemUnderTest, workload: Workload) -> None:
    """Raise RequestError if the client class is missing a method that the workload calls.

    Classes that define ``__getattr__`` cannot be checked in advance.
    """
    vocabulary = workload.vocabulary
    if isinstance(system, Composite):
        client = system.clients.get(vocabulary)
    else:
        client = client_factory(system, vocabulary)
    if client is None and isinstance(system.client, Mapping):
        raise RequestError(
            f"system {system.name!r} declares support for the {vocabulary!r} set of "
            "operations, but has no client for it. "
            f'Add one: client = {{"{vocabulary}": ...}}'
        )
    if not inspect.isclass(client) or hasattr(client, "__getattr__"):
        return
    for names in workload.methods or METHODS.get(vocabulary, ()):
        alternatives = (names,) if isinstance(names, str) else names
        if not any(hasattr(client, name) for name in alternatives):
            raise RequestError(
                f"workload {workload.name!r} calls the client method "
                f"{' or '.join(alternatives)}, which {describe_origin(client)} does not "
                "define. See docs/guides/add-a-database.md.",
                setting="workload",
            )


def reject_existing_containers(spec: TestSpec, name: str) -> None:
    """Raise Unsupported if the test attaches to existing containers, whose password is unknown."""
    from splitbrain.substrates.docker.options import DockerOptions  # most tests need no Docker

    if DockerOptions.of(spec).attached:
        raise Unsupported(
            f"cannot test {name} in existing containers, because splitbrain does not have the "
            "database password. Specify the servers with --endpoints instead, or use --on "
            "docker without --compose or --container to start new containers."
        )


def required_addresses(spec: TestSpec) -> tuple[str, ...]:
    """Return the addresses of ``--endpoints`` unparsed, for the user's client to interpret.

    Raises:
        RequestError: there is no address, or an address contains a password.
    """
    addresses = Endpoint.addresses(spec)
    if not addresses:
        raise RequestError(
            f"the system {spec.system!r} tests an existing cluster, but no address was given. "
            "Specify one with --endpoints ADDRESS."
        )
    return addresses


def reject_unproxied(spec: TestSpec, addresses: Sequence[str]) -> None:
    """Raise Unsupported if a proxy or relay cannot replace an address that a custom client receives."""
    if spec.client_faults or spec.traits.relays_clients:
        user = (
            f"--on {spec.substrate}"
            if spec.traits.relays_clients
            else f"the fault {spec.client_faults[0]!r}"
        )
        for address in addresses:
            hosts = {match["host"] for match in SERVER_ADDRESS.finditer(address)}
            if not hosts:
                raise Unsupported(
                    f"{user} needs the host and port of each server, but {address} "
                    "in --endpoints does not contain them. Write them as HOST:PORT"
                )
            if _VERIFIED_TLS.search(address) and not hosts <= {"localhost", "127.0.0.1"}:
                raise Unsupported(
                    f"{user} replaces the host in {address} with 127.0.0.1, which "
                    "the server's TLS certificate would not match. Pass the address as "
                    "HOST:PORT, and set the certificate's host name in your client"
                )


def reject_faults(spec: TestSpec) -> None:
    """Reject faults that require control of the nodes, and substrates that take no endpoints.

    Raises:
        RequestError: the substrate cannot be used with ``--endpoints``.
        Unsupported: the test requests a fault of the servers.
    """
    if not spec.traits.takes_endpoints:
        raise RequestError(
            f"--endpoints cannot be combined with --on {spec.substrate}, because splitbrain "
            "starts no nodes for an existing cluster and only runs clients on this machine. "
            f"Use --on {substrates_with(lambda traits: traits.takes_endpoints)}.",
            setting="endpoints",
        )
    faults = [name for name in spec.fault_names if name not in spec.client_faults]
    if faults and not spec.controls_servers:
        raise Unsupported(
            f"cannot inject the fault {faults[0]!r}, because splitbrain does not control "
            "servers given with --endpoints. Use --nemesis none, and cause faults yourself "
            "while the test runs, or use a fault of the clients: lost-reply, late-request, "
            "client-pause."
        )
