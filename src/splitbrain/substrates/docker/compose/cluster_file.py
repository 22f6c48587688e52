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
from splitbrain.substrates.docker.compose.original import endpoints_in
from splitbrain.substrates.docker.image import connect
from splitbrain.substrates.docker.options import DockerOptions

_BUILT: Final = "SPLITBRAIN_BUILT_IMAGES"
"""The variable that lists what this command has built and reported. Its worker processes inherit it."""
_JOB: Final = "service_completed_successfully"
_ERROR_LINES: Final = 15
_LOG: Final = logging.getLogger(__name__)


def project_name(label: str) -> str:
    """Return the name of a run's Compose project and of its network."""
    return f"splitbrain-{_digest(label)}"


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:12]


def _finished_steps() -> list[str]:
    return os.environ.get(_BUILT, "").split()


def _record_step(step: str) -> None:
    os.environ[_BUILT] = " ".join([*_finished_steps(), step])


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
        self._images = f"splitbrain-compose-{_digest(list(project.builds.definitions.items()))}"
        if (report := f"report-{_digest(str(project.file))}") not in _finished_steps():
            project.report_changes(is_sweep=False)
            _record_step(report)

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
        if self._images in _finished_steps():
            return
        with self.project.build_plan(self._images, {}) as (content, groups):
            if groups:
                _LOG.warning("note: building the images of the Compose project")
            for group in groups:
                done = self.compose(content, ("build", *group))
                if done.returncode:
                    output = (done.stdout + done.stderr).decode(errors="replace").strip()
                    problem = "Compose could not build the project's images"
                    lines = output.splitlines()[-_ERROR_LINES:]
                    raise CannotError("\n    ".join([problem, *lines]))
        _record_step(self._images)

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
        """Return a file that runs one command in a service, without a network or writable mounts.

        A socket or a FIFO works even in a read-only mount, so each one is hidden.
        """
        content = self._templates()
        entry = content["services"][service]
        entry |= {"entrypoint": [_escaped(word) for word in argv], "command": []}
        volumes = {}
        mounts = [each for each in self.project.services[service].mounts if each.kind == "bind"]
        for mount in sorted(mounts, key=lambda each: each.target):
            volumes[mount.target] = {**_volume_entry(mount, mount.source), "read_only": True}
            for path in endpoints_in(mount.source):
                inside = os.path.join(mount.target, os.path.relpath(path, mount.source))
                target = os.path.normpath(inside)
                if os.path.isdir(path):
                    volumes[target] = {"type": "tmpfs", "target": _escaped(target)}
                else:
                    null = ServiceMount("bind", os.devnull, target, is_read_only=True)
                    volumes[target] = _volume_entry(null, os.devnull)
        entry["volumes"] += volumes.values()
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
        ips = {
            each: address_of(subnet, list(self.containers), each) for each in self.containers
        }
        resolved = {service: self._resolved_by(service) for service in self.project.services}
        aliases: dict[str, set[str]] = {}
        for hosts in resolved.values():
            for host, owners in hosts.items():
                aliases.setdefault(host, set()).update(owners)
        for container, service_name in self.containers.items():
            service = self.project.services[service_name]
            entry = services[container] = dict(content["services"][service_name])
            del entry["network_mode"]
            network = {
                "ipv4_address": ips[container],
                "aliases": [host for host, owners in aliases.items() if container in owners],
            }
            # On one network, such a name would also lead to the containers of other networks.
            if pinned := [
                f"{host}:{ips[owner]}"
                for host, owners in resolved[service_name].items()
                if owners != aliases[host]
                for owner in sorted(owners)
            ]:
                entry["extra_hosts"] = [*_host_entries(entry.get("extra_hosts", ())), *pinned]
            entry |= {
                "container_name": f"{name}-{container}",
                "labels": {**entry["labels"], **labels},
                "networks": {"default": network},
                "restart": service.restart,
                "volumes": list(entry["volumes"]),
                "depends_on": {
                    each: {"condition": condition}
                    | ({"required": False} if other in service.optional else {})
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

    def _resolved_by(self, caller: str) -> dict[str, set[str]]:
        """Return the containers behind each name that a service would resolve in the original."""
        owners: dict[str, set[str]] = {}
        for service in self.project.services:
            for number, container in enumerate(self.containers_of(service), 1):
                for host in self.project.host_names(caller, service, number):
                    owners.setdefault(host, set()).add(container)
        return owners


def _host_entries(extra_hosts: Sequence[str] | Mapping[str, Any]) -> list[str]:
    if isinstance(extra_hosts, Mapping):  # Compose 1 keeps this form
        return [f"{host}:{address}" for host, address in extra_hosts.items()]
    return list(extra_hosts)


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
