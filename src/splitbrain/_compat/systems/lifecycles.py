"""The old constructors of running systems. Each creates a ``DeployedCluster``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from itertools import cycle
from types import SimpleNamespace
from typing import Any

from msgspec.structs import replace

from splitbrain._compat.systems.adapter import OldSystem, adapt
from splitbrain.contracts.deployment import Deployment
from splitbrain.contracts.discovery import Table
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import Testbed
from splitbrain.systems.client_program.client_adapter import (
    AnyServers,
    with_client_program,
)
from splitbrain.systems.client_program.command import has_client_program
from splitbrain.systems.cluster import DeployedCluster
from splitbrain.systems.endpoints import Endpoint
from splitbrain.systems.sql.database import SqlDatabase
from splitbrain.systems.sql.deployment import SqlDeployment
from splitbrain.systems.sql.table import Dialect

_NO_NODES: Any = SimpleNamespace(nodes={})


def _bundled(name: str, spec: TestSpec, timeout_s: float) -> tuple[SystemUnderTest, TestSpec]:
    options = {**spec.options, **RunOptions.named(op_timeout=timeout_s)}
    return Table[Any]("SYSTEMS")[name](), replace(spec, options=options)


class Started(DeployedCluster):
    """The launched servers of a bundled database. The system determines the remaining arguments."""

    def __init__(
        self, system: Any, spec: TestSpec, testbed: Testbed, *_: Any, **_named: Any
    ) -> None:
        super().__init__(system._current(), spec, testbed)

    async def start(self) -> None:
        """Do nothing, because ``ready`` starts any replication."""


class ExistingEtcd(DeployedCluster):
    def __init__(self, spec: TestSpec, op_timeout_s: float) -> None:
        super().__init__(*_bundled("etcd", spec, op_timeout_s), _NO_NODES)
        self.prefix = self.deployment.namespace


class ExistingRedis(DeployedCluster):
    def __init__(self, spec: TestSpec, timeout_s: float) -> None:
        super().__init__(*_bundled("redis", spec, timeout_s), _NO_NODES)
        self.prefix = self.deployment.namespace


class ExistingBrokers(DeployedCluster):
    def __init__(
        self, spec: TestSpec, endpoints: Sequence[Endpoint], broker: Any, ledger: Any
    ) -> None:
        urls = RunOptions.named(endpoints=",".join(endpoint.url for endpoint in endpoints))
        spec = replace(spec, options={**spec.options, **urls})
        super().__init__(*_bundled("rabbitmq", spec, broker.timeout_s), _NO_NODES)
        vars(self.deployment)["_ledger"] = ledger
        self.prefix = self.deployment.namespace


class TrackedSystem(DeployedCluster):
    _is_old_plugin = True

    def __init__(
        self, spec: TestSpec, connect: Callable[[str], Awaitable[Any]], system: Any = None
    ) -> None:
        class Calls(Deployment):
            async def open_session(self, node: str, vocabulary: str) -> Any:
                return await connect(self.address(node))

            async def server_version(self, node: str) -> Any:
                if not system:
                    return None
                return await system.server_version(self.address(node))

        described = SystemUnderTest()
        described.vocabularies = frozenset({"kv", "txn", "queue", "lock", "watch"})
        super().__init__(described, spec, _NO_NODES, Calls)
        self.prefix = self.deployment.namespace
        self.changed = self._written_keys


class ExistingSystem(DeployedCluster):
    def __init__(
        self,
        spec: TestSpec,
        endpoints: Sequence[Endpoint],
        connect: Callable[[Endpoint], Awaitable[Any]],
        clear: Callable[[Endpoint, str], Awaitable[None]],
    ) -> None:
        class Calls(Deployment):
            async def open_session(self, node: str, vocabulary: str) -> Any:
                return await connect(by_node[node])

            async def drop_namespace(self) -> None:
                await clear(endpoints[0], self.namespace)

        self.endpoints = by_node = dict(zip(spec.nodes, cycle(endpoints), strict=False))
        super().__init__(SystemUnderTest(), spec, _NO_NODES, Calls)
        self.prefix = self.deployment.namespace


class ExistingSystemByProgram(DeployedCluster):
    def __init__(self, spec: TestSpec, clients: Any) -> None:
        super().__init__(with_client_program(AnyServers(), spec), spec, _NO_NODES)
        vars(self.deployment)["_clients"] = clients


class SqlServers(DeployedCluster):
    def __init__(
        self,
        system: Any,
        spec: TestSpec,
        testbed: Testbed,
        dialect: Dialect,
        connect: Callable[[str], Awaitable[Any]],
        places: Mapping[str, str] = {},
    ) -> None:
        class Calls(SqlDeployment):
            async def connect(self, node: str) -> Any:
                return await connect(node)

            def describe_server(self, node: str) -> str:
                return places.get(node) or self.address(node)

        described = SqlDatabase()
        vars(described).update(dialect=dialect, timeouts=OldSystem(system).timeouts)
        super().__init__(described, spec, testbed, Calls)
        self.check_logins = self.look = partial(self._calls.method, "check_servers")


def by_program(system: Any, spec: TestSpec) -> Any:
    return with_client_program(adapt(system), spec) if has_client_program(spec) else system
