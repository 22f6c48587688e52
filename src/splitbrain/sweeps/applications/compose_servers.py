"""The databases and brokers of a Compose project, as far as faults can strike them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from splitbrain.errors import CannotError
from splitbrain.sweeps.applications.application import FILE_BYTES_MAX
from splitbrain.sweeps.applications.servers import ServerKind
from splitbrain.sweeps.calls import DATA_LOSS, SERVER_RESTART

if TYPE_CHECKING:
    from splitbrain.substrates.docker.compose.container import Container
    from splitbrain.substrates.docker.compose.volumes import Volumes

_CACHES_AND_BROKERS: Final = ("Redis", "RabbitMQ", "NATS", "Memcached")
_REDIS_FILES: Final = (".rdb", ".aof")
"""Redis writes one of these only if it is configured to keep its data."""


async def has_saved_data(kind: ServerKind, container: Container, volumes: Volumes) -> bool:
    """Whether a volatile server that has just been shut down has shown that it keeps its data."""
    if kind.name != "Redis":
        return kind.name == "RabbitMQ"
    mounts = [
        view.mount.target
        for view in volumes.views
        if view.node == container.name and not view.mount.is_read_only
    ]
    try:
        paths = await container.read_files(mounts, FILE_BYTES_MAX)
    except CannotError:  # there are too many
        return True
    return any(path.endswith(_REDIS_FILES) for path in paths)


class ComposeServer:
    """Implements ``SweptServer``."""

    def __init__(
        self,
        kind: ServerKind,
        container: Container,
        volumes: Volumes,
        await_ready: Callable[[], Awaitable[None]],
        *,
        keeps_data: bool,
    ) -> None:
        self.faults = frozenset({SERVER_RESTART} if keeps_data else ())
        if kind.name in _CACHES_AND_BROKERS and not volumes.is_shared(container.name):
            self.faults |= {DATA_LOSS}
        self._container = container
        self._volumes = volumes
        self._await_ready = await_ready

    async def shut_down(self) -> None:
        await self._container.shut_down()

    async def start(self, *, loses_data: bool) -> None:
        if loses_data:
            await self._container.remove()
            await self._volumes.restore_node(self._container.name)
            await self._container.create()
        await self._container.restart()
        await self._await_ready()
