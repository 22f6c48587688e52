"""Released functions and attributes of ``contracts`` that read options by their names."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from splitbrain.contracts.option import Option, milliseconds_by_node
from splitbrain.contracts.shared_options import TestbedOptions
from splitbrain.contracts.spec import TestSpec

SITE_DELAY_MS = TestbedOptions().site_delay_ms
TOPOLOGY_OPTIONS = {
    name: TestbedOptions.declarations()[name] for name in ("site-delay-ms", "link-jitter-ms")
}


def values_of(declared: Mapping[str, Option], given: Mapping[str, Any]) -> dict[str, Any]:
    """The given options, with the defaults of the declared options that are not given."""
    return {name: option.default for name, option in declared.items()} | dict(given)


def driven(spec: TestSpec) -> bool:
    """``TestSpec.driven``: whether minitikv has a placement driver in this test."""
    return spec.vocabulary == "txn" or "pd" in spec.options


def per_node(spec: TestSpec) -> Callable[[str], Mapping[str, float]]:
    """``TestSpec.per_node``: parses an option such as ``slow-disks=n1=20,n3=5``."""
    return lambda option: milliseconds_by_node(
        option, str(spec.options.get(option, "")), spec.nodes
    )
