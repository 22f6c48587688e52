"""Options of the whole suite.

The suite is repeatable: the examples of property tests, and seeds that are not set, are derived from
the test.  With ``--hypothesis-profile=explore`` both are random.  A failure then prints a line that
repeats it when it is pasted above the test.
"""

from __future__ import annotations

import contextlib
import os
import random
import secrets
from collections.abc import Generator
from typing import Any

import hypothesis
import pytest

from splitbrain.errors import SplitbrainError

# The duration of an example depends on the machine's load more than on the code.
_NO_DEADLINE = hypothesis.settings(
    deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.register_profile(
    "repeatable", _NO_DEADLINE, derandomize=True, database=None
)
hypothesis.settings.register_profile(
    "explore", _NO_DEADLINE, derandomize=False, max_examples=1000, print_blob=True
)
hypothesis.settings.load_profile("repeatable")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite",
        action="store_true",
        help="rewrite golden files with what was got; read the difference before committing it",
    )


def _is_exploring(config: pytest.Config) -> bool:
    return config.getoption("--hypothesis-profile", None) == "explore"


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Fix the base seed of marked tests."""
    if config.option.splitbrain_base_seed is None and not _is_exploring(config):
        config.option.splitbrain_base_seed = 1


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, Any, Any]:
    """Derive the seeds that runs draw from the test's name."""
    if _is_exploring(item.config):
        return (yield)
    real_randbelow, secrets.randbelow = secrets.randbelow, random.Random(item.nodeid).randrange
    try:
        return (yield)
    finally:
        secrets.randbelow = real_randbelow


def pytest_collection_finish(session: pytest.Session) -> None:
    """Build the image of nodes before the first test starts, if there are tests in containers.

    The workers of one session wait for each other at the build's lock.  If something is missing, the
    tests themselves report it when they are skipped.
    """
    if session.config.option.collectonly or not any(
        item.get_closest_marker("docker") for item in session.items
    ):
        return
    from splitbrain.substrates.docker import image

    with contextlib.suppress(SplitbrainError), contextlib.closing(image.connect()) as client:
        image.ensure_image(client)


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Remove and print the containers and volumes that tests of this process left behind."""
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
                print(f"\nleft by a test: {', '.join((*removed, *remaining))}")
