"""Chooses the substrate of a run or a hunt that has no ``--on``.

Both prepare their test on each candidate, so the ordinary validation decides what is supported. A
run takes the first candidate that accepts it, and a hunt the one that injects the most faults.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, TypeVar

from splitbrain.contracts.capabilities import capabilities_of
from splitbrain.contracts.services import services_of
from splitbrain.contracts.settings import DEFAULTS
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.substrate_traits import node_settings
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.env.platforms import is_linux
from splitbrain.errors import NotInstalled, RequestError, SplitbrainError, Unsupported
from splitbrain.runner.catalog import Catalog, make_system
from splitbrain.runner.specify import options_of
from splitbrain.substrates.local.testbed import LocalOptions
from splitbrain.substrates.real.testbed import RealOptions
from splitbrain.systems.lifecycle import validate_system

T = TypeVar("T")
Settings = Mapping[str, Any]

_PROCESSES: Final = ("local", "netns")
"""The substrates that run the installed programs, and affect nothing but their own processes."""


def choose_for_run(settings: Settings, catalog: Catalog, prepare: Callable[[str], T]) -> T:
    """Prepare a test on the default substrate, or else on the first one that supports it."""
    if settings.get("compose") or settings.get("containers"):
        return prepare(node_settings()["compose"])
    default, *others = _PROCESSES
    try:
        return prepare(default)
    except Unsupported as error:
        if isinstance(error, NotInstalled) or _must_stay_local(settings):
            raise
        rejection = error
    if _is_written_for_simulator(settings, catalog):
        others.append("sim")
    return next(prepared_on(others, prepare, catalog, rejected={default: rejection}))


def _must_stay_local(settings: Settings) -> bool:
    """Whether another substrate is impossible, or would ignore one of the test's options."""
    if settings.get("endpoints") or not is_linux():
        return True
    local_only = LocalOptions.declarations().keys() - RealOptions.declarations().keys()
    given = options_of(settings.get("options", {})).keys()
    return not local_only.isdisjoint(given)


def hunt_candidates(settings: Settings, catalog: Catalog) -> tuple[str, ...]:
    """Return the substrates that a hunt considers, given the settings that the user specified."""
    if "on" in settings:
        return (settings["on"],)
    if settings.get("endpoints"):  # pods are never tested without --on
        return ("local",)
    for setting, substrate in node_settings().items():
        if settings.get(setting):
            return (substrate,)
    if services_of(*simulated_system(settings, catalog)):
        return ("local",)  # only its proxies can lose the replies between services
    return ("sim",) if _is_written_for_simulator(settings, catalog) else _PROCESSES


def prepared_on(
    substrates: Iterable[str],
    prepare: Callable[[str], T],
    catalog: Catalog,
    *,
    rejected: Mapping[str, SplitbrainError] = {},
) -> Iterator[T]:
    """Yield the result of ``prepare`` for each substrate that accepts the test.

    Args:
        rejected: the errors of the substrates that were already tried.

    Raises:
        RequestError, Unsupported: no substrate accepts the test.
    """
    errors = dict(rejected)
    is_accepted = False
    for substrate in substrates:
        try:
            prepared = prepare(substrate)
        except (RequestError, Unsupported) as error:
            errors[substrate] = error
        else:
            is_accepted = True
            yield prepared
    if not is_accepted:
        raise _combined_error(errors, catalog)


def _combined_error(errors: Mapping[str, SplitbrainError], catalog: Catalog) -> SplitbrainError:
    """Return the first error. It may recommend another candidate, so add what that one is missing."""
    (_, first), *others = errors.items()
    if not isinstance(first, Unsupported) or isinstance(first, NotInstalled):
        return first
    for substrate, error in others:
        if error.args == first.args:
            continue
        is_available = bool(catalog.substrates[substrate]().supports)
        if isinstance(error, NotInstalled | RequestError) or not is_available:
            return Unsupported(f"{first} ({substrate} was also tried: {error})")
    return first


def simulated_system(settings: Settings, catalog: Catalog) -> tuple[SystemUnderTest, TestSpec]:
    """Return the system for a simulation, and the incomplete spec from which it was created."""
    spec = TestSpec(
        workload="",
        system=settings.get("system", DEFAULTS["system"]),
        substrate="sim",
        options=options_of(settings.get("options", {})),
        load=tuple(settings.get("load", ())),
    )
    return make_system(spec, catalog), spec


def _is_written_for_simulator(settings: Settings, catalog: Catalog) -> bool:
    """Return false for an ordinary program, which is simulated only on request."""
    system, spec = simulated_system(settings, catalog)
    if settings.get("client_program") or capabilities_of(system).is_external:
        return False
    try:
        with contextlib.suppress(RequestError):  # it is raised again for a complete spec
            validate_system(system, spec)
    except Unsupported:
        return False
    return True
