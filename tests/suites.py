"""Assigns each test to a suite, and selects one with ``--suite NAME``.

A test belongs to ``test`` (``make test``), to ``integration`` (``make integration``), or to one shard
of ``make deep``. The shard ``properties`` also repeats the Hypothesis tests, with new examples.
"""

from __future__ import annotations

import pytest

INTEGRATION_MARKERS = {"integration", "docker", "ssh", "browser", "interop"}
QUICK_PROCESSES = (
    "commands/test_demo.py",
    "commands/test_missing_fsync.py",
    "harness/",
    "substrates/sim/",
    "substrates/lossy_disk/",
)
"""The tests with real processes that ``make test`` runs. The others are integration tests."""
END_TO_END = (
    "finds/",
    "docs/",
    "sim_campaign/",
    "campaigns/drill/test_parallel.py",
    "campaigns/drill/test_process.py",
    "campaigns/hunt/test_programs.py",
    "campaigns/test_shrink.py::test_lost_write_shrinks",
    "env/test_invariants.py",
    "cluster/store/test_under_faults.py",
    "workloads/test_sabotage.py",
)
"""Integration tests that start no server: full-length simulations, and documented commands."""
SHARDS = (
    "properties",
    "bugs",
    "simulation",
    "processes",
    "containers",
    "databases",
    "support",
    "published",
    "shipped",
    "shipped-nightly",
)
PROPERTIES = (
    "checkers/",
    "workloads/",
    "cluster/raft/",
    "cluster/pd/",
    "substrates/lossy_disk/",
)


def suite_of(item: pytest.Item) -> str:
    markers = {marker.name for marker in item.iter_markers()}
    path = item.nodeid.removeprefix("tests/")
    if "deep" not in markers:
        starts_servers = "processes" in markers and not path.startswith(QUICK_PROCESSES)
        is_slow = starts_servers or path.startswith(END_TO_END)
        return "integration" if is_slow or markers & INTEGRATION_MARKERS else "test"
    if markers & {"docker", "ssh"}:
        return "containers"
    if path.startswith("campaigns/test_bundled.py"):
        return "shipped-nightly" if "nightly.toml" in item.name else "shipped"
    if path.startswith("databases/"):
        own_shards = {"test_support_table.py": "support", "test_published.py": "published"}
        return own_shards.get(item.path.name, "databases")
    if path.startswith(PROPERTIES):
        return "properties"
    if "processes" in markers:
        return "processes"
    return "bugs" if path.startswith("finds/") else "simulation"


def select(config: pytest.Config, items: list[pytest.Item], suite: str) -> None:
    def is_selected(item: pytest.Item) -> bool:
        is_repeated = suite == "properties" and item.get_closest_marker("hypothesis")
        return bool(is_repeated) or suite_of(item) == suite

    config.hook.pytest_deselected(items=[item for item in items if not is_selected(item)])
    items[:] = filter(is_selected, items)
