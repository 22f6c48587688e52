"""``System``, the base class of all systems in earlier releases."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from types import MethodType
from typing import Any

import msgspec

from splitbrain.contracts.choices import SettingChoices
from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.instrumented import Bug, Instrumented
from splitbrain.contracts.option import Option
from splitbrain.contracts.routine import MARK, Routine
from splitbrain.contracts.running import RunningSystem
from splitbrain.contracts.shared_options import RunOptions
from splitbrain.contracts.spec import Scalar, ScheduledFault, TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import Testbed
from splitbrain.contracts.variation import (
    Preset,
    Values,
    Variations,
    draw_variation,
    setting_options,
)
from splitbrain.env import Pacer
from splitbrain.env.coverage import CoveragePoint
from splitbrain.env.plugin_attributes import BaseAttributes, declarations, is_bundled
from splitbrain.env.random import Random
from splitbrain.history.history import History

_NOT_INHERITED = (
    "also_withstands",
    "hunt_settings",
    "hunt_options",
    "hunt_client_options",
    "hunt_presets",
)
"""A plugin that extends a bundled system may start another server, and its seeds must keep their
schedules when the bundled system promises more."""
_ATTRIBUTES = BaseAttributes(
    original="""
        _definitions _isolation _plan _server admin_actions bugs client config connect dialect
        election_s election_timeout_s fault_model levels name paramstyle pd_config program
        refused schedule server serves start times validate vocabularies
        create_namespace disconnect drop_namespace namespace server_settings
    """,
    established="""
        asked_who_leads bound checks client_nodes data_files draws drivers explain further_nodes
        impossible isolation launch leads level login needs needs_mounts op_timeout_s
        open_client places ports primaries refuse_control refuse_missing same_addresses
        takes_endpoints timestamps withstands world_options
    """,
    helpers="routine_operations setting_options",
    reset=" ".join(_NOT_INHERITED),
)


class System(Instrumented):
    """The earlier base class of systems. New plugins extend ``SystemUnderTest``."""

    name: str = ""
    vocabularies: frozenset[str] = frozenset({"kv"})
    fault_model: Mapping[Fault, Limit] = {}
    also_withstands: tuple[str, ...] = ()
    election_s: float = 1.0
    isolation: Sequence[str] = ("snapshot", "read-committed", "serializable")
    timestamps: bool = True
    ports: tuple[str, ...] = ()
    needs: Mapping[str, str] = {}
    data_files: tuple[str, ...] = ()
    failure_log_lines: tuple[str, ...] = ()
    expected_log_lines: tuple[str, ...] = ()
    bound: bool = False
    asked_who_leads: bool = False
    needs_mounts: bool = False
    takes_endpoints: bool = False
    proxied_clients: bool = False
    retried_vocabularies: frozenset[str] = frozenset()
    login: Mapping[str, str] = {}
    checks: Collection[str] = frozenset()
    bugs: Mapping[str, Bug] = {}
    admin_actions: frozenset[str] = frozenset()
    faults_of: str = ""
    places: Mapping[str, CoveragePoint] = {}
    draws: Callable[[TestSpec], Mapping[str, Scalar]] | None = None
    hunt_settings: Mapping[str, Values] = {}
    hunt_options: Mapping[str, Values] = {}
    hunt_client_options: Mapping[str, Values] = {}
    hunt_presets: Mapping[str, Preset] = {}

    _settings_owner: str = ""

    def __init_subclass__(cls, **keywords: Any) -> None:
        super().__init_subclass__(**keywords)
        for attribute in _NOT_INHERITED:
            owner = next(base for base in cls.__mro__ if attribute in declarations(base))
            if owner is not System and is_bundled(owner) and not is_bundled(cls):
                setattr(cls, attribute, getattr(System, attribute))
        if "hunt_settings" in vars(cls):
            cls._settings_owner = cls.name
        _ATTRIBUTES.separate(cls)

    @classmethod
    def setting_options(cls) -> dict[str, Option]:
        return setting_options(variations_of(cls))

    def settings_for(self, spec: TestSpec) -> dict[str, str]:
        return variations_of(self).settings_for(spec)

    def start(
        self, spec: TestSpec, testbed: Testbed, random: Random, pacer: Pacer
    ) -> Awaitable[RunningSystem]:
        raise NotImplementedError

    def validate(self, spec: TestSpec) -> None:
        """Raise RequestError for invalid options, and Unsupported for unsupported features."""

    def election_timeout_s(self, spec: TestSpec) -> float:
        return self.election_s

    def op_timeout_s(self, spec: TestSpec) -> float:
        return RunOptions.of(spec).op_timeout or self.default_op_timeout_s(spec)

    def default_op_timeout_s(self, spec: TestSpec) -> float:
        return 2.0 * self.election_timeout_s(spec)

    def times(self, spec: TestSpec) -> Mapping[str, float]:
        return {"operation_timeout": self.op_timeout_s(spec)}

    def client_nodes(self, spec: TestSpec) -> Sequence[str]:
        return spec.nodes

    def further_nodes(self, spec: TestSpec) -> Sequence[str]:
        return ()

    def impossible(self, spec: TestSpec) -> Mapping[Fault, str]:
        return {}

    def withstands(self, spec: TestSpec) -> Mapping[Fault, Limit]:
        return self.fault_model

    def further_faults(self, spec: TestSpec) -> Sequence[str]:
        return self.also_withstands

    def routine_operations(self) -> Mapping[str, Routine]:
        return dict(declared_routines(self))

    def level(self, spec: TestSpec) -> str:
        return ""

    def world_options(self, spec: TestSpec, choices: SettingChoices) -> Mapping[str, Scalar]:
        return draw_variation(variations_of(self), spec, choices, self.level)

    def hunt_node_counts(self, spec: TestSpec) -> Sequence[int]:
        return 3, 3, 3, 5

    def explain(
        self, spec: TestSpec, kind: str, settings: Mapping[str, str] | None = None
    ) -> str:
        return ""

    def replica_nodes(self, history: History) -> Mapping[int, Sequence[str]]:
        return {}

    def schedule(self, name: str) -> Sequence[ScheduledFault]:
        raise KeyError(name)

    async def primaries(self, spec: TestSpec, testbed: Testbed) -> Sequence[str]:
        return ()


def variations_of(system: System | type[System]) -> Variations:
    return Variations(
        options=system.hunt_options,
        client_options=system.hunt_client_options,
        settings=system.hunt_settings,
        presets=system.hunt_presets,
        namespace=system._settings_owner or system.name,
    )


def declared_routines(system: object) -> Iterator[tuple[str, Routine]]:
    """Yield the name and the bound ``Routine`` of each decorated method of a system."""
    attributes: dict[str, Any] = {}
    for owner in reversed(type(system).__mro__):
        attributes.update(declarations(owner))
    for name, value in attributes.items():
        if inspect.isfunction(value) and (routine := vars(value).get(MARK)):
            probe = routine.probe and MethodType(routine.probe, system)
            method = MethodType(value, system)
            yield name, msgspec.structs.replace(routine, method=method, probe=probe)


def with_defaults(system: Any) -> System:
    """Wrap an object that does not inherit from ``System`` so that it gets the defaults.

    >>> class Shop:
    ...     name = "shop"
    >>> with_defaults(Shop()).name, with_defaults(Shop()).bound
    ('shop', False)
    """
    if not isinstance(system, System):
        return _WithDefaults(system)
    _ATTRIBUTES.separate(type(system), vars(system))  # a factory can add attributes
    return system


class _WithDefaults(System):
    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattribute__(self, name: str) -> Any:
        own_attribute = super().__getattribute__
        if name.startswith("__"):
            return own_attribute(name)
        inner = own_attribute("_inner")
        try:
            value = getattr(inner, name)
        except AttributeError:
            return own_attribute(name)
        plugin = type(inner)
        if (
            name in vars(System)
            and not is_bundled(plugin)
            and _ATTRIBUTES.may_clash(plugin, name)
        ):
            return _ATTRIBUTES.choose(plugin, System, name, value, own_attribute(name))
        return value


def fault_model_of(system: System, spec: TestSpec) -> Mapping[Fault, Limit]:
    """Return a system's fault model for this test's options."""
    if isinstance(system, SystemUnderTest):
        return system.faults(spec).kinds
    return with_defaults(system).withstands(spec)


def explanation_of(
    system: System, spec: TestSpec, kind: str, settings: Mapping[str, str] | None
) -> str:
    """Call ``System.explain``, omitting ``settings`` for older plugins that do not accept it."""
    explain: Callable[..., str] = with_defaults(system).explain
    takes_settings = len(inspect.signature(explain).parameters) > 2
    return str(explain(spec, kind, settings) if takes_settings else explain(spec, kind))
