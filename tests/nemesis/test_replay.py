"""The faults.jsonl of an aborted run. ``tests/commands`` tests that it can be replayed."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.runner import catalog
from tests.runs import run_stored


def test_fault_that_never_completed_is_recorded_as_requested(tmp_path: Path) -> None:
    """The nemesis of this run fails on its first fault."""
    names = catalog.builtin()
    fault = ScheduledFault(time_ns=3 * 10**9, f="start-kill", targets=("n9",), id="k")
    spec = TestSpec(workload="register", substrate="sim", time_limit_s=5, schedule=(fault,))
    with pytest.raises(Exception, match="unknown target 'n9'"):
        run_stored(spec, names, tmp_path)
    (directory,) = {path.parent for path in tmp_path.glob("*/*/faults.jsonl")}
    (line,) = (directory / "faults.jsonl").read_bytes().splitlines()
    assert msgspec.json.decode(line, type=ScheduledFault) == fault
