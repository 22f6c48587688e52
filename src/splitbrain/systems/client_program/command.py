"""The command that starts a client program, on this machine or in a service's container."""

from __future__ import annotations

import functools
import os
import shlex
import shutil

from msgspec.structs import replace

from splitbrain.contracts.clients import OperationOptions
from splitbrain.contracts.option import Options, option
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.substrates.docker import client_service
from splitbrain.substrates.docker.compose.client_access import before_copy
from splitbrain.substrates.docker.compose.cluster_file import cluster_file
from splitbrain.substrates.docker.compose.config import Project
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.systems.client_program.operations import declared_in, first_line_of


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
    is_taken = not names.isdisjoint((*spec.options, *spec.shadowed_options))
    if is_taken or not has_client_program(spec) or spec.is_simulated:
        return spec
    argv = tuple(argv_of(spec))
    docker = DockerOptions.of(spec)
    if docker.is_copy and not docker.client_service:
        project = cluster_file(docker).project
        line = _first_line_before_copy(
            project, argv, _file_versions(argv), is_confined=docker.confine_clients
        )
    elif not docker.client_service:
        line = _first_line(argv, _file_versions(argv))
    elif docker.is_copy:
        line = client_service.first_line_in_image(docker, argv)
    else:
        line = _first_line((*client_service.exec_argv(docker, ""), *argv), ())
    if operations := declared_in(line):
        declared = OperationOptions.named(client_operations=",".join(operations))
        return replace(spec, options={**spec.options, **declared})
    return spec


@functools.cache
def _first_line(argv: tuple[str, ...], _versions: tuple[int, ...]) -> bytes:
    """A hunt creates hundreds of specs, so a program is started again only if it has changed."""
    return first_line_of(argv)


@functools.cache
def _first_line_before_copy(
    project: Project, argv: tuple[str, ...], _versions: tuple[int, ...], *, is_confined: bool
) -> bytes:
    with before_copy(project, argv, is_enabled=is_confined) as command:
        return first_line_of(command)


def _file_versions(argv: tuple[str, ...]) -> tuple[int, ...]:
    return tuple(os.stat(word).st_mtime_ns for word in argv if os.path.isfile(word))
