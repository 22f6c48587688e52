"""How the runner, the harness and the faults see a system that consists of named services."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol, runtime_checkable

import msgspec

from splitbrain.contracts.capabilities import SelfManaged
from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import Testbed


class ServiceView(msgspec.Struct, frozen=True, kw_only=True):
    """One service in one test.

    Attributes:
        spec: the test as the service's system sees it, with only its own nodes.
        model: the faults that random schedules may inject on its nodes.
        impossible: the faults that its system rules out, each with advice for the user.
        is_spared: whether no fault may target its nodes, even on request.
        calls: the services whose addresses it receives.
        is_replicated: whether its nodes connect to each other.
        is_entry: whether the clients connect to it.
        is_proxy: whether it forwards the connections of another service's clients.
    """

    name: str
    system: SystemUnderTest
    spec: TestSpec
    model: Mapping[Fault, Limit]
    impossible: Mapping[Fault, str] = {}
    is_spared: bool
    calls: tuple[str, ...]
    is_replicated: bool
    is_entry: bool
    is_proxy: bool

    @property
    def nodes(self) -> tuple[str, ...]:
        return self.spec.nodes


class Composite(SelfManaged):
    """A system that consists of services.

    Attributes:
        systems: the system of each service.
        clients: the user's client for each vocabulary.
        targets: the names that faults can target, besides the generic roles.
    """

    systems: Mapping[str, SystemUnderTest]
    clients: Mapping[str, Any]
    targets: tuple[str, ...]

    def select_nodes(self, spec: TestSpec) -> tuple[str, ...]:
        """Return the nodes of a new test, given those that the command line implies."""
        raise NotImplementedError

    async def open_session(self, spec: TestSpec, vocabulary: str, address: str) -> Any:
        """Create one of the user's ``clients``."""
        raise NotImplementedError

    def services(self, spec: TestSpec) -> Sequence[ServiceView]:
        raise NotImplementedError


class RunningComposite(RunningSystem):
    """A started ``Composite``."""

    def service(self, name: str) -> tuple[RunningSystem, Testbed]:
        """Return a started service, and a testbed that has only its nodes."""
        raise NotImplementedError

    async def crash_loops(self, is_over: Callable[[], bool]) -> Sequence[str]:
        """Wait until the supervised commands stay up, and return the nodes of those that do not."""
        raise NotImplementedError

    async def launch_all(self) -> None:
        """Start every service without waiting for any, as a dry run does."""
        raise NotImplementedError


@runtime_checkable
class HasUrl(Protocol):
    """A system whose servers applications do not reach over plain HTTP."""

    def connection_url(self, addresses: Sequence[str]) -> str:
        """Return the URL for these servers, or "" if one URL cannot stand for several."""


def services_of(system: SystemUnderTest, spec: TestSpec) -> Sequence[ServiceView]:
    """Return the services of a stack, or nothing for any other system."""
    return system.services(spec) if isinstance(system, Composite) else ()


def ready_seconds_of(system: SystemUnderTest, spec: TestSpec) -> float:
    """Return how long a system may take to start. Its services can have their own option."""
    specs = [service.spec for service in services_of(system, spec)] or [spec]
    return max(RunOptions.of(each).ready_seconds for each in specs)


def service_of(target: str, services: Sequence[ServiceView]) -> ServiceView | None:
    """Return the service in a target such as ``db``, ``db:leader``, ``db-1`` or ``db/queue``."""
    name = target.partition(":")[0].partition("/")[0]
    return next(
        (service for service in services if name == service.name or name in service.nodes), None
    )
