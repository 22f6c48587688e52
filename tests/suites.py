"""Assigns each test to a suite, and selects suites with one or more ``--suite NAME``.

A test belongs to ``test`` (``make test``), to ``integration`` (``make integration``), or to one shard
of ``make deep``. The shard ``properties`` also repeats the Hypothesis tests, with new examples.
"""

from __future__ import annotations

from fnmatch import fnmatchcase

import pytest

INTEGRATION_MARKERS = {"integration", "docker", "ssh", "browser", "interop"}
QUICK_PROCESSES = (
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
    "campaigns",
    "installation",
    "containers",
    "kubernetes",
    "databases",
    "docs",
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


def mark_deep_cases(items: list[pytest.Item], *, has_all_cases: bool) -> None:
    """Add the marker ``deep`` to each case whose ID matches no pattern of its ``deep_except``.

    Raises:
        pytest.UsageError: a pattern matches no case, so that CI would silently omit that case.
    """
    patterns, matched = set(), set()
    for item in items:
        if marker := item.get_closest_marker("deep_except"):
            test, case = item.nodeid.partition("[")[0], item.callspec.id
            matches = {(test, pattern) for pattern in marker.args if fnmatchcase(case, pattern)}
            patterns |= {(test, pattern) for pattern in marker.args}
            matched |= matches
            if not matches:
                item.add_marker(pytest.mark.deep)
    if has_all_cases and patterns != matched:
        test, pattern = min(patterns - matched)
        raise pytest.UsageError(f"{test} has no case that matches deep_except({pattern!r})")


def suite_of(item: pytest.Item) -> str:
    markers = {marker.name for marker in item.iter_markers()}
    path = item.nodeid.removeprefix("tests/")
    if "deep" not in markers:
        starts_servers = "processes" in markers and not path.startswith(QUICK_PROCESSES)
        is_slow = starts_servers or path.startswith(END_TO_END)
        return "integration" if is_slow or markers & INTEGRATION_MARKERS else "test"
    if path.startswith("substrates/kubernetes/"):
        return "kubernetes"
    if markers & {"docker", "ssh"}:
        return "containers"
    if path.startswith("campaigns/test_bundled.py"):
        return "shipped-nightly" if "nightly.toml" in item.name else "shipped"
    if path.startswith("docs/"):
        return "docs"
    if path.startswith("databases/"):
        own_shards = {"test_support_table.py": "support", "test_published.py": "published"}
        return own_shards.get(item.path.name, "databases")
    if path.startswith(PROPERTIES):
        return "properties"
    if path.startswith(("test_installation.py", "env/test_install_hints.py")):
        return "installation"
    if "processes" in markers:
        return "campaigns" if path.startswith("campaigns/") else "processes"
    return "bugs" if path.startswith("finds/") else "simulation"


def select(config: pytest.Config, items: list[pytest.Item], suites: list[str]) -> None:
    def is_selected(item: pytest.Item) -> bool:
        is_repeated = "properties" in suites and item.get_closest_marker("hypothesis")
        return bool(is_repeated) or suite_of(item) in suites

    config.hook.pytest_deselected(items=[item for item in items if not is_selected(item)])
    items[:] = filter(is_selected, items)
