"""Applies the adapters in ``_compat`` to the plugins of earlier releases, and loads them only then.

Other code sees only the current interfaces, except that ``systems.cluster`` validates the clients
of an old plugin less strictly. An old plugin that extends a bundled system extends a generated
class that wraps the current one (``_compat.systems.extended``).
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Any, TypeGuard

from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.plugin_attributes import is_bundled
from splitbrain.nemesis.base import FaultInjector


def current_system(made: object) -> SystemUnderTest:
    """Return the description of what a factory in ``SYSTEMS`` has returned."""
    if isinstance(made, SystemUnderTest):
        return made
    from splitbrain._compat.systems.adapter import adapt

    return adapt(made)


def is_description(factory: object) -> TypeGuard[type[SystemUnderTest]]:
    return isinstance(factory, type) and issubclass(factory, SystemUnderTest)


def takes_endpoints(factory: object) -> bool:
    if is_description(factory):
        return capabilities_of(factory).takes_endpoints
    from splitbrain._compat.systems import adapter

    return adapter.takes_endpoints(factory)


def uninitialized(factory: object) -> SystemUnderTest | None:
    """Return an instance of a system's class without running its ``__init__``, or None."""
    if is_description(factory):
        return None if inspect.isabstract(factory) else object.__new__(factory)
    from splitbrain._compat.systems import adapter

    return adapter.uninitialized(factory)


def base_classes(factory: object) -> Iterator[type]:
    """Yield the classes that a system extends, with descriptions in place of their old forms."""
    if not isinstance(factory, type):
        return
    for base in factory.__mro__:
        yield vars(base).get("_current_class", base)


def old_bundled_class(description: object) -> Any:
    from splitbrain._compat.systems.bundled import old_class

    return old_class(description)


def current_fault(name: str, entry: Any) -> type[FaultInjector]:
    """Return the class for an entry of ``NEMESES``."""
    if isinstance(entry, type) and issubclass(entry, FaultInjector):
        return entry
    from splitbrain._compat.families import group_of_family

    return group_of_family(name, entry)


def why_missing(
    fault: type[FaultInjector], spec: TestSpec, system: SystemUnderTest
) -> str | None:
    """Call ``missing``. A plugin's override receives an older system in the form that it expects."""
    if not is_bundled(fault.missing):
        from splitbrain._compat.systems.bundled import as_released

        system = as_released(system)
    return fault.missing(spec, system)


def is_system(value: object) -> bool:
    """Whether a value is a system or its class, rather than a function that creates one."""
    return isinstance(value, SystemUnderTest) or "start" in dir(value)
