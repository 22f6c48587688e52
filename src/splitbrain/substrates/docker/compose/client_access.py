"""Keeps the clients of a copied project away from the original.

A node may advertise any address, at any time, and a client then follows it. A program is therefore
run by ``sandbox.clients``. Where that is impossible, a test does not start beside the original.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import json
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from splitbrain.contracts.fence import SYSTEM_SOCKETS, is_socket
from splitbrain.errors import HostError
from splitbrain.substrates.addresses import address_of, split_address
from splitbrain.substrates.docker.compose.cluster_file import ClusterFile
from splitbrain.substrates.docker.compose.config import Project, note_once
from splitbrain.substrates.docker.compose.original import Original
from splitbrain.substrates.docker.image import connect
from splitbrain.substrates.sandbox import clients
from splitbrain.substrates.sandbox.messages import python_command
from splitbrain.substrates.sandbox.network import address_text

_PROBE: Final = "import socket; socket.socket().connect(('127.0.0.1', 0))"
_PROBE_S: Final = 60.0
_LISTED_MAX: Final = 3
_DNS_PORT: Final = 53


class ClientAccess:
    """The addresses at which the programs on this machine reach one copy.

    Args:
        log: the file that lists the addresses that were refused.
        is_enabled: the option ``confine-clients``.
    """

    def __init__(self, file: ClusterFile, subnet: str, log: Path, *, is_enabled: bool) -> None:
        self._file = file
        self._log = log
        self._is_enabled = is_enabled
        containers = list(file.containers)
        self._ips = {name: address_of(subnet, containers, name) for name in containers}
        self._published = [
            (port.host, port.number, f"{self._ips[container]}:{port.target}")
            for name, service in file.project.services.items()
            for container in file.containers_of(name)[:1]
            for port in service.published
        ]

    def command(self, argv: Sequence[str], proxies: Mapping[str, str]) -> Sequence[str]:
        if not (self._is_enabled and _can_confine()):
            return argv
        return _confined(
            argv,
            hosts=list(self._ips.values()),
            addresses=list(proxies.values()),
            published=[
                (host, number, *split_address(proxies.get(address, address)))
                for host, number, address in self._published
            ],
            log=str(self._log.absolute()),
        )

    def reject_original(self, *, has_clients_in_process: bool) -> bool:
        """Return whether a client is not confined. Raise HostError if it could reach the original."""
        reason = "the system's own clients follow any address that a node advertises"
        if has_clients_in_process or (reason := _why_unconfined(is_enabled=self._is_enabled)):
            _original(self._file.project).reject(reason)
        return bool(reason)

    def report_refusals(self) -> None:
        _report(self._file.project, _refusals(self._log))


@contextlib.contextmanager
def before_copy(
    project: Project, argv: Sequence[str], *, is_enabled: bool
) -> Iterator[Sequence[str]]:
    """Yield a command that runs a program while there is no copy, and so no server that it may reach.

    The original's addresses cannot be listed, because any proxy or tunnel may lead to it.

    Raises:
        HostError: the program cannot be confined, and the original is running.
    """
    if reason := _why_unconfined(is_enabled=is_enabled):
        _original(project).reject(reason)
        yield argv
        return
    ports = {port.number for service in project.services.values() for port in service.published}
    with tempfile.NamedTemporaryFile() as log:
        yield _confined(argv, log=log.name, resolves=_DNS_PORT not in ports)
        published = tuple(f":{port}" for port in ports)  # these will lead to the copy
        refused = _refusals(Path(log.name))
        _report(project, [address for address in refused if not address.endswith(published)])


def confined_to(
    argv: Sequence[str], hosts: Sequence[str], addresses: Sequence[str], log: str
) -> Sequence[str] | None:
    """Return a command whose only destinations are these, or None if it cannot be confined."""
    return (
        _confined(argv, hosts=hosts, addresses=addresses, log=log) if _can_confine() else None
    )


def _why_unconfined(*, is_enabled: bool) -> str:
    """Return why programs are not confined, or "" if they are."""
    if not is_enabled:
        return "the option confine-clients is false"
    if not _can_confine():
        return "this machine cannot confine programs, which requires Linux 5.9 with seccomp"
    return ""


def _original(project: Project) -> Original:
    with contextlib.closing(connect()) as client:
        # This module imports the docker package. ``connect`` has checked that it is installed.
        from splitbrain.substrates.docker.engine import Engine

        return Original(project, Engine(client).call_now("containers"))


def _refusals(log: Path) -> list[str]:
    return sorted(set(log.read_text("utf-8", "replace").splitlines())) if log.exists() else []


def _report(project: Project, addresses: Collection[str]) -> None:
    if not addresses:
        return
    try:
        original = _original(project)
    except HostError:  # the run reports that Docker is unavailable
        original = Original(project, ())
    parts = {address: original.part_at(address) for address in addresses}
    if inside := [f"{address} ({part})" for address, part in parts.items() if part]:
        note_once(
            "a client tried to connect to the ORIGINAL of the Compose project, at "
            f"{', '.join(inside[:_LISTED_MAX])}. The connection was refused, so the original is "
            "unchanged and the copy did not get these requests. Use only the addresses in the "
            "init request, or a TCP port in the project's ports. Published UDP ports do not "
            "lead to the copy"
        )
    if others := [address for address, part in parts.items() if not part]:
        note_once(
            f"clients were not allowed to connect to {', '.join(others[:_LISTED_MAX])}, "
            "which is outside the copy of the Compose project. If a node advertises that "
            "address, make it advertise a published TCP port. Published UDP ports do not lead "
            "to the copy. If the client downloads its dependencies, build it or run it once "
            "before the test. Otherwise, see the options client-service and confine-clients"
        )


def _confined(
    argv: Sequence[str],
    *,
    log: str,
    hosts: Sequence[str] = (),
    addresses: Sequence[str] = (),
    published: Sequence[tuple[str, int, str, int]] = (),
    resolves: bool = True,
) -> Sequence[str]:
    patterns = [glob.escape(address_text(host, "")) + "*" for host in hosts]
    for address in addresses:
        if address.startswith("/"):
            patterns.append(glob.escape(os.path.realpath(address)))
        elif is_socket(address):
            patterns.append(glob.escape(address))
        else:
            host, _, port = address.rpartition(":")
            patterns.append(glob.escape(address_text(host, port)))
    policy = clients.Policy(patterns, published, log, SYSTEM_SOCKETS, resolves)
    return (*python_command(clients.__name__), json.dumps(policy), *argv)


@functools.cache
def _can_confine() -> bool:
    """Try to lead a connection from port 0, at which nothing can listen, to a socket of our own."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        host, port = server.getsockname()
        published = [("", 0, host, port)]
        argv = _confined((sys.executable, "-ISc", _PROBE), published=published, log=os.devnull)
        try:
            subprocess.run(
                argv,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=_PROBE_S,
                check=True,
            )
        except (OSError, subprocess.SubprocessError):
            return False
    return True
