"""A Compose file whose services are the nodes of a run, and the files that are derived from it.

Each run gets its own containers, volumes and network. The images are shared by all runs and kept,
because a hunt could not afford to compile a server for each of its clusters.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import json
import logging
import os
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from typing import Any, Final

from splitbrain.errors import CannotError, RequestError, UnknownName
from splitbrain.substrates.addresses import address_of
from splitbrain.substrates.docker.compose.config import Project, ServiceMount, tcp_port
from splitbrain.substrates.docker.image import connect
from splitbrain.substrates.docker.options import DockerOptions

_BUILT: Final = "SPLITBRAIN_BUILT_IMAGES"
"""The variable that lists what this command has built. Its worker processes inherit it."""
_JOB: Final = "service_completed_successfully"
_ERROR_LINES: Final = 15


def project_name(label: str) -> str:
    """Return the name of a run's Compose project and of its network."""
    return f"splitbrain-{_digest(label)}"


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:12]


def cluster_file(options: DockerOptions) -> ClusterFile:
    """Return the project in ``--compose``. It is read again only if it may have changed."""
    files = tuple(map(os.path.abspath, options.compose_files))
    versions = tuple(os.stat(file).st_mtime_ns for file in files)
    variables = frozenset(item for item in os.environ.items() if item[0] != _BUILT)
    return _read(files, versions, variables)


@functools.lru_cache(maxsize=8)
def _read(files: tuple[str, ...], *_inputs: object) -> ClusterFile:
    return ClusterFile(Project(files))


