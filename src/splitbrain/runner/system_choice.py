"""Selects the system of a test that has no ``--system``, and adds the settings of a system file."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.contracts.capabilities import takes_endpoints
from splitbrain.contracts.endpoint_hosts import addresses_in
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.substrate_traits import server_settings
from splitbrain.contracts.system import is_description
from splitbrain.errors import RequestError
from splitbrain.runner.catalog import Catalog
from splitbrain.systems.client_program.client_adapter import AnyServers
from splitbrain.systems.toml.description import TomlSystem


def with_implied_settings(settings: Mapping[str, Any], catalog: Catalog) -> dict[str, Any]:
    """Add the system that the user's other settings imply, and the settings of its file.

    Raises:
        RequestError: several systems are implied.
    """
    settings = dict(settings)
    if "system" not in settings:
        files = sorted(name for name in catalog.plugin_systems if _toml_system(name, catalog))
        has_servers = any(map(settings.get, server_settings()))
        if len(files) > 1:
            choices = " or ".join(f"--system {name}" for name in files)
            raise RequestError(f"--load names several system files; add {choices}")
        if files:
            settings["system"] = files[0]
        elif (
            settings.get("client_program")
            and has_servers
            and DEFAULTS["system"] not in catalog.plugin_systems
        ):
            settings["system"] = AnyServers.name
    return with_file_settings(with_endpoint_system(settings, catalog), catalog)


def with_file_settings(settings: Mapping[str, Any], catalog: Catalog) -> dict[str, Any]:
    """Add the settings in the file of the selected system, if it has one. Given ones take priority."""
    system = _toml_system(settings.get("system", ""), catalog)
    if system is None:
        return dict(settings)
    if settings.get("endpoints"):
        raise RequestError(
            f"--endpoints cannot be used with {system.path}, which describes servers that the "
            "test controls. Remove --load, and pass --client-program",
            setting="endpoints",
        )
    merged = dict(settings)
    defaults = system.run_settings()
    if settings.get("containers"):
        defaults.pop("compose", None)
    for name, value in defaults.items():
        if merged.get(name) is None:
            merged[name] = value
    given = settings.get("options") or {}
    if not isinstance(given, Mapping):
        given = dict(assignment.partition("=")[::2] for assignment in given)
    # The command that repeats a run has these settings as options.
    for name in defaults:
        if name.replace("_", "-") in given and settings.get(name) is None:
            del merged[name]
    own = catalog.stored_options(system.run_options())
    merged["options"] = own | catalog.stored_options(given)
    return merged


def _toml_system(name: str, catalog: Catalog) -> type[TomlSystem] | None:
    factory = catalog.systems[name] if name in catalog.plugin_systems else None
    return factory if is_description(factory) and issubclass(factory, TomlSystem) else None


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
