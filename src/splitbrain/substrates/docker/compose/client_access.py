"""Keeps the clients of a copied project away from the original.

A node may advertise any address, at any time, and a client then follows it. A program is therefore
run by ``confinement``. Where that is impossible, a test does not start while the original is running.
"""

from __future__ import annotations

import asyncio
import functools
import json
import os
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from splitbrain.contracts.deployment import accepts_connections
from splitbrain.errors import HostError
from splitbrain.substrates.addresses import address_of, split_address
from splitbrain.substrates.docker.compose.cluster_file import ClusterFile
from splitbrain.substrates.docker.compose.config import note_once

_PYTHON: Final = (sys.executable, "-IS")
_CONFINEMENT: Final = str(Path(__file__).with_name("confinement.py"))
_PROBE: Final = "import socket; socket.socket().connect(('127.0.0.1', 0))"
_PROBE_S: Final = 60.0
_PROJECT, _FILES = "com.docker.compose.project", "com.docker.compose.project.config_files"
_DIRECTORY: Final = "com.docker.compose.project.working_dir"
_LISTED_MAX: Final = 3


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
            proxies=list(proxies.values()),
            published=[
                (host, number, *split_address(proxies.get(address, address)))
                for host, number, address in self._published
            ],
            log=str(self._log.absolute()),
        )

    async def why_unconfined(self) -> str:
        """Return why programs are not confined, or "" if they are."""
        if not self._is_enabled:
            return "the option confine-clients is false"
        if not await asyncio.to_thread(_can_confine):
            return "this machine cannot confine programs, which requires Linux 5.6 and ptrace"
        return ""

    async def reject_original(self, running: Sequence[Mapping[str, Any]], reason: str) -> None:
        """Raise HostError if the original is among these containers, or may have a published port.

        Args:
            reason: why the clients are not confined.
        """
        found = [
            f"its container {entry['Names'][0].lstrip('/')} is running"
            for entry in running
            if self._is_original(entry.get("Labels") or {})
        ]
        used = {port.get("PublicPort") for entry in running for port in entry["Ports"] or ()}
        for host, number, _ in self._published:
            local = host if host not in ("", "0.0.0.0", "::") else "127.0.0.1"  # noqa: S104
            if number in used or await accepts_connections(f"{local}:{number}"):
                found.append(f"its published port {number} is in use")
        if found:
            raise HostError(
                f"the clients could write to the original of the Compose project, because "
                f"{found[0]} and {reason}. Stop the original during the test. To test the "
                "original itself, pass its project name to --compose"
            )

    def _is_original(self, labels: Mapping[str, str]) -> bool:
        project = self._file.project
        files = {
            os.path.realpath(os.path.join(labels.get(_DIRECTORY, ""), file))
            for file in labels.get(_FILES, "").split(",")
        }
        return labels.get(_PROJECT) == project.name or os.path.realpath(project.file) in files

    def report_refusals(self) -> None:
        if self._log.exists():
            addresses = sorted(set(self._log.read_text(encoding="ascii").split()))
            note_once(
                f"clients were not allowed to connect to {', '.join(addresses[:_LISTED_MAX])}, "
                "which is outside the copy of the Compose project. If a node advertises that "
                "address, make it advertise a published port. Otherwise, see the option "
                "confine-clients"
            )


def before_copy(argv: Sequence[str]) -> Sequence[str]:
    """Confine a program while there is no copy. It may still download its dependencies."""
    if not _can_confine():
        return argv
    return _confined(
        argv, hosts=[], proxies=[], published=[], log=os.devnull, allows_remote=True
    )


def _confined(argv: Sequence[str], **policy: object) -> Sequence[str]:
    return (*_PYTHON, _CONFINEMENT, json.dumps(policy), *argv)


@functools.cache
def _can_confine() -> bool:
    """Try to lead a connection from port 0, at which nothing can listen, to a socket of our own."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        published = [("", 0, *server.getsockname())]
        argv = _confined(
            (*_PYTHON, "-c", _PROBE), hosts=[], proxies=[], published=published, log=os.devnull
        )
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
