"""``SqlSystem``, and the old classes of the bundled systems, which are created on first use."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import cache, wraps
from typing import Any, Final, cast

from splitbrain._compat.systems.adapter import OldSystem
from splitbrain._compat.systems.base import System, variations_of
from splitbrain._compat.systems.extended import Extended, ExtendedProgram, old_routines
from splitbrain._compat.systems.programs import NamespacedSystem, ProgramSystem
from splitbrain.contracts.capabilities import Capabilities, capabilities_of
from splitbrain.contracts.discovery import Table
from splitbrain.contracts.instrumented import Instrumented
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest, declared_options
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.variation import reject_unused_settings
from splitbrain.env.plugin_attributes import is_bundled
from splitbrain.errors import RequestError
from splitbrain.systems.common.sql_guarantees import FAULT_MODEL
from splitbrain.systems.requirements import reject_faults, reject_unproxied, required_addresses
from splitbrain.systems.sql.database import SqlDatabase
from splitbrain.systems.sql.table import Dialect

_SYSTEMS: Final = {
    "Etcd": "etcd",
    "Postgres": "postgres",
    "MySql": "mysql",
    "OracleMySql": "oracle-mysql",
    "Redis": "redis",
    "Valkey": "valkey",
    "RedisCluster": "redis-cluster",
    "ValkeyCluster": "valkey-cluster",
    "RabbitMQ": "rabbitmq",
    "MongoDB": "mongodb",
    "Nats": "nats",
    "ZooKeeper": "zookeeper",
    "Tikv": "tikv",
    "Maelstrom": "maelstrom",
    "Minitikv": "minitikv",
    "ClientProgramSystem": "client-program",
}
_OPTIONS: Final = {
    f"{name.upper().replace('-', '_')}_OPTIONS": name
    for name in (
        "etcd",
        "postgres",
        "mysql",
        "redis",
        "redis-cluster",
        "rabbitmq",
        "tikv",
        "mongodb",
        "nats",
        "zookeeper",
    )
}
_OWN_METHODS: Final[Mapping[str, Mapping[str, str]]] = {
    "postgres": {"connection_string": "_server"},
    "mysql": {"credentials": "_server"},
    "minitikv": {
        name: name
        for name in (
            "config",
            "pd_config",
            "_plan",
            "draws",
            "times",
            "client_nodes",
            "further_nodes",
            "replica_nodes",
            "schedule",
        )
    },
}
"""For each system, the methods that a plugin could override, with their old names."""

_TABLES: Final = {"MINITIKV_SYSTEMS": "minitikv", "TIKV_SYSTEMS": "tikv"}


def __dir__() -> list[str]:
    return [*globals(), *_SYSTEMS, *_OPTIONS, *_TABLES]


@cache
def __getattr__(name: str) -> Any:
    if name in _TABLES:
        return {_TABLES[name]: old_class(Table[Any]("SYSTEMS")[_TABLES[name]])}
    if name in _SYSTEMS:
        return old_class(Table[Any]("SYSTEMS")[_SYSTEMS[name]])
    if name in _OPTIONS:
        return declared_options(Table[Any]("SYSTEMS")[_OPTIONS[name]])
    raise AttributeError(name)


class _ExtendedNamespaced(ExtendedProgram, NamespacedSystem):
    def validate(self, spec: TestSpec) -> None:
        super().validate(spec)
        if spec.has_endpoints:
            NamespacedSystem.validate(self, spec)  # requires ``drop_namespace``

    async def create_namespace(self, spec: TestSpec, address: str) -> None:
        await self._call("create_namespace")

    async def drop_namespace(self, spec: TestSpec, address: str) -> None:
        await self._call("drop_namespace")

    async def server_settings(self, address: str) -> Any:
        return await self._call("server_settings")

    async def disconnect(self) -> None:
        await self._call("close")

    async def primaries(self, spec: TestSpec, testbed: Testbed) -> Any:
        return await self._call("leaders")


@cache
def old_class(current: Any) -> type[System]:
    """Return the class that a bundled description had in earlier releases."""
    parent = current.__base__
    capabilities = capabilities_of(current)
    base: type = ExtendedProgram if capabilities.has_program else Extended
    if parent.name in _SYSTEMS.values():
        base = old_class(parent)
    elif current.name == "mongodb":
        base = _ExtendedNamespaced
    body = _old_attributes(current, capabilities) | old_routines(current.Deployment)
    if methods := _OWN_METHODS.get(current.name):
        body |= {
            "_renamed": methods,
            **{old: _inherit(getattr(current, new)) for new, old in methods.items()},
        }
    if hasattr(current, "executable"):
        body |= {"_renamed": {"executable": "server"}, "server": current.executable}
    if issubclass(current, Instrumented):
        body |= {
            name: getattr(current, name)
            for name in ("checks", "bugs", "admin_actions", "faults_of", "places")
        }
    class_name = next(old for old, system in _SYSTEMS.items() if system == current.name)
    kind: Any = type(class_name, (base,), body)
    kind._settings_owner = current.variations.namespace
    return cast("type[System]", kind)


def _inherit(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(self: Extended, *arguments: Any, **keywords: Any) -> Any:
        return method(self._current(), *arguments, **keywords)

    return call


def _old_attributes(current: Any, capabilities: Capabilities) -> dict[str, Any]:
    server, driver, variations = current.server, current.driver, current.variations
    faults = current().faults(TestSpec(workload="register", nodes=("n1",)))
    model = faults.kinds
    if issubclass(current, SqlDatabase):
        model = FAULT_MODEL
    elif hasattr(current, "executable"):  # Redis inherited a model that it did not use
        model = ProgramSystem.fault_model
    return {
        "__doc__": current.__doc__,
        "__module__": __name__,
        "_current_class": current,
        "_first_model": model,
        "_first_also": faults.also,
        "_successor_programs": server.successors,
        "_password": property(lambda self: self._current_instance.password),
        "name": current.name,
        "client": current.client,
        "vocabularies": current.vocabularies,
        "election_s": current.election_s,
        "fault_model": model,
        "also_withstands": faults.also,
        "in_memory": not faults.restarts,
        "needs": server.requires,
        "ports": server.ports,
        "same_addresses": bool(server.same_addresses),
        "data_files": server.data_files,
        "drivers": driver.requires,
        "isolation": driver.isolation_levels,
        "timestamps": driver.timestamps,
        "retried_vocabularies": frozenset(driver.retries),
        "bound": driver.sticky,
        "proxied_clients": driver.proxied,
        "simulated": capabilities.simulates_program,
        "takes_endpoints": capabilities.takes_endpoints,
        "hunt_options": variations.options,
        "hunt_client_options": variations.client_options,
        "hunt_settings": variations.settings,
        "hunt_presets": variations.presets,
    }


class SqlSystem(ExtendedProgram):
    """The earlier base class of SQL databases with a PEP 249 driver."""

    _current_class = SqlDatabase
    simulated = False
    dialect: Dialect
    levels: Mapping[str, str] = {"serializable": "strong-serializable"}
    paramstyle: str = "format"
    takes_endpoints = True
    vocabularies = frozenset({"kv", "txn", "predicate"})
    timestamps = False

    def connect(self, address: str, timeout_s: float) -> Any:
        raise NotImplementedError  # validate rejects a class that does not override this

    def refused(self, error: Exception) -> str:
        return SqlDatabase().classify_error(error)

    @property
    def isolation(self) -> tuple[str, ...]:  # type: ignore[override] # derived from ``levels``
        return tuple(self.levels)

    def validate(self, spec: TestSpec) -> None:
        own_class = type(self)
        if own_class.connect is SqlSystem.connect or not hasattr(own_class, "dialect"):
            raise RequestError(
                f"system {self.name!r} must define the method connect(self, address, "
                "timeout_s) and the class attribute dialect. See "
                "docs/guides/add-a-database.md."
            )
        reject_unused_settings(variations_of(self), spec)
        if spec.has_endpoints or own_class.program is ProgramSystem.program:
            reject_unproxied(spec, required_addresses(spec))
            reject_faults(spec)
        else:
            self.refuse_control(spec)
            self.refuse_missing(spec)

    program = ProgramSystem.program
    withstands = System.withstands
    explain = System.explain
    default_op_timeout_s = ProgramSystem.default_op_timeout_s

    def _current(self) -> Any:
        current = super()._current()
        current.levels = self.levels
        current.paramstyle = self.paramstyle
        current.connect = self.connect
        current.classify_error = self.refused
        current.dialect = getattr(self, "dialect", None)
        return current

    def _overridden_calls(self, spec: TestSpec) -> Iterable[str]:
        routine = self.routine_operations().get("initialize")
        names = [*super()._overridden_calls(spec), "is_ready"]
        if self._overrides("primaries") or self._overrides("leads"):
            names.append("leaders")
        if routine and not routine.unavailable(spec):
            names.append("initialize")
        return names


def as_released(system: SystemUnderTest) -> Any:
    """Return the old object for an adapted or bundled system, and any other system unchanged."""
    if isinstance(system, OldSystem):
        return system.inner
    kind: Any = type(system)
    return old_class(kind)() if is_bundled(kind) and kind.name in _SYSTEMS.values() else system
