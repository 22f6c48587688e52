"""Released functions and attributes of ``contracts`` that read options by their names."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.contracts.option import Option
from splitbrain.contracts.shared_options import TestbedOptions

SITE_DELAY_MS = TestbedOptions().site_delay_ms
TOPOLOGY_OPTIONS = {
    name: TestbedOptions.declarations()[name] for name in ("site-delay-ms", "link-jitter-ms")
}


def values_of(declared: Mapping[str, Option], given: Mapping[str, Any]) -> dict[str, Any]:
    """The given options, with the defaults of the declared options that are not given."""
    return {name: option.default for name, option in declared.items()} | dict(given)
