"""Each seeded bug is found by its command, and runs without the bug or its trigger are valid.

CI covers some of the bugs, and a week of ``make deep`` covers all of them. To count how many
seeds find each one (see ``Bug.share``), run benchmarks/bug_shares.py.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from splitbrain.cli import main
from splitbrain.commands.listing import bug_command
from splitbrain.contracts.instrumented import Bug
from splitbrain.contracts.spec import TestSpec
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.bugs import BUGS

Hunt = Callable[..., Any]
"""The type of the ``hunt`` fixture."""

SEEDS = range(1, 21)
ALWAYS = {"long-value-cut", "tells-later-ts", "commit-ts-early", "start-ts-cached"}
"""Bugs that are found even with a single client and no faults."""
WITHOUT_FAULTS = {"ack-before-primary", "plain-follower-read"}
"""Bugs that faults only make more frequent."""


def each(*, quick: Collection[str]) -> pytest.MarkDecorator:
    """Parametrize over all bugs. Runs take seconds, so bugs not in ``quick`` are marked deep."""
    parameters = [
        pytest.param(bug, id=name, marks=[] if name in quick else [pytest.mark.deep])
        for name, bug in BUGS.items()
    ]
    return pytest.mark.parametrize("bug", parameters)


@each(quick=BUGS)
def test_the_printed_command_matches_the_spec_that_finds_the_bug(
    bug: Bug, finding: Callable[..., TestSpec]
) -> None:
    words = bug_command(bug, seed=7).removeprefix("splitbrain ").split()
    output = CliRunner().invoke(main, [*words, "--dry-run"]).stdout
    spec, expected_spec = (
        msgspec.json.decode(output, type=TestSpec),
        resolve(finding(bug, 7), builtin()).spec,
    )
    changes: dict[str, Any] = {
        "options": {**expected_spec.options, "check": "replicas"},  # the command's default
        "schedule": tuple(sorted(expected_spec.schedule, key=lambda fault: fault.time_ns)),
    }
    assert spec == msgspec.structs.replace(expected_spec, **changes)


@each(quick={"append-no-fsync"})
def test_the_bug_is_found_and_its_control_is_valid(bug: Bug, hunt: Hunt) -> None:
    runs = (hunt(bug.name, seed) for seed in SEEDS)
    finding_run = next((run for run in runs if run.kinds & set(bug.anomalies)), None)
    assert finding_run is not None, f"none of the seeds {SEEDS} produces the bug's anomalies"
    assert finding_run.verdict == "invalid"
    assert finding_run.probe > 0 or "node-crash" in finding_run.kinds
    control = hunt(bug.name, finding_run.spec.seed, with_bug=False)
    assert control.verdict == "valid", control.result.summary
    assert control.probe == 0


@pytest.mark.deep
@pytest.mark.parametrize(
    "name", [name for name in BUGS if name not in {*ALWAYS, *WITHOUT_FAULTS}]
)
@pytest.mark.usefixtures("without_node_invariants")
def test_the_run_is_valid_without_the_trigger_of_the_bug(name: str, hunt: Hunt) -> None:
    """Run with no faults and with harmless ones, or with one client if contention is the trigger."""
    bug = BUGS[name]
    by_fault = bool(bug.nemesis or bug.schedule)
    variants: list[dict[str, Any]] = [{"alone": True}]
    if by_fault:
        variants = [{"nemesis": faults} for faults in ((), *((one,) for one in bug.harmless))]
    runs = [hunt(name, 1, **variant) for variant in variants]
    for run in runs:
        assert run.verdict == "valid", (run.spec.nemesis, run.spec.seed, run.result)
    if by_fault and not bug.needs_fault:
        assert any(run.probe for run in runs)


@pytest.mark.deep
@pytest.mark.parametrize("name", sorted(ALWAYS | WITHOUT_FAULTS))
@pytest.mark.usefixtures("without_node_invariants")
def test_a_bug_that_needs_no_trigger_is_found_without_one(name: str, hunt: Hunt) -> None:
    variant = {"nemesis": (), "alone": name in ALWAYS}
    seed = next(seed for seed in SEEDS if hunt(name, seed, **variant).verdict == "invalid")
    assert hunt(name, seed, with_bug=False, **variant).verdict == "valid"
