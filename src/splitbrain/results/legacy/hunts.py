"""Upgrades the findings and the specs in ``hunt.json``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.results.findings.confidence import Counts
from splitbrain.results.hunts import Finding
from splitbrain.results.legacy.specs import CURRENT_NAMES, upgrade_spec


class _StoredRate(msgspec.Struct):
    """Before findings had a ``rate``, they had two counts that included the first failure."""

    rate: Counts | None = None
    failed: int = 1
    tried: int = 1


def upgrade_specs(value: Any) -> Any:
    """Upgrade every spec in the decoded file: those of findings, tallies and code coverage."""
    if isinstance(value, list):
        return [*map(upgrade_specs, value)]
    if not isinstance(value, dict) or value.get(CURRENT_NAMES):
        return value
    if isinstance(value.get("workload"), str) and "options" in value:
        return upgrade_spec(value)
    return {key: upgrade_specs(item) for key, item in value.items()}


def read_finding(fields: Mapping[str, Any]) -> Finding:
    """Convert a finding that any version has stored.

    One without an ID gets its default, which several findings of a file may share.

    Raises:
        msgspec.ValidationError: the finding is malformed.
    """
    stored = msgspec.convert(fields, _StoredRate)
    rate = stored.rate or Counts(max(0, stored.failed - 1), max(0, stored.tried - 1))
    finding = msgspec.convert({**fields, "rate": rate}, Finding, str_keys=True)
    return replace(finding, id=finding.key)
