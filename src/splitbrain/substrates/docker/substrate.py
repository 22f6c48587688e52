"""The ``docker`` substrate, which runs each node in a container on the local Docker engine."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import os
import re
import shutil
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any, final

from splitbrain.contracts.fault import CLOCK_FAULTS, Fault
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_capabilities import (
    DiagnosesMachine,
    DoctorRow,
    FindsNodes,
    FindsPorts,
    Rehearses,
)
from splitbrain.contracts.testbed import RunInfo, Testbed
from splitbrain.errors import HostError, RequestError, SplitbrainError, UnknownName
from splitbrain.substrates.clocks.client import ClockOptions, problems_here
from splitbrain.substrates.docker.compose.cluster_file import cluster_file
from splitbrain.substrates.docker.doctor import engine_rows
from splitbrain.substrates.docker.image import connect
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.packets.testbed import LINK_FAULTS, missing_link_faults
from splitbrain.substrates.real.testbed import RealSubstrate, RealTestbed, fuse_row

if TYPE_CHECKING:
    from splitbrain.substrates.docker.borrowed import Target

_LIMITS_UNCHANGEABLE = (
    "splitbrain does not change the resource limits of existing containers. Remove the "
    "fault from --nemesis"
)
_RELIABLE_DISK = (
    "splitbrain cannot inject faults into the disks of existing containers or a Compose "
    "project. Use --system, or a system file with a command, so that the test starts the servers"
)
_MOUNTS_NEED_ROOT = (
    "mounting a fault-injecting disk for containers requires root privileges. Run "
    "splitbrain as root, or use --on local"
)
_DATA_UNCHANGEABLE = (
    "splitbrain does not corrupt the data of existing containers. Remove the fault from "
    "--nemesis"
)
_CLIENT_IN_CONTAINER = (
    "the links of a client in a container cannot be affected. Remove the option client-service"
)
_IMPOSSIBLE_IF_ATTACHED = (
    ("disk", _RELIABLE_DISK),
    ("power", _RELIABLE_DISK),
    ("cpu", _LIMITS_UNCHANGEABLE),
    ("oom", _LIMITS_UNCHANGEABLE),
    ("bit-flip", _DATA_UNCHANGEABLE),
    ("truncate", _DATA_UNCHANGEABLE),
    ("stale-block", _DATA_UNCHANGEABLE),
)
"""The faults unavailable for existing containers, as (substring of the fault name, reason)."""


@functools.cache
def _missing() -> Mapping[Fault, str]:
    """Return the faults that are unavailable on this machine, with the reason for each.

    The result is cached, because finding out involves starting an agent in a new network namespace.
    """
    if sys.platform != "linux":
        return dict.fromkeys(
            Fault,
            "--on docker requires Linux, because the containers must be processes on this "
            "machine",
        )
    try:
        connect().close()
    except SplitbrainError as error:
        return dict.fromkeys(Fault, str(error))
    if os.geteuid() == 0 and shutil.which("nsenter"):
        return missing_link_faults()
    if shutil.which("docker"):
        return {}  # the helper container's image includes the required tools
    reason = (
        "network faults require either root privileges and nsenter, or the docker command "
        "to start helper containers. Install the docker command, or run splitbrain as root"
    )
    return dict.fromkeys(LINK_FAULTS, reason)


@final
class DockerSubstrate(RealSubstrate, FindsNodes, FindsPorts, Rehearses, DiagnosesMachine):
    """Runs nodes in local containers, and injects network faults at the packet level."""

    name = "docker"
    nodes_noun = "containers"

    @property
    def missing_here(self) -> Mapping[Fault, str]:
        """The faults that are unavailable on this machine, each with a reason and a remedy."""
        return _missing()

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return the faults that are unavailable because the test uses existing containers.

        Raises:
            RequestError: a substrate option is invalid.
        """
        options = DockerOptions.from_spec(spec)
        if not options.attached:
            return {}
        reasons = {
            fault: why
            for fault in Fault
            for part, why in _IMPOSSIBLE_IF_ATTACHED
            if part in str(fault)
        }
        if options.client_service:
            reasons[Fault.CLIENT_LINKS] = _CLIENT_IN_CONTAINER
        return reasons

    def why_no_mounts(self, spec: TestSpec) -> str | None:
        """Return the reason why containers cannot use lossy disks, or None if they can."""
        return _MOUNTS_NEED_ROOT if os.geteuid() else super().why_no_mounts(spec)

    def impossible_clock_faults(self, spec: TestSpec) -> Mapping[Fault, str]:
        """Return all clock faults if the processes of containers cannot be patched."""
        if ClockOptions.of(spec).clock_method == "libfaketime":
            reason = "containers do not support clock-method=libfaketime. Remove that option"
        elif problem := problems_here()["vdso"]:
            reason = f"{problem}. Use --on local or netns, which can use libfaketime instead"
        else:
            return {}
        return dict.fromkeys(CLOCK_FAULTS, reason)

    def existing_nodes(self, options: Mapping[str, Any]) -> tuple[str, ...] | None:
        given = DockerOptions.given(options)
        if given.compose is None and given.containers is None:
            return None
        return node_names(TestSpec(workload="", options=options))

    def require_ports(self, spec: TestSpec, nodes: Collection[str]) -> None:
        for node, ports in _candidate_ports(spec).items():
            if node in nodes and len(ports) != 1:
                exposed = ", ".join(map(str, ports)) or "none"
                raise RequestError(
                    f"cannot determine the port of {node}: its container does not expose "
                    f"exactly one TCP port (exposed: {exposed}). "
                    "Specify the port, for example with --option port=8000, or one for each node, "
                    "as in port=7001,7002. If clients do not "
                    "connect to this service, list the others in --option node-services=A,B, or "
                    "in a stack, name another entry"
                )

    def doctor_rows(self) -> list[DoctorRow]:
        return [fuse_row(self.why_no_mounts(TestSpec(workload="register"))), *engine_rows()]

    def rehearsal(
        self,
        spec: TestSpec,
        say: Callable[[str], None],
        ports: Sequence[str] = (),
        needs: Mapping[str, str] = {},
    ) -> Testbed:
        """Create a testbed that prints each command instead of running it.

        Raises:
            RequestError: an option is invalid, or a container does not exist.
            HostError: the test uses existing containers, and Docker is unreachable.
        """
        from splitbrain.substrates.docker.dryrun import rehearsal

        has_queue = Fault.DELAY not in self.missing
        return rehearsal(spec, say, ports, needs, has_queue=has_queue)

    async def _testbed(self, run: RunInfo) -> RealTestbed[Any]:
        options = DockerOptions.from_spec(run.spec)
        client = await asyncio.to_thread(connect)
        # These modules import the docker package. ``connect`` has checked that it is installed.
        from splitbrain.substrates.docker.borrowed import BorrowedTestbed
        from splitbrain.substrates.docker.copied import CopiedTestbed
        from splitbrain.substrates.docker.testbed import CreatedTestbed, find_image

        try:  # this can take minutes, so do it before the testbed's clock starts
            image = await asyncio.to_thread(find_image, client, options, run.needs)
            if options.is_copy:
                ports = await asyncio.to_thread(_prepare_copy, run.spec)
                return CopiedTestbed(run, options, client, image, ports)
        except BaseException:
            client.close()
            raise
        testbed_class = BorrowedTestbed if options.attached else CreatedTestbed
        return testbed_class(run, options, client, image)


