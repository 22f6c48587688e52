"""Selects the system of a test that has no ``--system``, by the URL scheme of its endpoints."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.contracts.endpoint_hosts import addresses_in
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.errors import RequestError
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.old_plugins import is_description, takes_endpoints


def with_endpoint_system(settings: Mapping[str, Any], catalog: Catalog) -> dict[str, Any]:
    """Add the system that the endpoints imply, unless the settings already determine one.

    Raises:
        RequestError: unrelated systems declare the scheme.
    """
    addresses = addresses_in(settings.get("endpoints") or "")
    if "system" in settings or settings.get("client_program") or not addresses:
        return dict(settings)
    scheme, separator, _ = addresses[0].partition("://")
    # A plugin may have replaced the default system with one that takes endpoints.
    if not separator or takes_endpoints(catalog.systems[DEFAULTS["system"]]):
        return dict(settings)
    names = systems_for(scheme, catalog)
    if len(names) > 1:  # the rest of the address is not quoted, because it may have a password
        choices = " or ".join(f"--system {name}" for name in names)
        raise RequestError(f"several systems use {scheme}:// in --endpoints; add {choices}")
    return {**settings, "system": names[0]} if names else dict(settings)


def systems_for(scheme: str, catalog: Catalog) -> list[str]:
    """Return the most general systems that declare a scheme. Those of plugins take priority.

    A variant such as Patroni inherits the schemes of the system that it extends, and is left out.
    """
    systems = {
        name: factory
        for name, factory in catalog.systems.items()
        if is_description(factory) and scheme in factory.driver.schemes
    }
    names = sorted(catalog.plugin_systems.intersection(systems) or systems)
    if scheme in names:
        return [scheme]
    classes = {systems[name] for name in names}
    return [name for name in names if classes.isdisjoint(systems[name].__mro__[1:])]
