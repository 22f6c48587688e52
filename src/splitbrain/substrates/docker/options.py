"""The options of ``--on docker``."""

from __future__ import annotations

import re
from typing import Literal

from splitbrain.contracts.option import option
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.substrates.packets.testbed import PortOptions

_UNITS = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30}
_MEMORY_BYTES_MIN = 6 << 20


class DockerOptions(PortOptions, owner="docker"):
    image: str = option(
        "", "Image in which the nodes run, instead of the one that splitbrain builds."
    )
    memory: str = option("", "Memory limit of each node's container, such as 256m.")
    cpus: float = option(
        0.0,
        "Number of cores for each node's container, such as 0.5 (0: no limit).",
        between=(0, 4096),
    )
    publish: bool = option(
        False, "Publish each node's port on 127.0.0.1, and let the clients connect there."
    )
    packets: Literal["auto", "host", "container"] = option(
        "auto",
        "Where the agents that inject link faults run: on the host, or in helper containers. "
        "With auto they run on the host if the user is root.",
    )
    compose: str = option(
        "", "Test the existing containers of this Compose project, like --compose."
    )
    containers: tuple[str, ...] = option(
        "", "Test these existing containers, separated by commas, like --container."
    )

    @property
    def attached(self) -> bool:
        """Whether the nodes are existing containers."""
        return bool(self.compose or self.containers)

    @property
    def memory_limit(self) -> int:
        """The option ``memory`` in bytes; 0 for no limit."""
        return memory_bytes(self.memory)

    def validate(self, spec: TestSpec) -> None:
        memory_bytes(self.memory)
        if 0 < self.cpus < 0.01:
            raise RequestError(
                f"option cpus={self.cpus!r}: choose a number of cores such as 0.5"
            )
        if self.compose and self.containers:
            raise RequestError("--compose and --container exclude each other: use one")
        if not self.attached:
            if self.port:
                raise RequestError(
                    f"option port={self.port} goes with --compose or --container; leave it out"
                )
            return
        for name in ("image", "memory", "cpus", "publish", "keep_data"):
            if getattr(self, name):
                raise RequestError(
                    f"option {name.replace('_', '-')} is for containers that the run creates; those of "
                    "--compose and --container are not changed: leave it out"
                )


def memory_bytes(text: str) -> int:
    """``256m`` in bytes; 0 for nothing.

    >>> memory_bytes("256m")
    268435456

    Raises:
        RequestError: it is malformed, or less than the engine allows.
    """
    if not text:
        return 0
    match = re.fullmatch(r"(\d+)([kmg]?)b?", text.lower())
    size = int(match[1]) * _UNITS[match[2]] if match else 0
    if size < _MEMORY_BYTES_MIN:
        raise RequestError(f"option memory={text!r}: choose a size such as 256m, at least 6m")
    return size
