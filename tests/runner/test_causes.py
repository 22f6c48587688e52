"""Finding the faults that caused an anomaly, by repeating a simulated run without them."""

from __future__ import annotations

import json
import re
import signal
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.runner import run as runs
from splitbrain.runner.catalog import builtin
from splitbrain.runner.checking.check import CheckOptions, check_path
from splitbrain.runner.result import RunResult
from tests.runs import run_stored

pytestmark = pytest.mark.causes

SECOND = 1_000_000_000
SPEC = TestSpec(
    workload="register",
    substrate="sim",
    seed=1,
    time_limit_s=6.0,
    options={"keys": 3},
    bugs=("ack-on-append",),
    schedule=tuple(
        ScheduledFault(time_ns=int(at_s * SECOND), f=f, parameters=parameters, id=f[-5:])
        for at_s, f, parameters in (
            (3.0, "start-delay", {"delay_ms": 2, "links": [["n1", "n2"]]}),
            (3.5, "start-partition", {"shape": "isolate-leader"}),
            (6.5, "stop-partition", {}),
            (6.8, "stop-delay", {}),
        )
    ),
)


def run(spec: TestSpec, store: Path) -> RunResult:
    return run_stored(spec, builtin(), store, find_triggers=True)


def test_only_the_necessary_fault_is_a_cause(tmp_path: Path) -> None:
    """The isolated leader acknowledges unreplicated writes. A small delay elsewhere is irrelevant."""
    finished = run(SPEC, tmp_path)
    faults = (
        r"\n  cause +n\d was partitioned from the other nodes .*leader\n  fault +.* delayed "
    )
    assert re.search(faults, str(finished)), str(finished)
    assert finished.sentence.startswith("INVALID: lost write on key ")
    page = finished.report.read_text()
    assert "The cause was confirmed by repeating the run" in page
    assert " s (cause)" in page, "below the diagram"
    assert 'class="band cause f' in page, "in the diagram"
    # Checking the stored run again gives the same verdict.
    checked = check_path(finished.directory, CheckOptions(), builtin())
    assert (checked.sentence, checked.details) == (finished.sentence, finished.details)
    stored = json.loads((finished.directory / "result.json").read_text())["tried_faults"]
    assert [(fault["fault"], fault["clean"]) for fault in stored] == [
        ("partition", True),
        ("delay", False),
    ]


def test_zero_time_limit_skips_the_search_but_keeps_the_verdict(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runs, "run", pytest.fail)
    options = {**SPEC.options, "trigger-seconds": 0}
    finished = run(replace(SPEC, options=options), tmp_path)
    assert finished.verdict == "invalid"
    assert re.search(
        r"\n  fault      .* delayed .*\n  fault      n\d was partitioned from", str(finished)
    )


def test_signal_cancels_the_search_but_the_run_is_still_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runs, "run", lambda *_, **__: signal.raise_signal(signal.SIGINT))
    finished = run(SPEC, tmp_path)
    assert finished.interrupted, "no further seed may start"
    assert finished.verdict == "invalid"
    assert "\n  cause " not in str(finished)
    assert finished.report.exists()


def test_a_bug_that_needs_no_fault_has_no_cause(tmp_path: Path) -> None:
    spec = replace(
        SPEC, workload="bank", bugs=("no-conflict-check",), options={}, time_limit_s=5.0
    )
    finished = run(spec, tmp_path)
    assert finished.verdict == "invalid"
    assert "\n  cause " not in str(finished)
