"""Collects the wordings that the bundled faults declare, for readers of stored runs."""

from __future__ import annotations

from pathlib import Path

import msgspec

from splitbrain.contracts import fault_wording
from splitbrain.nemesis.base import FaultInjector, declared_wording
from splitbrain.nemesis.stacks.faults import CALL_INJECTORS
from splitbrain.runner.catalog import builtin
from splitbrain.runner.faults import described_faults

PATH = Path(fault_wording.__file__).with_name(fault_wording.BUNDLED_FILE)


def bundled_injectors() -> dict[str, type[FaultInjector]]:
    """Return every bundled fault and group of faults, by name."""
    faults = described_faults(builtin().systems)
    return {**faults.injectors, **faults.nemeses, **CALL_INJECTORS}


def text() -> str:
    """Return the content of the file, with one line for each fault."""
    lines = [
        msgspec.json.encode((name, wording)).decode()
        for name, fault in sorted(bundled_injectors().items())
        if (wording := declared_wording(fault))
    ]
    return "\n".join(lines) + "\n"
