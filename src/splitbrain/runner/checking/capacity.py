"""Warns before a run that its history may fill the disk, or be too long to check."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from splitbrain.contracts.settings import size_text
from splitbrain.history import streaming
from splitbrain.runner.catalog import Parts

_FASTEST_HZ: Final = 10_000
"""About what one process can send and record."""
_OPERATION_BYTES, _TRANSACTION_BYTES = 230, 450
_ARCHIVE_FACTOR: Final = 1.2
"""Allows for the temporary file of the check."""
_WHOLE_BYTES_MAX: Final = 400_000_000
"""A larger history needs more than the default memory budget to be checked as a whole."""


def capacity_warnings(parts: Parts, store: Path) -> Iterator[str]:
    spec = parts.spec
    rate_hz = min(spec.rate_hz or _FASTEST_HZ, _FASTEST_HZ)
    operation_bytes = (
        _TRANSACTION_BYTES if parts.workload.vocabulary == "txn" else _OPERATION_BYTES
    )
    size = round(rate_hz * spec.time_limit_s * operation_bytes)
    if size <= streaming.LONG_BYTES or spec.operations or spec.sequences:
        return
    estimate = f"at {rate_hz:,.0f} operations per second, the history will have about {size_text(size)}"
    path = store.absolute()
    existing_path = next(parent for parent in (path, *path.parents) if os.path.exists(parent))
    free = shutil.disk_usage(existing_path).free
    if size * _ARCHIVE_FACTOR > free:
        yield (
            f"{estimate}, but the disk of {store} has {size_text(free)} free. Lower --rate or "
            "--time-limit, or choose another --results-dir"
        )
    from splitbrain.runner.checking.long_history import (
        is_checked_in_parts,  # short runs do not need it
    )

    if size > _WHOLE_BYTES_MAX and not is_checked_in_parts(parts):
        yield (
            f"{estimate}, and this test needs several times as much memory to check it. Use "
            "--test-count with a shorter --time-limit instead"
        )
