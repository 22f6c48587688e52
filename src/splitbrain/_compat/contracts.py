"""Released names from ``contracts`` and ``env`` that splitbrain itself no longer uses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any

from splitbrain.contracts.option import Option
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.contracts.workload import Locks, Queues
from splitbrain.env.coverage import CoveragePoint

OpenLocks = Callable[[str], Awaitable[Locks]]
OpenQueues = Callable[[str], Awaitable[Queues]]

SITE_DELAY_MS = TestbedOptions().site_delay_ms
TOPOLOGY_OPTIONS = {
    name: TestbedOptions.declarations()[name] for name in ("site-delay-ms", "link-jitter-ms")
}


def values_of(declared: Mapping[str, Option], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the given options, filling in the defaults of the declared options."""
    return {name: option.default for name, option in declared.items()} | dict(given)


def unreached(
    places: Mapping[str, CoveragePoint], reached: Collection[str]
) -> Sequence[CoveragePoint]:
    """Return the coverage points that are neither in ``reached`` nor marked as prevented."""
    return [
        place for name, place in places.items() if name not in reached and not place.prevented
    ]
