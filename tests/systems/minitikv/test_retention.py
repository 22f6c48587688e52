"""Tests of the gauges for old versions, which are compared with the final dumps of simulated runs."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from splitbrain.cli import main
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.results.anomalies import uncaught_exceptions
from splitbrain.results.runs import read_run
from splitbrain.runner import catalog
from tests.runs import run_in_memory

RUN = "run versioned --on sim --nodes 3 --time-limit 2 --rate 60 --seed 1 --option stay-s=2"


def gauges(store: Path, *options: str) -> tuple[dict[str, float], Any]:
    """Run a test, and return the last value of each gauge together with the run."""
    arguments = [argument for option in options for argument in ("--option", option)]
    result = CliRunner().invoke(main, [*RUN.split(), *arguments, "--results-dir", str(store)])
    assert result.exit_code == 0, result.output
    (spec,) = store.glob("*/*/spec.json")
    run = read_run(spec.parent)
    return {
        event["name"]: event["value"] for event in run.events if event["kind"] == "gauge"
    }, run


def test_without_gc_each_replica_stores_every_dumped_version(tmp_path: Path) -> None:
    values, run = gauges(tmp_path, "gc-life-s=0")
    dumps = [op.value for op in run.history if op.f == "dump" and op.type == "ok"]
    records = sum(len(part["writes"]) for dump in dumps for part in dump.get("parts", ()))
    assert records > 50
    assert values["stored-versions"] == 3 * records
    assert values["peak-stored-bytes"] == values["stored-bytes"] > values["stored-versions"]
    assert values["refused-reads"] == 0


def test_short_gc_life_rejects_old_reads_unless_they_are_held(tmp_path: Path) -> None:
    short = ("gc-life-s=0.3", "gc-poll-s=0.3")
    values, run = gauges(tmp_path / "short", *short)
    refused = [op for op in run.history if (op.error or "").startswith("collected")]
    assert values["refused-reads"] == len(refused) > 5
    assert all(op.f == "read-at" for op in refused)
    values, _ = gauges(tmp_path / "held", *short, "gc-hold-s=3")
    assert values["refused-reads"] == 0


def test_gc_continues_after_a_round_hits_a_recovering_store() -> None:
    restart = (
        ScheduledFault(time_ns=2_900_000_000, f="start-kill", targets=("n3",), id="k"),
        ScheduledFault(time_ns=3_000_000_000, f="stop-kill", id="k"),
    )
    spec = TestSpec(
        workload="bank",
        substrate="sim",
        nodes=("n1", "n2", "n3"),
        rate_hz=10,
        time_limit_s=8,
        schedule=restart,
        options={"gc-life-s": 3.0, "slow-disks": "n3=1000"},
        seed=1,
    )
    run = run_in_memory(spec, catalog.builtin())
    assert uncaught_exceptions(run.history, run.events) == []
    dumps = [op.value for op in run.history if op.f == "dump" and op.type == "ok"]
    assert any(part.get("archive") for dump in dumps for part in dump.get("parts", ()))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("register --option gc-hold-s=3", "leaves no old versions to garbage-collect"),
        ("versioned --option gc-hold-s=0.5", "gc-hold-s"),
    ],
)
def test_invalid_gc_hold_is_rejected(arguments: str, message: str) -> None:
    result = CliRunner().invoke(main, ["run", "--on", "sim", *arguments.split()])
    assert result.exit_code == 2
    assert message in result.output
