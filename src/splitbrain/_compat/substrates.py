"""The released option classes of the substrates. Testbeds accept them as well as the current ones."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from splitbrain.contracts.option import Options
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import RequestError
from splitbrain.substrates.addresses import PORT
from splitbrain.substrates.docker.options import DockerOptions
from splitbrain.substrates.local.testbed import LocalOptions
from splitbrain.substrates.sim.knobs import KnobOptions
from splitbrain.substrates.ssh.hosts import Entry, SshOptions

KNOBS = {name: declared.words for name, declared in KnobOptions.declarations().items()}


def bool_option(spec: TestSpec, name: str, *, default: bool) -> bool:
    """Return the value of a boolean option. Raise RequestError if it is not a boolean."""
    value = spec.options.get(name, default)
    try:
        return msgspec.convert(value, bool, strict=False)
    except msgspec.ValidationError as error:
        raise RequestError(
            f"invalid value {value!r} for option {name}: expected true or false", option=name
        ) from error


def _attributes(options: Options) -> dict[str, Any]:
    names = (name.replace("-", "_") for name in options.declarations())
    newer = ("failed_data_mb", "log_files")
    return {name: getattr(options, name) for name in names if name not in newer}


class LocalSettings(msgspec.Struct, frozen=True, kw_only=True):
    proxies: bool = True
    clients: bool = False
    keep_data: bool = False
    cut_mode: str = "mixed"
    port_base: int = 0

    @classmethod
    def from_spec(cls, spec: TestSpec) -> LocalSettings:
        options = LocalOptions.from_spec(spec)
        converted = {"clients": bool(options.clients), "port_base": options.port_base or 0}
        return cls(**_attributes(options) | converted)


class DockerSettings(msgspec.Struct, frozen=True, kw_only=True):
    image: str = ""
    memory: int = 0
    cpus: float = 0.0
    keep_data: bool = False
    publish: bool = False
    packets: str = "auto"
    compose: str = ""
    containers: tuple[str, ...] = ()
    node_services: tuple[str, ...] = ()
    client_service: str = ""
    port: int = 0
    confine_clients: bool = True

    @property
    def attached(self) -> bool:
        return bool(self.compose or self.containers)

    @property
    def memory_limit(self) -> int:
        return self.memory

    @classmethod
    def from_spec(cls, spec: TestSpec) -> DockerSettings:
        options = DockerOptions.from_spec(spec)
        return cls(
            **_attributes(options) | {"memory": options.memory_limit, "port": options.port or 0}
        )

    def check(self) -> None:
        values = msgspec.structs.asdict(self) | {"memory": self.memory or ""}
        DockerOptions(**values).validate(TestSpec(workload=""))


class SshSettings(msgspec.Struct, frozen=True, kw_only=True):
    hosts: tuple[Entry, ...]
    remote_dir: str = ""
    port: int = PORT
    keep_data: bool = False

    @classmethod
    def from_spec(cls, spec: TestSpec) -> SshSettings:
        options = SshOptions.from_spec(spec)
        converted = {"hosts": options.hosts_of(spec.nodes), "port": options.port or PORT}
        return cls(**_attributes(options) | converted)

    def hosts_of(self, nodes: Sequence[str]) -> tuple[Entry, ...]:
        return self.hosts


async def abilities(options: SshSettings) -> object:
    from splitbrain.substrates.ssh.access import limitations  # requires paramiko

    return await limitations(options.hosts)
