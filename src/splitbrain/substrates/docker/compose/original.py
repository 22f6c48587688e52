"""Finds what is running of the project of which a test uses a copy, and reserves its ports."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import stat
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from splitbrain.errors import HostError
from splitbrain.substrates.docker.compose.config import Project

_PROJECT, _FILES = "com.docker.compose.project", "com.docker.compose.project.config_files"
_DIRECTORY: Final = "com.docker.compose.project.working_dir"
_CONNECT_S: Final = 1.0


class Original:
    """The original at one moment.

    Args:
        running: Docker's list of all running containers.
    """

    def __init__(self, project: Project, running: Sequence[Mapping[str, Any]]) -> None:
        self._project = project
        self._running = running
        self._containers = [each for each in running if self._has(each.get("Labels") or {})]

    def _has(self, labels: Mapping[str, str]) -> bool:
        project = self._project
        files = {
            os.path.realpath(os.path.join(labels.get(_DIRECTORY, ""), file))
            for file in labels.get(_FILES, "").split(",")
        }
        return labels.get(_PROJECT) == project.name or os.path.realpath(project.file) in files

    def reject(self, reason: str) -> None:
        """Raise HostError if a client could reach the original.

        Args:
            reason: why the clients are not confined.
        """
        for sign in self._signs():
            raise HostError(
                f"the clients could write to the original of the Compose project, because "
                f"{sign} and {reason}. Stop the original during the test. To test the "
                "original itself, pass its project name to --compose"
            )

    def _signs(self) -> Iterator[str]:
        for container in self._containers:
            yield f"its container {_name(container)} is running"
        used = {port for container in self._running for port in _public_ports(container)}
        for service in self._project.services.values():
            for host, number, _ in service.published:
                if number in used or _accepts_connections(host, number):
                    yield f"its published port {number} is in use"
        for directory in self._directories():
            for path in filter(_is_served, endpoints_in(directory)):
                yield f"the socket {path} in one of its mounts is in use"

    def _directories(self) -> list[str]:
        """Return where the project's bind mounts and volumes are on this machine."""
        project = self._project
        mounts = [mount for service in project.services.values() for mount in service.mounts]
        volumes = {
            prefix + mount.source
            for mount in mounts
            if mount.kind == "volume" and mount.source
            for prefix in ("", f"{project.name}_")
        }
        sources = [mount.source for mount in mounts if mount.kind == "bind"]
        sources += [
            mount["Source"]
            for container in self._running
            for mount in container.get("Mounts") or ()
            if container in self._containers or mount.get("Name") in volumes
        ]
        return sorted({os.path.realpath(source) for source in sources if source})

    def part_at(self, address: str) -> str:
        """Describe the part of the original at a refused address, or return "" if there is none."""
        if address.startswith("/"):
            is_inside = address.startswith(tuple(f"{each}/" for each in self._directories()))
            return "a socket in one of its mounts" if is_inside else ""
        host, _, port = address.rpartition(":")
        for container in self._containers:
            networks = container["NetworkSettings"]["Networks"].values()
            ips = {
                each.get(key) for each in networks for key in ("IPAddress", "GlobalIPv6Address")
            }
            if (host and host.strip("[]") in ips) or port in map(str, _public_ports(container)):
                return f"its container {_name(container)}"
        return ""


@contextlib.contextmanager
def reserved_ports(project: Project, *, is_required: bool) -> Iterator[None]:
    """Hold the project's published TCP ports, so that the original cannot start to serve them.

    The sockets do not listen, so connections are refused. Other copies can hold the same ports.

    Args:
        is_required: whether to raise HostError if a port cannot be held.
    """
    ports = {port.number for service in project.services.values() for port in service.published}
    has_ipv6 = socket.has_dualstack_ipv6()
    with contextlib.ExitStack() as holders:
        for port in sorted(ports):
            family = socket.AF_INET6 if has_ipv6 else socket.AF_INET
            holder = holders.enter_context(socket.socket(family))
            if has_ipv6:
                holder.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            # SO_REUSEADDR ignores connections that have just closed. If it stayed set, it would also
            # let a server listen at the port.
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                holder.bind(("", port))
            except OSError as error:
                if is_required:
                    raise HostError(
                        f"cannot reserve the published port {port} ({error.strerror}), so the "
                        "clients could reach the original of the Compose project if it starts "
                        "during the test. Change the port in an override file, or accept the "
                        "risk with --option confine-clients=false"
                    ) from None
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        yield


def endpoints_in(directory: str) -> Iterator[str]:
    """Yield the sockets and FIFOs below a directory, and the subdirectories that are unreadable."""
    unreadable: list[OSError] = []
    for parent, _, names in os.walk(directory, onerror=unreadable.append):
        for path in (os.path.join(parent, name) for name in names):
            with contextlib.suppress(OSError):
                if stat.S_IFMT(os.lstat(path).st_mode) in (stat.S_IFSOCK, stat.S_IFIFO):
                    yield path
    yield from (error.filename for error in unreadable if isinstance(error, PermissionError))


def _is_served(path: str) -> bool:
    """Connect a datagram socket, which the server does not notice."""
    try:
        file = os.open(path, os.O_PATH)  # the path may be too long for an address
    except OSError:
        return False
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
            return probe.connect_ex(f"/proc/self/fd/{file}") in (0, errno.EPROTOTYPE)
    finally:
        os.close(file)


def _accepts_connections(host: str, port: int) -> bool:
    local = host if host not in ("", "0.0.0.0", "::") else "127.0.0.1"  # noqa: S104
    try:
        socket.create_connection((local, port), _CONNECT_S).close()
    except OSError:
        return False
    return True


def _name(container: Mapping[str, Any]) -> str:
    return str(container["Names"][0]).lstrip("/")


def _public_ports(container: Mapping[str, Any]) -> list[int]:
    return [port["PublicPort"] for port in container["Ports"] or () if "PublicPort" in port]