class ClusterFile:
    """A project in which each container is a service of its own, with a fixed address.

    Docker could otherwise give the address of a killed node to the next one that restarts.

    Attributes:
        containers: the service of each container. The names are those of a running project's nodes.
    """

    def __init__(self, project: Project) -> None:
        self.project = project
        self.containers = {
            name: service
            for service in sorted(project.services)
            for name in self.containers_of(service)
        }
        if len(self.containers) != sum(each.replicas for each in project.services.values()):
            raise RequestError("a Compose service has the name of another's replica. Rename it")
        for name, service in project.services.items():
            if service.has_fixed_address:
                raise RequestError(
                    f"cannot copy the service {name!r}, because it uses ipv4_address, and each copy "
                    "has its own subnet. Use host names, or start the project and pass its name "
                    "to --compose"
                )
        builds = [
            entry.get("build") for entry in project.templates("", {})["services"].values()
        ]
        self._images = f"splitbrain-compose-{_digest(builds)}"
        self._has_builds = any(builds)

    def containers_of(self, service: str) -> list[str]:
        if service not in self.project.services:
            raise UnknownName("Compose service", service, self.project.services)
        count = self.project.services[service].replicas
        if count == 1:
            return [service]
        return [f"{service}-{number}" for number in range(1, count + 1)]

    @property
    def servers(self) -> list[str]:
        """The containers, without the jobs whose completion another service waits for."""
        jobs = {
            name
            for service in self.project.services.values()
            for name, condition in service.depends_on.items()
            if condition == _JOB
        }
        return [name for name, service in self.containers.items() if service not in jobs]

    def ports_of(self, container: str) -> Sequence[int]:
        """Return the TCP ports that the file lists for a container, or else those of its image."""
        service = self.containers[container]
        if ports := self.project.services[service].ports:
            return ports
        self.build()
        with contextlib.closing(connect()) as client:
            images = client.images.list(self._templates()["services"][service]["image"])
        exposed = {
            port for each in images for port in each.attrs["Config"].get("ExposedPorts") or ()
        }
        return sorted(filter(None, map(tcp_port, exposed)))

    def _templates(self) -> dict[str, Any]:
        return self.project.templates(self._images, {})

    def build(self) -> None:
        """Build the project's images, unless this command has already done so."""
        built = os.environ.get(_BUILT, "").split()
        if not self._has_builds or self._images in built:
            return
        logging.getLogger(__name__).warning("note: building the images of the Compose project")
        done = self.compose(self._templates(), ("build",))
        if done.returncode:
            lines = (done.stdout + done.stderr).decode(errors="replace").strip().splitlines()
            problem = "Compose could not build the project's images"
            raise CannotError("\n    ".join([problem, *lines[-_ERROR_LINES:]]))
        os.environ[_BUILT] = " ".join([*built, self._images])

    def compose(
        self, content: Mapping[str, Any], verb: Sequence[str], *, timeout_s: float | None = None
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a command of Compose that does not belong to any run."""
        name = project_name(str(os.getpid()))
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            json.dump(content, file)
            file.flush()
            return subprocess.run(
                (*self.project.command, "-p", name, "-f", file.name, *verb),
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=timeout_s,
                check=False,
            )

    def one_off(self, service: str, argv: Sequence[str]) -> dict[str, Any]:
        """Return a file that runs one command in a service, without a network or writable mounts."""
        content = self._templates()
        entry = content["services"][service]
        entry |= {"entrypoint": [_escaped(word) for word in argv], "command": []}
        entry["volumes"] += [
            {**_volume_entry(mount, mount.source), "read_only": True}
            for mount in self.project.services[service].mounts
            if mount.kind == "bind"
        ]
        return {**content, "services": {service: entry}}

    def mounts(self) -> dict[str, Sequence[ServiceMount]]:
        services = self.project.services
        return {name: services[service].mounts for name, service in self.containers.items()}

    def copy(
        self,
        name: str,
        subnet: str,
        labels: Mapping[str, str],
        sources: Mapping[str, Sequence[str]],
    ) -> dict[str, Any]:
        """Return the file of one copy, whose network and volumes already exist.

        Args:
            sources: the volumes or directories that replace each container's ``mounts``.
        """
        content = self._templates()
        services, volumes = {}, {}
        for container, service_name in self.containers.items():
            service = self.project.services[service_name]
            entry = services[container] = dict(content["services"][service_name])
            entry.pop("build", None)
            del entry["network_mode"]
            network = {
                "ipv4_address": address_of(subnet, list(self.containers), container),
                "aliases": self._host_names(container),
            }
            entry |= {
                "container_name": f"{name}-{container}",
                "labels": {**entry["labels"], **labels},
                "networks": {"default": network},
                "restart": service.restart,
                "volumes": list(entry["volumes"]),
                "depends_on": {
                    each: {"condition": condition}
                    for other, condition in service.depends_on.items()
                    if other in self.project.services
                    for each in self.containers_of(other)
                },
            }
            for mount, source in zip(service.mounts, sources[container], strict=True):
                entry["volumes"].append(_volume_entry(mount, source))
                if mount.kind == "volume":
                    volumes[source] = {"external": True}
        networks = {"default": {"name": name, "external": True}}
        return {**content, "services": services, "volumes": volumes, "networks": networks}

    def _host_names(self, container: str) -> list[str]:
        """Return all names under which the original project would resolve a container."""
        services, own = self.project.services, self.containers[container]
        names = [name for aliases in services[own].aliases.values() for name in aliases]
        for service in services.values():
            names += (alias for alias, linked in service.links.items() if linked == own)
        number = str(self.containers_of(own).index(container) + 1)
        names += (separator.join((self.project.name, own, number)) for separator in "-_")
        return list(dict.fromkeys(names))


def _volume_entry(mount: ServiceMount, source: str) -> dict[str, Any]:
    entry: dict[str, Any] = {
        "type": mount.kind,
        "source": _escaped(source),
        "target": _escaped(mount.target),
        "read_only": mount.is_read_only,
    }
    if mount.kind == "volume" and mount.starts_empty:
        entry["volume"] = {"nocopy": True}
    return entry


def _escaped(text: str) -> str:
    """Keep Compose from replacing variables in a text."""
    return text.replace("$", "$$")
