"""Assigns each test to a suite, and selects suites with one or more ``--suite NAME``.

A test belongs to ``test`` (``make test``), to ``integration`` (``make integration``), or to one shard
of ``make deep``. Its cost decides between the first two (see ``costs``). The shard ``properties`` also
repeats the Hypothesis tests, with new examples.
"""

from __future__ import annotations

from collections import defaultdict
from fnmatch import fnmatchcase

import pytest

from tests.costs import FOLLOWS_COST, function_of, read_expensive
from tests.rotation import cases_for

INTEGRATION_MARKERS = {"docker", "ssh", "browser", "interop"}
"""Even the shortest of these tests must first build an image, start a browser or install a client."""
EXPENSIVE = read_expensive()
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
            test, case = function_of(item.nodeid), item.callspec.id
            matches = {(test, pattern) for pattern in marker.args if fnmatchcase(case, pattern)}
            patterns |= {(test, pattern) for pattern in marker.args}
            matched |= matches
            if not matches:
                item.add_marker(pytest.mark.deep)
    if has_all_cases and patterns != matched:
        test, pattern = min(patterns - matched)
        raise pytest.UsageError(f"{test} has no case that matches deep_except({pattern!r})")


def mark_movable_tests(items: list[pytest.Item]) -> None:
    """Give a keyword to the tests whose suite follows their cost. Their reports inherit it."""
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        if markers.isdisjoint({"deep", "essential", *INTEGRATION_MARKERS}):
            item.keywords[FOLLOWS_COST] = True


def suite_of(item: pytest.Item) -> str:
    markers = {marker.name for marker in item.iter_markers()}
    path = item.nodeid.removeprefix("tests/")
    if "deep" not in markers:
        if markers & INTEGRATION_MARKERS:
            return "integration"
        is_expensive = function_of(item.nodeid) in EXPENSIVE and "essential" not in markers
        return "integration" if is_expensive else "test"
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
        return "campaigns" if path.startswith(("campaigns/", "sweeps/")) else "processes"
    return "bugs" if path.startswith("finds/") else "simulation"


def select(items: list[pytest.Item], suites: list[str], rotation: int | None) -> set[str]:
    """Return the IDs of the tests in these suites. A rotation leaves out some deep cases."""
    cases = defaultdict(list)
    for item in items:
        if (suite := suite_of(item)) in suites:
            cases[suite, function_of(item.nodeid)].append(item.nodeid)
        elif "properties" in suites and item.get_closest_marker("hypothesis"):
            cases["properties", function_of(item.nodeid)].append(item.nodeid)
    selected = set()
    for (suite, _), nodeids in cases.items():
        rotates = rotation is not None and suite in SHARDS
        selected.update(cases_for(rotation, nodeids) if rotates else nodeids)
    return selected
