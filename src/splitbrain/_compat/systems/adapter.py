"""Presents a system of an earlier release as a ``SystemUnderTest``."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, cast

from msgspec.structs import replace

from splitbrain._compat.systems.base import System, explanation_of, variations_of, with_defaults
from splitbrain.contracts.capabilities import Capabilities, SelfManaged
from splitbrain.contracts.declarations import Driver, FaultModel, Server, Timeouts
from splitbrain.contracts.instrumented import Instrumented
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.services import HasUrl
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.testbed import Testbed
from splitbrain.env import Pacer
from splitbrain.env.random import Random
from splitbrain.env.threads import call_plugin
from splitbrain.errors import RequestError

_RUN_FIELDS: Final = ("client_nodes", "data_files", "election_s", "interval_s")


class _Computed:
    """An attribute that is computed at each access, because a plugin may change its own at any time.

    Unlike a property, it can be overridden on an instance.
    """

    def __init__(self, compute: Callable[[Any], Any]) -> None:
        self._compute = compute

    def __get__(self, adapter: OldSystem | None, owner: type) -> Any:
        return None if adapter is None else self._compute(adapter.inner)


def _computed(source: str | Callable[[Any], Any]) -> Any:
    # Not attrgetter: the module of the calling frame decides whose attribute is meant.
    return _Computed((lambda old: getattr(old, source)) if isinstance(source, str) else source)


def server_of(old: Any) -> Server:
    return Server(
        requires=old.needs,
        successors=tuple(getattr(old, "_successor_programs", ())),
        ports=old.ports,
        same_addresses=bool(getattr(old, "same_addresses", False)),
        data_files=old.data_files,
        failure_log_lines=old.failure_log_lines,
        expected_log_lines=old.expected_log_lines,
    )


def driver_of(old: Any) -> Driver:
    return Driver(
        requires=getattr(old, "drivers", {}),
        isolation_levels=old.isolation,
        timestamps=old.timestamps,
        retries=old.retried_vocabularies,
        sticky=old.bound,
        proxied=old.proxied_clients,
        login=old.login,
    )


def _capabilities(old: Any) -> Capabilities:
    is_program = hasattr(old, "_reports_leaders")
    return Capabilities(
        is_external=old.needs_mounts,
        has_program=is_program,
        simulates_program=getattr(old, "simulated", False),
        takes_endpoints=old.takes_endpoints,
        has_leaders=not is_program or old._reports_leaders(),
        polls_leaders=old.asked_who_leads,
    )


class OldSystem(SelfManaged, Instrumented):
    """Any attribute that the current interface does not have is read from the old system."""

    name = _computed("name")
    vocabularies = _computed("vocabularies")
    election_s = _computed("election_s")
    program = _computed("program")
    validate = _computed("validate")
    consistency = _computed("level")
    draw_options = _computed("world_options")
    client_nodes = _computed("client_nodes")
    impossible = _computed("impossible")
    checks = _computed("checks")
    bugs = _computed("bugs")
    admin_actions = _computed("admin_actions")
    faults_of = _computed("faults_of")
    places = _computed("places")
    draws = _computed("draws")
    times = _computed("times")
    further_nodes = _computed("further_nodes")
    replica_nodes = _computed("replica_nodes")
    schedule = _computed("schedule")
    server = _computed(server_of)
    driver = _computed(driver_of)
    capabilities = _computed(_capabilities)
    routines = _computed(lambda old: old.routine_operations())
    variations = _computed(lambda old: replace(variations_of(old), nodes=old.hunt_node_counts))
    extends = _computed(lambda old: old._current() if hasattr(old, "_current_class") else None)

    def __init__(self, system: object) -> None:
        self.inner: Any = with_defaults(system)

    def __getattr__(self, name: str) -> Any:
        if name == "inner" or name.startswith("__") or name == "alternative":
            raise AttributeError(name)
        return getattr(self.inner, name)

    def timeouts(self, spec: TestSpec) -> Timeouts:
        old = self.inner
        return Timeouts(
            election_s=old.election_timeout_s(spec), operation_s=old.op_timeout_s(spec)
        )

    def faults(self, spec: TestSpec) -> FaultModel:
        model = FaultModel((), restarts=not getattr(self.inner, "in_memory", False))
        model.kinds = self.inner.withstands(spec)
        model.also = self.inner.further_faults(spec)
        if isinstance(model.also, str):
            raise RequestError(
                f"also_withstands of {spec.system} must be a tuple of names, such as ({model.also!r},)"
            )
        return model

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        return explanation_of(self.inner, spec, kind, settings)

    def connection_url(self, addresses: Sequence[str]) -> str:
        owner = self.inner if isinstance(self.inner, HasUrl) else self.extends
        if isinstance(owner, HasUrl):
            return owner.connection_url(addresses)
        return f"http://{addresses[0]}"

    async def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> RunningSystem:
        return OldRunning(
            await self.inner.start(spec, testbed, random, pacer), self.inner, spec, testbed
        )


def adapt(system: Any) -> OldSystem:
    adapter = OldSystem(system)
    if adapter.capabilities.has_program:
        adapter.client = getattr(type(system), "client", None)
    return adapter


class _OldRun(NamedTuple):
    running: Any
    system: Any
    spec: TestSpec
    testbed: Testbed


class OldRunning(RunningSystem):
    """Adds the defaults to an old running system. A plugin's faults can use it as their own object."""

    _old: _OldRun

    def __init__(self, running: Any, system: Any, spec: TestSpec, testbed: Testbed) -> None:
        openers = {
            name: getattr(running, name, None)
            for name in {spec.vocabulary, *system.vocabularies}
        }
        vars(self).update(
            _old=_OldRun(running, system, spec, testbed),
            openers={name: opener for name, opener in openers.items() if opener},
        )

    def __getattribute__(self, name: str) -> Any:
        own = super().__getattribute__
        if name in ("_old", "__dict__", "openers") or (name in _ADAPTED):
            return own(name)
        if name in own("openers"):
            return own("openers")[name]
        try:
            value = getattr(own("_old").running, name)
        except AttributeError:
            return own(name)
        return own(name) if value is None and name in vars(RunningSystem) else value

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "openers":
            vars(self)[name] = value
        else:
            setattr(self._old.running, name, value)

    def describe_wait(self) -> str:
        running = self._old.running
        if awaited := getattr(running, "awaited", ""):
            return awaited
        return getattr(running, "describe_wait", lambda: "")()

    async def accepts_clients(self, node: str) -> bool:
        _, system, _, testbed = self._old
        return hasattr(system, "serves") and await system.serves(testbed.client_address(node))

    async def planned_primaries(self) -> Any:
        _, system, spec, testbed = self._old
        return await system.primaries(spec, testbed)

    async def run_routine(
        self, run: Any, name: str, is_probe: bool, arguments: Sequence[str]
    ) -> Any:
        running, system, _, _ = self._old
        if process := getattr(running, "client_process", None):
            fields = {field: getattr(run, field) for field in _RUN_FIELDS}
            return await process.method("old_routine", name, is_probe, arguments, fields)
        return await call_routine(system, run, name, is_probe, arguments)

    def program_for_joining(self, node: str) -> Any:
        _, system, spec, testbed = self._old
        return system.program_for_joining(spec, testbed, node)


_ADAPTED: Final = frozenset(name for name in vars(OldRunning) if not name.startswith("_"))


async def call_routine(
    system: Any, run: Any, name: str, is_probe: bool, arguments: Sequence[str]
) -> Any:
    routine = system.routine_operations()[name]
    method = routine.probe if is_probe and routine.probe else routine.method
    return await call_plugin(method, run, *arguments)


def takes_endpoints(factory: object) -> bool:
    return bool(getattr(factory, "takes_endpoints", False))


def uninitialized(factory: object) -> OldSystem | None:
    """Adapt a class without running its ``__init__``, to list its maintenance actions."""
    is_class = (
        isinstance(factory, type)
        and issubclass(factory, System)
        and not inspect.isabstract(factory)
    )
    return OldSystem(object.__new__(cast("type", factory))) if is_class else None
