"""Prepares the clients' proxies, validates the option ``driver-retries`` and explains its effect."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from splitbrain.contracts.clients import ClientProxy, DriverOptions
from splitbrain.contracts.services import services_of
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.contracts.testbed import RunInfo
from splitbrain.contracts.workload import Workload
from splitbrain.errors import RequestError
from splitbrain.nemesis.base import FaultSet
from splitbrain.substrates.proxy.routes import ClientRoutes
from splitbrain.systems.client_program.command import ClientProgramOptions

_NOT_CAUSED_BY_RETRIES: Final = frozenset(
    {"garbage-read", "node-crash", "phantom-element", "undecodable"}
)
_RETRIES: Final = "with driver-retries=true, a request that got no response is sent again"


def prepare(
    spec: TestSpec, system: SystemUnderTest, workload: Workload, faults: FaultSet
) -> Callable[[RunInfo], Awaitable[ClientProxy]] | None:
    """Return the function that starts the clients' proxies, or None if no fault needs them.

    Raises:
        RequestError: the option ``driver-retries`` is set, but would have no effect.
    """
    has_retries = DriverOptions.of(spec).driver_retries
    if has_retries and workload.vocabulary not in system.driver.retries:
        raise RequestError(
            f"option driver-retries has no effect {_why_no_retries(spec, system)}",
            option="driver-retries",
        )
    named = (
        faults.nemeses.get(name) or faults.injectors.get(name) for name in spec.fault_names
    )
    injectors = [each for fault in named if fault for each in (fault, *fault.members)]
    is_redirected = any(service.is_proxy for service in services_of(system, spec))
    if not is_redirected and not any(injector.needs_client_proxy for injector in injectors):
        return None
    return partial(ClientRoutes.start, answers=workload.answers, has_retries=has_retries)


def _why_no_retries(spec: TestSpec, system: SystemUnderTest) -> str:
    if ClientProgramOptions.of(spec).client_program is not None:
        return "on a client program. Remove the option, and enable retries in the program"
    if system.driver.retries:
        retried = " and ".join(sorted(system.driver.retries))
        return (
            f"on the workload {spec.workload}, because the driver for {spec.system} retries "
            f"only {retried} operations. Remove the option, or use another workload"
        )
    return (
        f"on {spec.system}, whose driver does not resend requests. Remove the option. A plugin "
        "can support it by setting Driver(retries=...); see docs/reference/client-faults.md"
    )


def with_retries(explanation: str, spec: TestSpec, kind: str) -> str:
    """Add the driver's retries to a system's explanation of an anomaly, if they could cause it."""
    if not DriverOptions.of(spec).driver_retries or kind in _NOT_CAUSED_BY_RETRIES:
        return explanation
    faults = set(spec.fault_names)
    if explanation and not (faults and faults <= {"lost-reply", "late-request"}):
        return f"{explanation}; also, {_RETRIES}, so a write can be applied twice"
    return f"the driver's retries probably applied a write twice: {_RETRIES}"
