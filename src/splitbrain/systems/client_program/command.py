"""The command that starts a client program, on this machine or in a service's container."""

from __future__ import annotations

import functools
import os
import shlex
import shutil
from typing import Final, Literal

from msgspec.structs import replace

from splitbrain.contracts.clients import OperationOptions
from splitbrain.contracts.option import NUMBER_MAX, Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.substrates.docker import client_service
from splitbrain.substrates.docker.compose.client_access import before_copy
from splitbrain.substrates.docker.compose.cluster_file import cluster_file
from splitbrain.substrates.docker.compose.config import Project
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.systems.client_program.operations import (
    DryStart,
    declared_in,
    start_without_input,
)

_EXPENSIVE_CPU_S: Final = 0.2
_FEW_CLIENTS: Final = "3n"
"""One client of each node can then still send a request while two wait for a timeout."""


class ClientProgramOptions(Options, owner="client-program"):
    client_program: str | None = option(
        None,
        "Command that starts your own client program, which then performs the test's "
        "operations instead of splitbrain's built-in client. Equivalent to --client-program.",
    )
    check_client_replies: bool = option(
        False,
        "Before the test, send the client program requests whose replies are known, and stop if "
        "one is wrong. 'splitbrain check-client' sets this.",
    )
    check_client_seconds: float = option(
        300,
        "Seconds that the requests of 'splitbrain check-client' may take, once the system is ready.",
        between=(0.001, NUMBER_MAX),
    )
    queue_guarantee: Literal["linearizable", "fifo", "exactly-once", "at-least-once"] | None = (
        option(
            None,
            "What the queues of a client program guarantee. The default is fifo, or the guarantee "
            "of the system's own queues.",
        )
    )


def has_client_program(spec: TestSpec) -> bool:
    return ClientProgramOptions.of(spec).client_program is not None


def argv_of(spec: TestSpec) -> list[str]:
    """Split the command of the client program into arguments, as a shell would.

    Raises:
        RequestError: the program cannot be executed.
    """
    command = ClientProgramOptions.of(spec).client_program or ""
    try:
        argv = shlex.split(command)
    except ValueError as error:
        raise RequestError(
            f"--client-program {command!r}: {error}", setting="client-program"
        ) from None
    if argv and (DockerOptions.of(spec).client_service or shutil.which(argv[0])):
        return argv
    problem = "does not exist" if argv and not os.path.exists(argv[0]) else "is not executable"
    raise RequestError(
        f"the client program {argv[0] if argv else ''!r} {problem}. "
        "Build the program, or make it executable with chmod +x."
    )


def with_declared_operations(spec: TestSpec) -> TestSpec:
    """Store the operations that a new test's program declares, unless an option lists them."""
    names = OperationOptions.declarations().keys()
    is_taken = not names.isdisjoint(spec.options)
    if is_taken or not has_client_program(spec) or spec.is_simulated:
        return spec
    if operations := declared_in(_dry_start(spec).line):
        declared = OperationOptions.named(client_operations=",".join(operations))
        return replace(spec, options={**spec.options, **declared})
    return spec


def affordable_clients(spec: TestSpec) -> dict[str, str]:
    """Return the setting that limits the clients, if the test's program is expensive to start."""
    is_started = has_client_program(spec) and not spec.is_simulated
    if is_started and _dry_start(spec).cpu_s > _EXPENSIVE_CPU_S:
        return {"concurrency": _FEW_CLIENTS}
    return {}


def _dry_start(spec: TestSpec) -> DryStart:
    argv = tuple(argv_of(spec))
    docker = DockerOptions.of(spec)
    if docker.is_copy and not docker.client_service:
        project = cluster_file(docker).project
        return _start_before_copy(
            project, argv, _file_versions(argv), is_confined=docker.confine_clients
        )
    if not docker.client_service:
        return _start(argv, _file_versions(argv))
    if docker.is_copy:
        return DryStart(client_service.first_line_in_image(docker, argv))
    return _start((*client_service.exec_argv(docker, ""), *argv), ())


@functools.cache
def _start(argv: tuple[str, ...], _versions: tuple[int, ...]) -> DryStart:
    """A hunt creates hundreds of specs, so a program is started again only if it has changed."""
    return start_without_input(argv)


@functools.cache
def _start_before_copy(
    project: Project, argv: tuple[str, ...], _versions: tuple[int, ...], *, is_confined: bool
) -> DryStart:
    with before_copy(project, argv, is_enabled=is_confined) as command:
        return start_without_input(command)


def _file_versions(argv: tuple[str, ...]) -> tuple[int, ...]:
    return tuple(os.stat(word).st_mtime_ns for word in argv if os.path.isfile(word))
