"""Reads a Compose project, and derives a file that shares nothing with its other copies."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from splitbrain.env.install_hints import install_hint
from splitbrain.errors import NotInstalled, RequestError
from splitbrain.substrates.docker.compose import keys

HARMLESS_DEVICES: Final = ("/dev/null", "/dev/random", "/dev/urandom", "/dev/zero")
_MOUNT_KEYS: Final = frozenset(
    {"type", "source", "target", "read_only", "consistency", "bind", "tmpfs", "volume"}
)


@dataclass(frozen=True)
class ServiceMount:
    """A volume or a bind mount. An anonymous volume has no source.

    Attributes:
        starts_empty: whether a new volume does not get the image's files at the target.
    """

    kind: str
    source: str
    target: str
    is_read_only: bool = False
    starts_empty: bool = False


@dataclass(frozen=True)
class ComposeService:
    """What a service's container does not show.

    Attributes:
        image: the name of its image, or "" if the project builds it.
        ports: the TCP ports in its ``ports`` and ``expose``.
        depends_on: the condition for each service that must start first.
        aliases: its host names in each of its networks.
        links: the service behind each additional host name that it uses.
    """

    image: str
    replicas: int
    ports: tuple[int, ...]
    depends_on: Mapping[str, str]
    aliases: Mapping[str, tuple[str, ...]]
    links: Mapping[str, str]
    mounts: tuple[ServiceMount, ...]
    restart: str = "no"
    has_fixed_address: bool = False


class Project:
    """A project with its variables, includes and overrides resolved.

    Raises:
        NotInstalled: Compose is missing.
        RequestError: the project is invalid, or cannot be copied.
    """

    def __init__(self, files: Sequence[str | Path]) -> None:
        self.command, is_v1 = _find_compose()
        config = _resolve(self.command, files, is_v1=is_v1)
        self._config = config
        self._directory = Path(files[0]).absolute().parent
        self.name: str = config.get("name") or self._directory.name.lower()
        self._entries: dict[str, dict[str, Any]] = config.get("services") or {}
        self._built = {
            entry["image"]: name
            for name, entry in self._entries.items()
            if "build" in entry and "image" in entry
        }
        services = {name: self._service(name, entry) for name, entry in self._entries.items()}
        self.services = {
            name: service for name, service in services.items() if service.replicas
        }
        for name in self.services:
            for problem in self._problems(self._entries[name]):
                raise RequestError(
                    f"cannot copy the service {name!r}, because it uses {problem}. Change the "
                    "service in an override file and pass both files, or omit it with scale: 0"
                )
        if not self.services:
            raise RequestError(f"{files[0]} has no services")

    def _problems(self, entry: Mapping[str, Any]) -> Iterator[str]:
        yield from keys.problems(entry)
        for kind in ("secrets", "configs"):
            for used in entry.get(kind, ()):
                name = used if isinstance(used, str) else used["source"]
                definition = self._config.get(kind, {}).get(name, {})
                if "file" in definition:
                    yield from _source_problems(definition["file"])
                else:
                    yield f"{name!r} in {kind}, which is not a file"
        for volume in entry.get("volumes", ()):
            mount = self._resolve_mount(volume)
            if mount.kind == "bind":
                yield from _source_problems(mount.source)
            elif mount.kind not in ("volume", "tmpfs"):
                yield f"a mount of type {mount.kind}, which cannot be copied"
            if isinstance(volume, dict):
                options = volume.keys() - _MOUNT_KEYS
                options |= volume.get("volume", {}).keys() - {"nocopy", "labels"}
                for option in sorted(options):
                    if not option.startswith("x-"):
                        yield f"{option} in the mount at {mount.target}, which cannot be copied"

    def _resolve_mount(self, entry: str | Mapping[str, Any]) -> ServiceMount:
        """Identify a volume by its name in Docker, or by the directory that its driver binds."""
        mount = _mount(entry)
        if mount.kind != "volume" or not mount.source:
            return mount
        definition = self._config.get("volumes", {}).get(mount.source) or {}
        options = definition.get("driver_opts") or {}
        if {"bind", "rbind"}.intersection(str(options.get("o")).split(",")):
            device = str(options.get("device", "")).replace("$$", "$")
            return replace(mount, kind="bind", source=str(self._directory / device))
        return replace(mount, source=definition.get("name") or mount.source)

    def _service(self, name: str, entry: Mapping[str, Any]) -> ComposeService:
        own = (name, *(entry[key] for key in ("container_name", "hostname") if key in entry))
        ports = (*entry.get("ports", ()), *entry.get("expose", ()))
        links = (link.partition(":") for link in entry.get("links", ()))
        mounts = map(self._resolve_mount, entry.get("volumes", ()))
        networks = entry.get("networks") or {"default": None}
        return ComposeService(
            image="" if self._builder(name) else entry.get("image", ""),
            replicas=int(entry.get("scale", entry.get("deploy", {}).get("replicas", 1))),
            ports=tuple(dict.fromkeys(filter(None, map(tcp_port, ports)))),
            depends_on={
                other: dependency["condition"]
                for other, dependency in entry.get("depends_on", {}).items()
            },
            aliases={
                network: (*own, *(settings or {}).get("aliases", ()))
                for network, settings in networks.items()
            },
            links={alias or service: service for service, _, alias in links},
            mounts=tuple(mount for mount in mounts if mount.kind != "tmpfs"),
            restart=entry.get("restart") or "no",
            has_fixed_address=any("ipv4_address" in (each or {}) for each in networks.values()),
        )

    def _builder(self, name: str) -> str | None:
        """Return the service whose build produces this service's image."""
        entry = self._entries[name]
        return name if "build" in entry else self._built.get(entry.get("image"))

    def templates(self, prefix: str, labels: Mapping[str, str]) -> dict[str, Any]:
        """Return a Compose file for containers named PREFIX-SERVICE, without networks or volumes."""
        services = {}
        tags = {name: f"{prefix}:{number}" for number, name in enumerate(self._entries)}
        for name in self.services:
            old = self._entries[name]
            new = {key: value for key, value in old.items() if key in keys.KEPT}
            services[name] = new
            new |= {"container_name": f"{prefix}-{name}", "network_mode": "none"}
            new["labels"] = {**old.get("labels", {}), **labels}
            new["volumes"] = [
                volume for volume in old.get("volumes", ()) if _mount(volume).kind == "tmpfs"
            ]
            if resources := old.get("deploy", {}).get("resources"):
                new["deploy"] = {"resources": resources}
            if builder := self._builder(name):
                new["image"] = tags[builder]
            if "build" in old:
                new["build"] = {**old["build"], "labels": dict(labels)}
                for output in ("tags", "cache_to"):
                    new["build"].pop(output, None)
        shared: dict[str, Any] = {
            kind: self._config[kind] for kind in ("secrets", "configs") if kind in self._config
        }
        return {"services": services, **shared}


