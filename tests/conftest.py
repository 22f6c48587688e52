"""Configuration for the whole test suite.

The suite is deterministic: property test examples and unspecified seeds are derived from each test.
With ``--hypothesis-profile=explore``, both are random. A failure then prints a line that you can
paste above the test to reproduce it.
"""

from __future__ import annotations

import contextlib
import gc
import os
import random
import secrets
import sys
from collections.abc import Generator, Iterator
from typing import Any
from unittest import mock

import hypothesis
import pytest

from splitbrain.errors import SplitbrainError
from tests import costs, suites
from tests.rotation import DAYS

# In each of the many processes that import numpy, its threads would only spin.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

# The duration of an example depends on the machine's load more than on the code.
_NO_DEADLINE = hypothesis.settings(
    deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.register_profile(
    "repeatable", _NO_DEADLINE, derandomize=True, database=None, max_examples=50
)
hypothesis.settings.register_profile(
    "explore", _NO_DEADLINE, derandomize=False, max_examples=300, print_blob=True
)
hypothesis.settings.load_profile("repeatable")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite",
        action="store_true",
        help="overwrite golden files with the actual output; review the diff before committing",
    )
    parser.addoption(
        "--suite",
        action="append",
        choices=("test", "integration", *suites.SHARDS),
        help="run only the tests of this make target, or of this shard of make deep",
    )
    parser.addoption(
        "--rotation",
        default="all",
        choices=("all", *(str(day + 1) for day in range(DAYS))),
        help="in a shard of make deep, run only the cases of this day of the week",
    )
    parser.addoption(
        "--costs",
        choices=("show", "update"),
        help="list the tests that are in the wrong suite for their cost, or move them",
    )


def pytest_terminal_summary(terminalreporter, config: pytest.Config) -> None:
    if config.option.costs:
        costs.review_suites(terminalreporter, config)


def pytest_report_header(config: pytest.Config) -> list[str]:
    rotation = config.option.rotation
    if rotation == "all":
        return []
    return [f"rotation: {rotation} of {DAYS} (to repeat it, pass ROTATION={rotation} to make)"]


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Generator[None, Any, Any]:
    """Add markers before ``-m`` is evaluated, and select the suites afterwards."""
    is_partial = config.getoption("lf", False) or any(
        "[" in argument for argument in config.args
    )
    suites.mark_deep_cases(items, has_all_cases=not is_partial)
    suites.mark_movable_tests(items)
    result = yield
    if config.option.suite:
        rotation = None if config.option.rotation == "all" else int(config.option.rotation)
        selected = suites.select(items, config.option.suite, rotation)
        config.hook.pytest_deselected(
            items=[item for item in items if item.nodeid not in selected]
        )
        items[:] = [item for item in items if item.nodeid in selected]
    return result


@pytest.fixture(autouse=True)
def _without_cause_search(request: pytest.FixtureRequest) -> Iterator[None]:
    """Skip the search for the cause of a failed simulation, unless the test is marked ``causes``."""
    if request.node.get_closest_marker("causes"):
        yield
        return
    with mock.patch("splitbrain.runner.run.try_faults", return_value=()):
        yield


def _is_exploring(config: pytest.Config) -> bool:
    return config.getoption("--hypothesis-profile", None) == "explore"


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Check the options, and use a fixed base seed for tests that have the splitbrain marker."""
    has_shard = any(suite in suites.SHARDS for suite in config.option.suite or ())
    if config.option.rotation != "all" and not has_shard:
        raise pytest.UsageError(
            f"--rotation {config.option.rotation} applies only to the shards of make deep. "
            "Name one with --suite, or remove --rotation."
        )
    if config.option.splitbrain_base_seed is None and not _is_exploring(config):
        config.option.splitbrain_base_seed = 1


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, Any, Any]:
    """Derive the random seeds of runs from the test's name."""
    if _is_exploring(item.config):
        return (yield)
    real_randbelow, secrets.randbelow = secrets.randbelow, random.Random(item.nodeid).randrange
    try:
        return (yield)
    finally:
        secrets.randbelow = real_randbelow


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, Any, Any]:
    """Hide the modules and test items from the garbage collector, which would keep scanning them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(20_000)
        gc.enable()


def pytest_collection_finish(session: pytest.Session) -> None:
    """Build the node image before the first test starts, if any test uses containers.

    The session's workers are serialized by the build lock. If a prerequisite is missing, the
    affected tests report it when they are skipped.
    """
    if session.config.option.collectonly or not any(
        item.get_closest_marker("docker") for item in session.items
    ):
        return
    from splitbrain.substrates.docker import image

    with contextlib.suppress(SplitbrainError), contextlib.closing(image.connect()) as client:
        image.ensure_image(client)


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Remove and list the containers and volumes that this process's tests left behind."""
    if not any(item.get_closest_marker("docker") for item in getattr(session, "items", ())):
        return
    from splitbrain.substrates.docker import image
    from splitbrain.substrates.docker.engine import RUN
    from splitbrain.substrates.docker.heal import remove_labelled

    with contextlib.suppress(SplitbrainError), contextlib.closing(image.connect()) as client:
        volumes = client.volumes.list(filters={"label": RUN})
        labels = {resource.attrs.get("Labels", {}).get(RUN, "") for resource in volumes}
        labels |= {
            resource.labels.get(RUN, "")
            for resource in client.containers.list(all=True, ignore_removed=True)
        }
        for label in sorted(labels):
            if label.startswith(f"test-{os.getpid()}-"):
                removed, remaining = remove_labelled(label)
                print(f"\nleft behind by a test: {', '.join((*removed, *remaining))}")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown():
    """Release a failed test's resources now, so that a ResourceWarning cannot fail a later test."""
    if hasattr(sys, "last_value"):
        for name in ("last_type", "last_value", "last_traceback", "last_exc"):
            vars(sys).pop(name, None)
        gc.collect()
