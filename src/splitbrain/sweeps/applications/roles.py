"""Decides which services of a Compose project are programs, and in which order they all start."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Final

from splitbrain.errors import RequestError, UnknownName
from splitbrain.results.verdict_layout import Label
from splitbrain.substrates.docker.compose.config import ComposeService
from splitbrain.sweeps.applications.servers import OTHER, ServerKind, at_port
from splitbrain.sweeps.remarks import OMITTED, Remark

PROGRAM, SERVER, SETUP = ROLES = ("program", "server", "setup")
_COMPLETED: Final = "service_completed_successfully"


def declared_roles(
    services: Mapping[str, ComposeService], roles: Mapping[str, str], setup: Collection[str]
) -> dict[str, str]:
    """Combine the user's roles with those that the project implies, or raise RequestError."""
    for name in (*roles, *setup):
        if name not in services:
            raise UnknownName("service", name, services)
    for role in roles.values():
        if role not in ROLES:
            raise UnknownName("role", str(role), ROLES)
    reasons = dict.fromkeys(setup, "it is also named as a setup")
    for waiter, service in services.items():
        for name, condition in service.depends_on.items():
            if condition == _COMPLETED and name in services:
                reasons[name] = f"{waiter} waits for its completion"
    for name, reason in reasons.items():
        if roles.get(name, SETUP) != SETUP:
            raise RequestError(f"{name} cannot be a {roles[name]}, because {reason}")
    return {**roles, **dict.fromkeys(reasons, SETUP)}


class Roles:
    """The role of each service. A guess decides only whether it can be killed and paused.

    Args:
        declared: the result of ``declared_roles``.
        suspected: the kind of server that each service's configuration suggests.

    Attributes:
        jobs: the services that run once, such as migrations.
        servers: the databases and brokers, including the ``unconfirmed`` ones.
        unconfirmed: the suspected servers that have not been seen running.
        unswept: the services whose calls get no faults, because of their declared role.
        programs: all other services.
        after: the services that must be ready before each one starts. Besides following
            ``depends_on``, programs wait for the jobs, and both wait for the servers.
        is_setup_separable: whether the servers and jobs can start without any program.
    """

    def __init__(
        self,
        services: Mapping[str, ComposeService],
        declared: Mapping[str, str],
        suspected: Mapping[str, ServerKind | None],
    ) -> None:
        self._services = services
        self.jobs = [name for name in services if declared.get(name) == SETUP]
        self.unswept = {name for name, role in declared.items() if role != PROGRAM}
        self.servers = {
            name: suspected[name] or OTHER
            for name in services
            if declared.get(name) == SERVER or (name not in declared and suspected[name])
        }
        self.unconfirmed = self.servers.keys() - declared.keys()
        self._backends: set[str] = set()
        """The programs that listen at a server's port, such as a pooler, and start like servers."""
        self._order()

    def confirm(self, name: str, kind: ServerKind) -> None:
        self.servers[name] = kind
        self.unconfirmed.discard(name)

    def make_program(self, name: str, ports: Collection[int]) -> None:
        """Record that a suspected server is none, given the ports at which it listens."""
        del self.servers[name]
        self.unconfirmed.discard(name)
        if at_port(ports):
            self._backends.add(name)
        self._order()

    def _order(self) -> None:
        """Compute ``after``. This is repeated whenever a suspected server becomes a program."""
        services, backends = self._services, self._backends
        self.after = {
            name: services.keys() & service.depends_on for name, service in services.items()
        }
        others = {*self.jobs, *self.servers}
        self.programs = [name for name in services if name not in others]
        late = set(self.programs) - backends
        providers = {*self.servers, *backends}
        early = {name for name in services if self.closure([name]).isdisjoint(late)}
        first = {name for name in providers if self.closure([name]) <= providers}
        for name in backends:
            self.after[name] |= {
                provider for provider in first if not self.closure([provider]) & backends
            }
        for name in self.jobs:
            self.after[name] |= first
        for name in late:
            self.after[name] |= early
        self.is_setup_separable = self.closure(others) == others

    def closure(self, names: Collection[str]) -> set[str]:
        """Return these services, and all that must start before them."""
        needed = list(names)
        for name in needed:  # the loop also visits those that it appends
            needed += self.after[name].difference(needed)
        return set(needed)

    def remarks(self, ports: Mapping[str, int]) -> Iterator[Remark]:
        """Return the lines for the verdict, given the port at which each service listens."""
        servers = []
        for name, kind in self.servers.items():
            details = ["declared" if name in self.unswept else kind.name]
            if name in ports:
                details.append(f"listens at {ports[name]}")
            servers.append(f"{name} ({', '.join(details)})")
        groups = {"programs": self.programs, "servers": servers, "setup": self.jobs}
        texts = (f"{label}: {', '.join(names)}" for label, names in groups.items() if names)
        yield Remark(Label.TESTED, f"with these roles: {'; '.join(texts)}", OMITTED)
        skipped = [f"{name} (setup)" for name in self.jobs]
        skipped += (
            f"{name} (declared a server)" for name in self.servers if name in self.unswept
        )
        if skipped:
            yield Remark(Label.UNTESTED, f"all calls of {', '.join(skipped)}")