def tcp_port(entry: str | int | Mapping[str, Any]) -> int | None:
    """Return the container's port in an entry of ``ports`` or ``expose``, unless it is not TCP.

    >>> tcp_port("127.0.0.1:80:8000/tcp"), tcp_port({"target": 53, "protocol": "udp"})
    (8000, None)
    """
    if isinstance(entry, Mapping):
        entry = f"{entry['target']}/{entry.get('protocol', 'tcp')}"
    _, _, container_part = str(entry).rpartition(":")
    port_range, _, protocol = container_part.partition("/")
    first_port, _, _ = port_range.partition("-")
    return int(first_port) if protocol in ("", "tcp") else None


def _mount(entry: str | Mapping[str, Any]) -> ServiceMount:
    if isinstance(entry, str):  # Compose 1 keeps the short syntax
        source, target, *modes = entry.split(":") if ":" in entry else ("", entry)
        options = ",".join(modes).split(",")
        entry = {
            "type": "bind" if source.startswith("/") else "volume",
            "source": source,
            "target": target,
            "read_only": "ro" in options,
            "volume": {"nocopy": "nocopy" in options},
        }
    source, target = (entry.get(key, "").replace("$$", "$") for key in ("source", "target"))
    return ServiceMount(
        entry["type"],
        source,
        os.path.normpath(target),
        is_read_only=entry.get("read_only", False),
        starts_empty=entry.get("volume", {}).get("nocopy", False),
    )


def _source_problems(source: str) -> Iterator[str]:
    """Only files and directories can be copied. The sockets inside a directory lead nowhere."""
    path = os.path.realpath(source)
    if path in HARMLESS_DEVICES:
        return
    if path in ("/", "/dev") or Path(path).parts[1] in ("proc", "sys"):
        yield f"the mount {source}, which belongs to this machine and cannot be copied"
    elif os.path.exists(path) and not os.path.isfile(path) and not os.path.isdir(path):
        kind = "socket" if Path(path).is_socket() else "device or FIFO"
        yield f"the {kind} {source}, which leads outside the copy"


def _find_compose() -> tuple[tuple[str, ...], bool]:
    """Return the command, and whether it is version 1."""
    for command in (("docker", "compose"), ("docker-compose",)):
        try:
            result = _run((*command, "version", "--short"))
        except OSError:
            continue
        if result.returncode == 0:
            return command, result.stdout.startswith("1.")
    raise NotInstalled(
        "Docker Compose is not installed. See https://docs.docker.com/compose/install/"
    )


def _resolve(
    command: Sequence[str], files: Sequence[str | Path], *, is_v1: bool
) -> dict[str, Any]:
    flags = [f"--file={file}" for file in files]
    argv = (*command, *flags, "config")
    if not is_v1:
        argv = (*argv, "--format=json")
    result = _run(argv)
    if result.returncode:
        raise RequestError(f"Compose rejected {files[0]}: {result.stderr.strip()}")
    if not is_v1:
        return dict(json.loads(result.stdout))
    try:
        import yaml
    except ImportError:
        raise NotInstalled(
            f"Docker Compose 1 requires the Python package pyyaml. {install_hint('pyyaml')}"
        ) from None
    config: dict[str, Any] = yaml.safe_load(result.stdout)
    active = set(os.environ.get("COMPOSE_PROFILES", "").split(","))
    config["services"] = {
        name: entry
        for name, entry in config["services"].items()
        if "profiles" not in entry or active.intersection(entry["profiles"])
    }
    return config


def _run(argv: Sequence[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