def node_names(spec: TestSpec) -> tuple[str, ...]:
    """Return the node names selected by the ``compose``, ``containers`` and ``port`` options.

    Raises:
        RequestError: the options conflict, or do not match any container.
        HostError: Docker is unreachable, or the containers cannot be used as nodes.
    """
    options = DockerOptions.from_spec(spec)
    if options.is_copy:
        names = cluster_file(options).servers
    else:
        names = [target.node for target in _targets(spec)]
    if options.node_services:
        return tuple(_containers_of(options.node_services, names))
    if options.client_service and options.compose:
        clients = _containers_of([options.client_service], names)
        return tuple(name for name in names if name not in clients)
    return tuple(names)


def _containers_of(services: Sequence[str], names: Sequence[str]) -> Collection[str]:
    """Return the containers of these services. Several of one service are named SERVICE-NUMBER.

    >>> list(_containers_of(["db", "web"], ["db", "db-2", "web-1", "web-2"]))
    ['db', 'web-1', 'web-2']
    """
    selected = []
    for service in services:
        replicas = [name for name in names if re.fullmatch(rf"{re.escape(service)}-\d+", name)]
        if service not in names and not replicas:
            raise UnknownName("Compose service", service, names)
        selected += [service] if service in names else replicas
    return dict.fromkeys(selected)


def _candidate_ports(spec: TestSpec) -> Mapping[str, Sequence[int]]:
    """Return the ports at which each node may serve clients."""
    options = DockerOptions.from_spec(spec)
    given = {node: [port] for node, port in options.ports_of(spec.nodes).items() if port}
    if options.is_copy:
        file = cluster_file(options)
        return {node: given.get(node) or file.ports_of(node) for node in spec.nodes}
    found = {each.node: [each.port] if each.port else each.exposed for each in _targets(spec)}
    return found | given


def _prepare_copy(spec: TestSpec) -> dict[str, int]:
    """Build the images of a Compose file, and return each node's port, or 0 if it is unknown."""
    file = cluster_file(DockerOptions.of(spec))
    for node in spec.nodes:  # the file of a stored run may have changed
        if node not in file.containers:
            raise UnknownName("Compose service", node, file.containers)
    file.build()
    candidates = _candidate_ports(spec).items()
    return {node: ports[0] if len(ports) == 1 else 0 for node, ports in candidates}


def live_node_names(spec: TestSpec) -> tuple[str, ...]:
    """Return the spec's nodes, without containers that have finished, such as migrations.

    Raises:
        HostError: a container has failed, or has never run.
    """
    if DockerOptions.of(spec).is_copy:
        return spec.nodes
    targets = [target for target in _targets(spec) if target.node in spec.nodes]
    for target in (each for each in targets if each.state == "stopped"):
        if not target.has_finished:
            raise HostError(
                f"the service {target.node} is not running, and has not finished successfully. "
                f"Start it or add it to ignore. For its output, run: docker logs {target.name}"
            )
        _note_finished(target.node)
    return tuple(target.node for target in targets if not target.has_finished)


@functools.cache
def _note_finished(node: str) -> None:
    logging.getLogger(__name__).warning(
        "note: %s has exited, so it is not part of the test", node
    )


def _targets(spec: TestSpec) -> Sequence[Target]:
    options = DockerOptions.from_spec(spec)
    with contextlib.closing(connect()) as client:
        # This module imports the docker package. ``connect`` has checked that it is installed.
        from splitbrain.substrates.docker.borrowed import find_targets

        return find_targets(client, options)
