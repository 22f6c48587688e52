"""Each seeded bug is found by its command, and runs without the bug or its trigger are valid.

``make test`` covers some of the bugs. ``make deep`` covers all of them, and counts how many seeds
find each one (see ``Bug.share``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from splitbrain.checkers.kinds import NODE_INVARIANTS
from splitbrain.cli import main
from splitbrain.commands.listing import bug_command
from splitbrain.contracts.spec import TestSpec
from splitbrain.contracts.system import Bug
from splitbrain.runner.catalog import builtin
from splitbrain.runner.resolve import resolve
from splitbrain.systems.minitikv.bugs import BUGS

Hunt = Callable[..., Any]
"""The type of the ``hunt`` fixture."""

SEEDS = range(1, 21)
DIRECTED = {name for name, bug in BUGS.items() if bug.schedule}
LONG = {"gc-before-resolve", "truncate-on-match"}
"""Slow bugs, already covered by tests/cluster/client/test_gc.py and tests/cluster/raft/test_bugs.py."""
ALWAYS = {"long-value-cut", "tells-later-ts"}
"""Bugs that are found even with a single client and no faults."""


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


@each(quick={"append-no-fsync", "secondary-first", *DIRECTED} - LONG)
def test_the_bug_is_found_and_its_control_is_valid(bug: Bug, hunt: Hunt) -> None:
    runs = (hunt(bug.name, seed) for seed in SEEDS)
    finding_run = next((run for run in runs if run.kinds & set(bug.anomalies)), None)
    assert finding_run is not None, f"none of the seeds {SEEDS} produces the bug's anomalies"
    assert finding_run.verdict == "invalid"
    assert finding_run.probe > 0 or "node-crash" in finding_run.kinds
    control = hunt(bug.name, finding_run.spec.seed, with_bug=False)
    assert control.verdict == "valid", control.result.summary
    assert control.probe == 0


@pytest.mark.parametrize(
    ("name", "seeds"),
    [
        # Unsynced data survives a kill, but not a power loss.
        ("append-no-fsync", range(1, 2)),
        *(
            pytest.param(name, range(1, 11), marks=pytest.mark.deep)
            for name in BUGS
            if name not in ALWAYS
        ),
    ],
)
@pytest.mark.usefixtures("without_node_invariants")
def test_the_run_is_valid_without_the_trigger_of_the_bug(
    name: str, seeds: range, hunt: Hunt
) -> None:
    """Run with no faults and with harmless ones, or with one client if contention is the trigger."""
    bug = BUGS[name]
    by_fault = bool(bug.nemesis or bug.schedule)
    variants: list[dict[str, Any]] = [{"alone": True}]
    if by_fault:
        variants = [{"nemesis": faults} for faults in ((), *((one,) for one in bug.harmless))]
    runs = [hunt(name, seed, **variant) for variant in variants for seed in seeds]
    for run in runs:
        assert run.verdict == "valid", (run.spec.nemesis, run.spec.seed, run.result)
    if by_fault and not bug.needs_fault:
        assert any(run.probe for run in runs)


@each(quick=())
def test_enough_seeds_find_the_bug(
    bug: Bug, hunt: Hunt, capsys: pytest.CaptureFixture[str]
) -> None:
    """A fixed schedule can miss with a few seeds, if no request arrives at the critical time."""
    finding_runs = [one for seed in SEEDS if (one := hunt(bug.name, seed)).verdict == "invalid"]
    with capsys.disabled():
        print(
            f"\n{bug.name}: found by {len(finding_runs)} of 20 seeds; Bug.share is {bug.share}"
        )
    assert len(finding_runs) >= (18 if bug.schedule else 3)
    for run in finding_runs:
        # Node invariants often detect a bug before it affects a client.
        is_caught_early = NODE_INVARIANTS in run.result.checkers
        assert is_caught_early or run.kinds & set(bug.anomalies), (run.spec.seed, run.kinds)
    found_kinds = {kind for run in finding_runs for kind in run.kinds}
    if bug.schedule:
        found_kinds.discard("node-crash")
    assert found_kinds & set(bug.anomalies), "no client observed the bug"


@each(quick=())
def test_every_control_is_valid(bug: Bug, hunt: Hunt) -> None:
    for seed in SEEDS:
        control = hunt(bug.name, seed, with_bug=False)
        assert control.verdict == "valid", (seed, control.result.summary)
