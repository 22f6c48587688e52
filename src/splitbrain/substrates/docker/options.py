"""The options of ``--on docker``."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import Literal

from splitbrain.contracts.option import option
from splitbrain.contracts.option_values import invalid_value
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.substrates.packets.testbed import PortOptions

_UNITS = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30}
_MEMORY_BYTES_MIN = 6 << 20
_PROJECT_NAME = re.compile(r"[a-z0-9_-]+")


class DockerOptions(PortOptions, owner="docker"):
    image: str = option(
        "", "Docker image to run the nodes in, instead of the one that splitbrain builds."
    )
    memory: str = option("", "Memory limit for each node's container, such as 256m.")
    cpus: float = option(
        0.0,
        "CPU limit for each node's container, in cores, such as 0.5 (0: no limit).",
        between=(0, 4096),
    )
    publish: bool = option(
        False,
        "Publish each node's port on 127.0.0.1, and connect clients through the published "
        "ports.",
    )
    packets: Literal["auto", "host", "container"] = option(
        "auto",
        "Where to run the processes that inject network faults: on the Docker host (host) or "
        "in helper containers (container). With auto, they run on the host if splitbrain "
        "runs as root.",
    )
    compose: str = option(
        "",
        "Compose file to test a private copy of, or the name of a running Compose project. "
        "Equivalent to --compose.",
    )
    containers: tuple[str, ...] = option(
        "", "Comma-separated names of existing containers to test. Equivalent to --container."
    )
    node_services: tuple[str, ...] = option(
        "",
        "Comma-separated Compose services that are the nodes. The other services run without "
        "faults or clients. The default is all services except the client-service.",
    )
    client_service: str = option(
        "",
        "Compose service, or with --container the container, in which the client program runs. "
        "By default, it runs on this machine.",
    )
    confine_clients: bool = option(
        True,
        "In a copy of a Compose project, let client programs and a system file's commands connect "
        "only to the copy. If false, the test does not start while the original is running.",
    )

    @property
    def compose_files(self) -> tuple[str, ...]:
        """The files in ``compose``. A valid name of a project is never taken for a path."""
        text = self.compose
        if not text or is_project_name(text):
            return ()
        if "/" in text or text.endswith((".yaml", ".yml", ".json")) or os.path.exists(text):
            return (text,) if os.path.exists(text) else tuple(text.split(","))
        return ()

    @property
    def is_copy(self) -> bool:
        """Whether each run starts its own copy of a Compose project."""
        return bool(self.compose_files)

    @property
    def attached(self) -> bool:
        """Whether the nodes are containers with their own commands, which may be those of a copy."""
        return bool(self.compose or self.containers)

    @property
    def memory_limit(self) -> int:
        """The ``memory`` option in bytes, or 0 for no limit."""
        return memory_bytes(self.memory)

    def ports_of(self, nodes: Sequence[str]) -> dict[str, int]:
        """Return each node's port according to ``port``, or 0 if that does not determine it."""
        ports = self.ports
        if len(ports) == 1:
            return dict.fromkeys(nodes, ports[0])
        if len(ports) != len(nodes):
            expected = f"expected one port, or one for each of the nodes {', '.join(nodes)}"
            raise invalid_value("port", self.port, expected)
        return dict(zip(nodes, ports, strict=True))

    def validate(self, spec: TestSpec) -> None:
        memory_bytes(self.memory)
        if 0 < self.cpus < 0.01:
            raise RequestError(
                f"invalid value {self.cpus!r} for option cpus: expected at least 0.01 cores, "
                "or 0 for no limit",
                option="cpus",
            )
        if self.compose and self.containers:
            raise RequestError(
                "--compose and --container cannot be used together", setting="compose"
            )
        require_compose_files(self)
        has_ports = any(self.ports)
        if not self.attached:
            if has_ports:
                raise RequestError(
                    f"--option port={self.port} applies only to existing containers. Remove "
                    "the option, or select existing containers with --compose or --container",
                    option="port",
                )
            return
        for name in ("image", "memory", "cpus", "publish", "keep_data"):
            if getattr(self, name):
                raise RequestError(
                    f"--option {name.replace('_', '-')} applies only to containers that "
                    "splitbrain creates, so it cannot be used with --compose or --container. "
                    "Remove the option",
                    option=name.replace("_", "-"),
                )


def reject_unused_services(options: DockerOptions) -> None:
    """Raise RequestError if an option names services, but the test has none."""
    if options.node_services and not options.compose:
        raise RequestError("option node-services requires --compose", option="node-services")
    if options.client_service and not options.attached:
        raise RequestError(
            "option client-service requires --compose or --container", option="client-service"
        )


def is_project_name(text: str) -> bool:
    """Whether Compose allows this name for a project."""
    return _PROJECT_NAME.fullmatch(text) is not None


def require_compose_files(options: DockerOptions) -> None:
    """Raise RequestError if ``--compose`` is a path, but not that of a file."""
    for path in options.compose_files:
        if not os.path.isfile(path):
            problem = "is a directory" if os.path.isdir(path) else "does not exist"
            raise RequestError(
                f"--compose takes a Compose file or the name of a running project, but {path!r} "
                f"{problem}",
                setting="compose",
            )


def memory_bytes(text: str) -> int:
    """Convert a size such as ``256m`` to bytes. An empty string gives 0.

    >>> memory_bytes("256m")
    268435456

    Raises:
        RequestError: the size is malformed or below Docker's minimum.
    """
    if not text:
        return 0
    match = re.fullmatch(r"(\d+)([kmg]?)b?", text.lower())
    size = int(match[1]) * _UNITS[match[2]] if match else 0
    if size < _MEMORY_BYTES_MIN:
        raise RequestError(
            f"invalid value {text!r} for option memory: expected a size of at least 6m, such "
            "as 256m",
            option="memory",
        )
    return size
