"""Decides which services of a Compose project are programs, and in which order they all start."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from splitbrain.campaigns.sweep.servers import Kind, recognize
from splitbrain.substrates.docker.compose.config import Service

_COMPLETED: Final = "service_completed_successfully"


class Roles:
    """The role of each service.

    Args:
        ports: the ports of each service, including those of its image.
        setup: further services that run once.

    Attributes:
        jobs: the services that run once, such as migrations.
        servers: the databases and brokers.
        programs: all other services.
        after: the services that must be ready before each one starts. Besides following
            ``depends_on``, programs wait for the jobs, and both wait for the servers.
        is_setup_separable: whether the servers and jobs can start without any program.
    """

    def __init__(
        self,
        services: Mapping[str, Service],
        ports: Mapping[str, Collection[int]],
        setup: Collection[str],
    ) -> None:
        self.after = {
            name: services.keys() & service.depends_on for name, service in services.items()
        }
        self.jobs = set(setup).union(
            name
            for service in services.values()
            for name, condition in service.depends_on.items()
            if condition == _COMPLETED and name in services
        )
        self.servers: dict[str, Kind] = {
            name: kind
            for name, service in services.items()
            if name not in self.jobs and (kind := recognize(service.image, ports[name]))
        }
        self.programs = [
            it for it in services if it not in self.jobs and it not in self.servers
        ]
        early = {it for it in services if self._closure(it).isdisjoint(self.programs)}
        first = {it for it in self.servers if self._closure(it) <= self.servers.keys()}
        self.is_setup_separable = len(early) + len(self.programs) == len(services)
        for name in self.jobs:
            self.after[name] |= first
        for name in self.programs:
            self.after[name] |= early

    def _closure(self, name: str) -> set[str]:
        """Return a service and all that it depends on. Compose has rejected any cycle."""
        return {name}.union(*map(self._closure, self.after[name]))
