"""Runs a client program in a container beside the nodes (the option ``client-service``)."""

from __future__ import annotations

import contextlib
import functools
import subprocess
from typing import Final

from splitbrain.errors import HostError, RequestError, UnknownName
from splitbrain.substrates.docker.compose.cluster_file import (
    ClusterFile,
    cluster_file,
    project_name,
)
from splitbrain.substrates.docker.image import connect
from splitbrain.substrates.docker.options import DockerOptions

_PROBE_S: Final = 60.0


def exec_argv(options: DockerOptions, label: str) -> tuple[str, ...]:
    """Return the start of a command that runs in the service's container, in the run ``label``."""
    service = options.client_service
    if options.is_copy:
        container = f"{project_name(label)}-{cluster_file(options).containers_of(service)[0]}"
    elif options.compose:
        container = _running_container(options)
    else:
        container = service
    return ("docker", "exec", "--interactive", "--", container)


def _running_container(options: DockerOptions) -> str:
    with contextlib.closing(connect()) as client:
        # This module imports the docker package. ``connect`` has checked that it is installed.
        from splitbrain.substrates.docker.borrowed import RUNNING, find_targets

        targets = {target.node: target for target in find_targets(client, options)}
    service = options.client_service
    if service not in targets:
        raise UnknownName("Compose service", service, targets)
    if targets[service].state != RUNNING:
        raise HostError(
            f"the client's service {service} is not running. Give it stdin_open: true or a "
            "command that does not exit, and start it"
        )
    return targets[service].container


def first_line_in_image(options: DockerOptions, argv: tuple[str, ...]) -> bytes:
    """Run a program of a Compose file's service without input, and return its first line."""
    return _first_line(cluster_file(options), options.client_service, argv)


@functools.cache
def _first_line(file: ClusterFile, service: str, argv: tuple[str, ...]) -> bytes:
    file.build()
    content = file.one_off(service, argv)
    try:
        done = file.compose(content, ("run", "--rm", "-T", service), timeout_s=_PROBE_S)
    except subprocess.TimeoutExpired:
        file.compose(content, ("down", "--timeout", "0", "--remove-orphans"))
        raise RequestError(
            f"the client program in the service {service} did not exit at the end of its input"
        ) from None
    if done.returncode and not done.stdout:
        lines = done.stderr.decode(errors="replace").strip().splitlines()[-3:]
        problem = f"the client program {argv[0]} failed in the service {service}"
        raise RequestError("\n    ".join([problem, *lines]))
    return done.stdout.partition(b"\n")[0]
