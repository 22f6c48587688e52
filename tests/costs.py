"""Lists the tests that cost too much for their suite, or too little.

``expensive.txt`` names the test functions that ``make test`` leaves to ``make integration``. With
``--costs=show``, pytest lists the functions that should enter or leave that file, and with
``--costs=update`` it moves them. A cost never fails a test, because it depends on the machine.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from statistics import mean

import pytest

EXPENSIVE_FILE = Path(__file__).with_name("expensive.txt")
LIMIT_S = 0.4
"""The most that an average case of a function in ``make test`` should take."""
TOLERANCE = 2.5
"""A function moves only if it misses the limit by this factor, because times vary between runs."""
FOLLOWS_COST = "follows-cost"
"""The keyword of the tests whose suite is not fixed by a marker."""
_HEADER = "# `make test` leaves these functions to `make integration`. See costs.py.\n"


def function_of(nodeid: str) -> str:
    return nodeid.partition("[")[0]


def read_expensive(path: Path = EXPENSIVE_FILE) -> set[str]:
    return {line for line in path.read_text().splitlines() if not line.startswith("#")}


def costs_of(reports: Iterable[pytest.TestReport]) -> dict[str, float]:
    """Return the seconds that an average case of each function took, if it passed.

    The tests of a file divide the time of their fixtures equally, because the test that happens to
    start a shared server is no more expensive than the others.
    """
    calls, fixtures, counts = defaultdict(list), defaultdict(float), defaultdict(int)
    for report in reports:
        if report.when != "call":
            fixtures[report.fspath] += report.duration
            continue
        counts[report.fspath] += 1
        if report.passed and FOLLOWS_COST in report.keywords:
            calls[report.fspath, function_of(report.nodeid)].append(report.duration)
    return {
        function: mean(durations) + fixtures[file] / counts[file]
        for (file, function), durations in calls.items()
    }


def misplaced(costs: Mapping[str, float], expensive: set[str]) -> tuple[set[str], set[str]]:
    """Return the functions that have outgrown ``make test``, and those that now fit into it."""
    outgrown = {name for name, cost in costs.items() if cost > LIMIT_S * TOLERANCE}
    cheap = {name for name, cost in costs.items() if cost < LIMIT_S / TOLERANCE}
    return outgrown - expensive, cheap & expensive


def is_defined(function: str, root: Path) -> bool:
    file, *_, name = function.split("::")
    return (root / file).exists() and f"def {name}(" in (root / file).read_text()


def review_suites(terminalreporter, config: pytest.Config) -> None:
    reports = [each for group in terminalreporter.stats.values() for each in group]
    costs = costs_of(each for each in reports if isinstance(each, pytest.TestReport))
    path = config.rootpath / "tests" / EXPENSIVE_FILE.name
    expensive = read_expensive(path)
    outgrown, cheap = misplaced(costs, expensive)
    removed = {name for name in expensive if not is_defined(name, config.rootpath)}

    terminalreporter.section("tests in the wrong suite")
    for problem, names in (("outgrew make test", outgrown), ("fits into make test", cheap)):
        for name in sorted(names, key=costs.get, reverse=True):
            terminalreporter.line(f"{costs[name]:5.2f} s  {problem}: {name}")
    for name in sorted(removed):
        terminalreporter.line(f"no longer exists: {name}")
    if not (outgrown or cheap or removed):
        terminalreporter.line("none")
    elif config.option.costs == "show":
        terminalreporter.line("To move them, run these tests again with --costs=update.")
    else:
        names = sorted((expensive | outgrown) - cheap - removed)
        path.write_text(_HEADER + "".join(f"{name}\n" for name in names))
        terminalreporter.line(f"Updated {path}")
