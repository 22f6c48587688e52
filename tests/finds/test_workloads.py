"""Tests of the set, unique-ids and kv workloads, and of weaker consistency guarantees.

Each is valid on the correct cluster and invalid with seeded bugs.

Set elements are added by compare-and-swap, whose result the leader determines only when it applies
the entry. Early acknowledgment (ack-on-append) therefore affects only plain writes, and is visible
in kv but not in set.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from splitbrain.contracts.spec import TestSpec
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.resolve import inside_model
from splitbrain.systems.minitikv.bugs import BUGS

CATALOG = catalogs.builtin()
Trial = Callable[[TestSpec, str], Any]
"""The type of the ``trial`` fixture."""


def spec_of(workload: str, seed: int, bug: str = "", **changes: Any) -> TestSpec:
    """Return a spec with the bug's faults and options, or with all faults if there is no bug."""
    fields: dict[str, Any] = {"workload": workload, "substrate": "sim", "seed": seed}
    if bug:
        seeded_bug = BUGS[bug]
        fields |= {"nemesis": seeded_bug.nemesis, **seeded_bug.spec, "bugs": (bug,)}
        changes["options"] = {**seeded_bug.options, **changes.get("options", {})}
    spec = TestSpec(**{**fields, **changes})
    return spec if bug else msgspec.structs.replace(spec, nemesis=inside_model(spec, CATALOG))


@pytest.mark.deep
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("workload", ["set", "unique-ids", "kv"])
def test_the_correct_cluster_is_valid_under_all_faults(
    workload: str, seed: int, trial: Trial
) -> None:
    run = trial(spec_of(workload, seed), "")
    assert run.verdict == "valid", run.result.summary
    stats = run.result.checkers["stats"].stats
    assert stats["total"]["ok"] > 1000
    assert run.result.stats == ({} if workload == "unique-ids" else {"lost": 0})


QUICK_BUGS = [
    ("set", "local-leader-read", 2, {"time_limit_s": 20.0}, "stale-element"),
    ("kv", "local-leader-read", 2, {"time_limit_s": 20.0}, "not-linearizable"),
]
SLOW_BUGS = [
    ("set", "quorum-off-by-one", 1, {}, "lost-element"),
    ("set", "timeout-is-fail", 3, {"time_limit_s": 20.0}, "failed-write-visible"),
    ("unique-ids", "quorum-off-by-one", 1, {}, "duplicate-id"),
    ("kv", "ack-on-append", 1, {"time_limit_s": 20.0}, "not-linearizable"),
]


@pytest.mark.deep_except("kv-*")
@pytest.mark.parametrize(
    ("workload", "bug", "seed", "changes", "kind"),
    [*QUICK_BUGS, *(pytest.param(*one, marks=pytest.mark.deep) for one in SLOW_BUGS)],
)
def test_a_bug_is_found_and_its_control_is_valid(
    workload: str, bug: str, seed: int, changes: dict[str, Any], kind: str, trial: Trial
) -> None:
    spec = spec_of(workload, seed, bug, **changes)
    run = trial(spec, bug)
    assert run.verdict == "invalid"
    assert kind in run.kinds
    assert run.probe > 0
    if workload == "set":
        lost = run.result.stats["lost"]
        assert lost == run.result.checkers["set"].stats["lost_count"]
        assert lost == run.result.checkers["availability"].stats["lost"]
        assert (lost > 0) == (kind == "lost-element")
    control = trial(msgspec.structs.replace(spec, bugs=()), bug)
    assert control.verdict == "valid", control.result.summary


WEAKER = {"guarantee": "bounded-staleness"}
"""With this guarantee, every client reads every key at the end of the run."""


@pytest.mark.deep
def test_a_linearizable_cluster_satisfies_weaker_guarantees(trial: Trial) -> None:
    run = trial(spec_of("register", 3, options=WEAKER, time_limit_s=40.0), "")
    for promise in ("bounded-staleness", "eventual"):
        rechecked = run.recheck(guarantee=promise)
        assert rechecked.verdict == "valid", rechecked.result.summary
        assert rechecked.result.checkers["staleness"].stats["stale"] == 0
        convergence = rechecked.result.checkers["convergence"].stats
        assert convergence["compared"] == convergence["keys"] > 5
        assert rechecked.result.stats["lost"] == 0


@pytest.mark.deep_except("local-leader-read-*")
@pytest.mark.parametrize(
    ("bug", "seed", "stale_s"),
    [("local-leader-read", 6, (0.05, 2.0)), ("ack-on-append", 1, (0.5, 60))],
)
@pytest.mark.usefixtures("without_node_invariants")
def test_stale_reads_are_checked_against_the_bound(
    bug: str, seed: int, stale_s: tuple[float, float], trial: Trial
) -> None:
    """The staleness of the reads exceeds the first bound, but not the second."""
    run = trial(spec_of("register", seed, bug, options=WEAKER, time_limit_s=30.0), bug)
    for bound_s, kinds in zip(stale_s, ({"stale-beyond-bound"}, set()), strict=True):
        rechecked = run.recheck(**{"staleness-bound": bound_s})
        assert rechecked.verdict == ("invalid" if kinds else "valid"), rechecked.result.summary
        assert rechecked.kinds == kinds
        assert rechecked.result.checkers["staleness"].stats["stale"] > 0
