"""Reads a Compose project, and derives a file that shares nothing with its other copies."""

from __future__ import annotations

import contextlib
import functools
import json
import logging
import os
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from splitbrain.env.install_hints import install_hint
from splitbrain.errors import NotInstalled, RequestError
from splitbrain.masking import add_variables
from splitbrain.substrates.docker.compose import keys
from splitbrain.substrates.docker.compose.builds import Builds

HARMLESS_DEVICES: Final = ("/dev/null", "/dev/random", "/dev/urandom", "/dev/zero")
_RESTARTS: Final = {"any": "always", "none": "no"}
_DEFINED: Final = ("networks", "volumes", "secrets", "configs")
"""The keys with which a service refers to definitions at the top level."""
_LISTED_MAX: Final = 3
_DEFAULT_FILES: Final = (
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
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


class PublishedPort(NamedTuple):
    """A TCP port of this machine that leads to ``target``. ``host`` may be empty."""

    host: str
    number: int
    target: int


@dataclass(frozen=True)
class ComposeService:
    """What a service's container does not show.

    Attributes:
        image: the name of its image, or "" if the project builds it.
        ports: the TCP ports in its ``ports`` and ``expose``.
        depends_on: the condition for each service that must start first.
        aliases: its host names in each of its networks.
        links: the service behind each additional host name that it uses.
        restart: its restart policy, from ``restart`` or ``deploy.restart_policy``.
        optional: the dependencies that may fail.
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
    published: tuple[PublishedPort, ...] = ()
    optional: frozenset[str] = frozenset()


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
        self._files = [Path(file).absolute() for file in files]
        self.file = self._files[0]
        self._directory = self.file.parent
        self.name: str = config.get("name") or _default_name(self._directory)
        everything = self._entries = config.get("services") or {}
        if is_v1:
            self._entries = {
                name: each for name, each in everything.items() if _is_active(each)
            }
        elif any("build" in entry for entry in everything.values()):
            with contextlib.suppress(RequestError):  # an unused profile need not be valid
                complete = _resolve((*self.command, "--profile=*"), files, is_v1=False)
                everything = complete["services"] | everything
                config["secrets"] = complete.get("secrets", {})
        for entry in everything.values():
            variables = entry.get("environment") or {}
            add_variables({name: str(value or "") for name, value in variables.items()})
        self.builds = Builds(self.name, everything, everything.keys() - self._entries.keys())
        services = {name: self._service(name, entry) for name, entry in self._entries.items()}
        self.services = {
            name: service for name, service in services.items() if service.replicas
        }
        for finding in keys.findings(config, ""):
            if finding.rule.rejection:
                problem = _problem(finding)
                raise RequestError(f"cannot copy {files[0]}, because it uses {problem}")
        for name in self.services:
            for problem in self._problems(self._entries[name]):
                raise RequestError(
                    f"cannot copy the service {name!r}, because it uses {problem}. Change the "
                    "service in an override file and pass both files, or omit it with scale: 0"
                )
        if not self.services:
            raise RequestError(f"{files[0]} has no services")

    def _definitions(self, entry: Mapping[str, Any], kind: str) -> dict[str, Any]:
        """Return the networks, volumes, secrets or configs that a service uses."""
        if kind == "volumes":
            names = [_mount(volume).source for volume in entry.get(kind, ())]
        else:
            used = entry.get(kind) or (["default"] if kind == "networks" else [])
            names = [each if isinstance(each, str) else each["source"] for each in used]
        defined = self._config.get(kind) or {}
        return {name: defined[name] or {} for name in names if name in defined}

    def _findings(self, entry: Mapping[str, Any]) -> Iterator[keys.Finding]:
        yield from keys.findings(entry, "services.*")
        for kind in _DEFINED:
            for name, definition in self._definitions(entry, kind).items():
                yield from keys.findings(definition, f"{kind}.*", f"{kind}.{name}.")

    def _problems(self, entry: Mapping[str, Any]) -> Iterator[str]:
        yield from (_problem(each) for each in self._findings(entry) if each.rule.rejection)
        for kind in ("secrets", "configs"):
            for name, definition in self._definitions(entry, kind).items():
                if "file" in definition:
                    yield from _source_problems(definition["file"])
                else:
                    yield f"{name!r} in {kind}, which is not a file"
        for mount in map(self._resolve_mount, entry.get("volumes", ())):
            if mount.kind == "bind":
                yield from _source_problems(mount.source)

    def report_changes(self, *, is_sweep: bool) -> None:
        """Print how a copy differs from the result of ``compose up``, if the file is affected."""
        if unused := unused_files(self._files):
            paths = [os.path.relpath(file) for file in (*self._files, *unused)]
            names = " and ".join(paths[len(self._files) :])
            value = " --compose ".join(paths) if is_sweep else ",".join(paths)
            note_once(
                f"the test does not use {names}, which 'docker compose up' would apply. "
                f"To include it, pass --compose {value}"
            )
        users: dict[str, dict[str, list[str]]] = {}
        findings = [(self.name, keys.findings(self._config, ""))]
        findings += [(name, self._findings(self._entries[name])) for name in self.services]
        for name, found in findings:
            for key, rule, _ in found:
                if text := rule.in_sweeps if is_sweep else rule.in_runs:
                    users.setdefault(text, {}).setdefault(key, []).append(name)
        lines = [
            f"{', '.join(f'{key} ({_listed(names)})' for key, names in by_key.items())}: {text}"
            for text, by_key in users.items()
        ]
        networks = [set(service.aliases) for service in self.services.values()]
        if any(first.isdisjoint(second) for first in networks for second in networks):
            lines.append("networks: services without a common network can reach each other")
        if lines:
            heading = f"the copy differs from {self.file.name} in these keys:"
            note_once("\n  ".join([heading, *lines]))

    def host_names(self, caller: str, callee: str, number: int) -> list[str]:
        """Return the names under which a service resolves a container, which is numbered from 1."""
        own = self.services[caller]
        generated = [separator.join((self.name, callee, str(number))) for separator in "-_"]
        names = [alias for alias, linked in own.links.items() if linked == callee]
        for network, aliases in self.services[callee].aliases.items():
            if network in own.aliases:
                definition = (self._config.get("networks") or {}).get(network) or {}
                default = network if definition.get("external") else f"{self.name}_{network}"
                for name in (*aliases, *generated):
                    names += (name, f"{name}.{definition.get('name') or default}")
        return list(dict.fromkeys(names))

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
        ports = (*entry.get("ports", ()), *entry.get("expose", ()))
        links = [link.partition(":") for link in entry.get("links", ())]
        dependencies = {service: {"condition": "service_started"} for service, _, _ in links}
        dependencies |= entry.get("depends_on", {})
        mounts = map(self._resolve_mount, entry.get("volumes", ()))
        networks = entry.get("networks") or {"default": None}
        return ComposeService(
            image="" if self.builds.builder(name) else entry.get("image", ""),
            replicas=int(entry.get("scale", entry.get("deploy", {}).get("replicas", 1))),
            ports=tuple(dict.fromkeys(filter(None, map(tcp_port, ports)))),
            depends_on={other: each["condition"] for other, each in dependencies.items()},
            aliases={
                network: _host_names(name, entry, settings or {})
                for network, settings in networks.items()
            },
            links={alias or service: service for service, _, alias in links},
            mounts=tuple(mount for mount in mounts if mount.kind != "tmpfs"),
            restart=_restart_policy(entry),
            has_fixed_address=any("ipv4_address" in (each or {}) for each in networks.values()),
            published=tuple(
                port for each in entry.get("ports", ()) for port in _published(each)
            ),
            optional=frozenset(
                other for other, each in dependencies.items() if not each.get("required", True)
            ),
        )

    @contextlib.contextmanager
    def build_plan(
        self, prefix: str, labels: Mapping[str, str]
    ) -> Iterator[tuple[dict[str, Any], list[list[str]]]]:
        """Yield a Compose file for the images of ``templates``, and the groups to build in turn."""
        with self.builds.plan(self.services, prefix, labels) as (services, groups):
            yield {"services": services, **self._shared()}, groups

    def _shared(self) -> dict[str, Any]:
        return {kind: self._config.get(kind) or {} for kind in ("secrets", "configs")}

    def templates(self, prefix: str, labels: Mapping[str, str]) -> dict[str, Any]:
        """Return a Compose file for containers named PREFIX-SERVICE, without networks or volumes."""
        services = {}
        for name in self.services:
            old = self._entries[name]
            new = {key: value for key, value in old.items() if key in keys.PASSED_ON}
            services[name] = new
            new |= {"container_name": f"{prefix}-{name}", "network_mode": "none"}
            new["labels"] = {**old.get("labels", {}), **labels}
            new["volumes"] = [
                volume for volume in old.get("volumes", ()) if _mount(volume).kind == "tmpfs"
            ]
            if resources := old.get("deploy", {}).get("resources"):
                new["deploy"] = {"resources": resources}
            if builder := self.builds.builder(name):
                new["image"] = self.builds.tag(prefix, builder)
            elif old.get("pull_policy") == "never":
                new["pull_policy"] = "never"
        return {"services": services, **self._shared()}


@functools.cache
def note_once(text: str) -> None:
    """Print a note, unless another copy of this process has already done so."""
    logging.getLogger(__name__).warning("note: %s", text)


def _problem(finding: keys.Finding) -> str:
    setting = f"{finding.key}: {finding.value}" if finding.value else finding.key
    return f"{setting}, so {finding.rule.rejection}"


def _listed(names: Sequence[str]) -> str:
    names = list(dict.fromkeys(names))
    return ", ".join(names) if len(names) <= _LISTED_MAX else f"{len(names)} services"


def _host_names(
    name: str, entry: Mapping[str, Any], network: Mapping[str, Any]
) -> tuple[str, ...]:
    """Return the names of a service in a network, given its settings there.

    >>> _host_names("db", {"hostname": "h"}, {"aliases": ["a"], "use_service_name_alias": False})
    ('h', 'a')
    """
    names = [name] if network.get("use_service_name_alias", True) else []
    names += [entry[key] for key in ("container_name", "hostname") if key in entry]
    return (*names, *network.get("aliases", ()))


def _restart_policy(entry: Mapping[str, Any]) -> str:
    """As in Compose, ``deploy.restart_policy`` takes priority, and its delays have no effect.

    >>> _restart_policy({"deploy": {"restart_policy": {"condition": "on-failure", "max_attempts": 3}}})
    'on-failure:3'
    """
    policy = entry.get("deploy", {}).get("restart_policy")
    if policy is None:
        return entry.get("restart") or "no"
    condition: str = policy.get("condition", "any")
    if condition == "on-failure" and policy.get("max_attempts"):
        return f"{condition}:{policy['max_attempts']}"
    return _RESTARTS.get(condition, condition)


def _published(entry: str | int | Mapping[str, Any]) -> Iterator[PublishedPort]:
    """Yield the fixed ports of this machine in an entry of ``ports``.

    >>> [tuple(port) for port in _published("127.0.0.1:80-81:8000-8001/tcp")]
    [('127.0.0.1', 80, 8000), ('127.0.0.1', 81, 8001)]
    """
    first_target = tcp_port(entry)
    if isinstance(entry, Mapping):
        host, numbers = entry.get("host_ip", ""), str(entry.get("published") or "")
        is_range = False
    else:
        outside, _, inside = str(entry).rpartition(":")
        host, _, numbers = outside.rpartition(":")
        is_range = "-" in inside
    if numbers and first_target:
        first, _, last = numbers.partition("-")
        for offset, number in enumerate(range(int(first), int(last or first) + 1)):
            yield PublishedPort(host.strip("[]"), number, first_target + offset * is_range)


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
    return dict(yaml.safe_load(result.stdout))


def _is_active(entry: Mapping[str, Any]) -> bool:
    """Compose 1 also lists the services of the other profiles."""
    active = set(os.environ.get("COMPOSE_PROFILES", "").split(","))
    return "profiles" not in entry or not active.isdisjoint(entry["profiles"])


def unused_files(files: Sequence[Path]) -> list[Path]:
    """Return the files that Compose would add to the first one, if no file were named."""
    first, directory = files[0], files[0].parent
    if listed := _variable("COMPOSE_FILE", directory):
        separator = _variable("COMPOSE_PATH_SEPARATOR", directory) or os.pathsep
        defaults = [directory / name for name in listed.split(separator)]
    elif first.name in _DEFAULT_FILES:
        overrides = [directory / name.replace(".", ".override.") for name in _DEFAULT_FILES]
        defaults = [first, *filter(Path.is_file, overrides)]
    else:
        return []
    if first.resolve() not in map(Path.resolve, defaults):
        return []
    used = {file.resolve() for file in files}
    return [file for file in defaults if file.resolve() not in used]


def _variable(name: str, directory: Path) -> str:
    """Return a setting of Compose, from the environment or else from the project's ``.env``."""
    value = os.environ.get(name, "")
    with contextlib.suppress(OSError):
        variables = (directory / ".env").read_text("utf-8", "replace")
        if assignment := re.search(rf"^(?:export )?{name}=(\S+)", variables, re.MULTILINE):
            value = value or assignment[1].strip("'\"")
    return value


def _default_name(directory: Path) -> str:
    """Compose 1 does not print the project's name."""
    name = _variable("COMPOSE_PROJECT_NAME", directory) or directory.name
    return re.sub(r"[^-_a-z0-9]", "", name.lower())


def _run(argv: Sequence[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
