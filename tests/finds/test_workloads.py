"""set, unique-ids, kv and weaker consistency: valid on the correct cluster, invalid with seeded bugs.

Elements are added by compare-and-swap, which a leader decides when it applies the entry.  So a bug that
acknowledges too early (ack-on-append) is visible only in plain writes: in kv, and not in set.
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
"""The fixture ``trial``."""


def spec_of(workload: str, seed: int, bug: str = "", **changes: Any) -> TestSpec:
    """A spec with the bug's own faults and options, or with all faults."""
    fields: dict[str, Any] = {"workload": workload, "substrate": "sim", "seed": seed}
    if bug:
        seeded_bug = BUGS[bug]
        fields |= {"nemesis": seeded_bug.nemesis, **seeded_bug.spec, "bugs": (bug,)}
        changes["options"] = {**seeded_bug.options, **changes.get("options", {})}
    spec = TestSpec(**{**fields, **changes})
    return spec if bug else msgspec.structs.replace(spec, nemesis=inside_model(spec, CATALOG))


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(1, 31))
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
    ("set", "quorum-off-by-one", 1, {}, "lost-element"),
    ("set", "local-leader-read", 2, {"time_limit_s": 20.0}, "stale-element"),
    ("kv", "local-leader-read", 2, {"time_limit_s": 20.0}, "not-linearizable"),
]
SLOW_BUGS = [
    ("set", "timeout-is-fail", 3, {"time_limit_s": 20.0}, "failed-write-visible"),
    ("unique-ids", "quorum-off-by-one", 1, {}, "duplicate-id"),
    ("kv", "ack-on-append", 1, {"time_limit_s": 20.0}, "not-linearizable"),
]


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


WEAKER = {"promise": "bounded-staleness"}
"""Such runs end with reads of all keys by all clients."""


def test_a_linearizable_cluster_keeps_weaker_promises(trial: Trial) -> None:
    run = trial(spec_of("register", 3, options=WEAKER, time_limit_s=40.0), "")
    for promise in ("bounded-staleness", "eventual"):
        rejudged = run.rejudge(promise=promise)
        assert rejudged.verdict == "valid", rejudged.result.summary
        assert rejudged.result.checkers["staleness"].stats["stale"] == 0
        convergence = rejudged.result.checkers["convergence"].stats
        assert convergence["compared"] == convergence["keys"] > 5
        assert rejudged.result.stats["lost"] == 0


@pytest.mark.parametrize(
    ("bug", "seed", "stale_s"),
    [("local-leader-read", 2, (0.05, 2.0)), ("ack-on-append", 1, (0.5, 60))],
)
@pytest.mark.usefixtures("as_clients_see")
def test_stale_reads_are_judged_by_the_bound(
    bug: str, seed: int, stale_s: tuple[float, float], trial: Trial
) -> None:
    """The reads are staler than the first bound, and not staler than the second."""
    run = trial(spec_of("register", seed, bug, options=WEAKER, time_limit_s=30.0), bug)
    for bound_s, kinds in zip(stale_s, ({"stale-beyond-bound"}, set()), strict=True):
        rejudged = run.rejudge(**{"staleness-bound": bound_s})
        assert rejudged.verdict == ("invalid" if kinds else "valid"), rejudged.result.summary
        assert rejudged.kinds == kinds
        assert rejudged.result.checkers["staleness"].stats["stale"] > 0
