"""Fixtures for the tests that use the real cluster. These tests must be marked ``deep``.

All workers of pytest-xdist share one cluster, and each test has its own namespaces.
"""

import contextlib
import fcntl
import itertools
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.substrates.kubernetes.beacons import Beacons
from tests.substrates.kubernetes.cluster import Cluster, Deployment, missing_prerequisite
from tests.substrates.kubernetes.cluster.tools import locked

_namespace_numbers = itertools.count(1)


@contextlib.contextmanager
def _shared_cluster(parent: Path) -> Iterator[Cluster]:
    """The first worker starts the cluster, and the last one stops it."""
    cluster = Cluster(parent / "kubernetes")
    with (parent / "kubernetes.users").open("w") as users:
        with locked(parent / "kubernetes.lock"):
            if not cluster.directory.exists():
                cluster.up()
            fcntl.flock(users, fcntl.LOCK_SH)
        cluster.container.pid()  # fails if another worker could not start the cluster
        try:
            yield cluster
        finally:
            with locked(parent / "kubernetes.lock"), contextlib.suppress(BlockingIOError):
                fcntl.flock(users, fcntl.LOCK_UN)
                fcntl.flock(users, fcntl.LOCK_EX | fcntl.LOCK_NB)
                cluster.down()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """The cluster in the directory SPLITBRAIN_TEST_CLUSTER, or else a new one."""
    if reason := missing_prerequisite():
        pytest.skip(reason)
    from tests.substrates.docker import host_state

    settings, firewall = host_state.settings(), host_state.firewall()
    if directory := os.environ.get("SPLITBRAIN_TEST_CLUSTER"):
        existing = Cluster(directory)
        if not existing.kubeconfig.exists():
            pytest.fail(f"SPLITBRAIN_TEST_CLUSTER is {directory}, which contains no cluster")
        yield existing
    else:
        base = tmp_path_factory.getbasetemp()
        with _shared_cluster(
            base.parent if "PYTEST_XDIST_WORKER" in os.environ else base
        ) as new:
            yield new
    now = host_state.settings()
    assert {key: now.get(key, value) for key, value in settings.items()} == settings
    assert host_state.firewall() == firewall


@pytest.fixture
def namespace_name(cluster: Cluster) -> Iterator[Callable[[str], str]]:
    """Turns a prefix into an unused name. A namespace of that name is removed after the test."""
    with contextlib.ExitStack() as cleanup:

        def reserve(prefix: str) -> str:
            name = f"{prefix}-{os.getpid()}-{next(_namespace_numbers)}"
            cleanup.callback(cluster.remove, name)
            return name

        yield reserve


@pytest.fixture
def deploy(
    cluster: Cluster, namespace_name: Callable[[str], str]
) -> Callable[[str], Deployment]:
    return lambda kind: cluster.deploy(kind, namespace_name(kind))


@pytest.fixture
def etcd(deploy) -> Deployment:
    return deploy("etcd")


@pytest.fixture
def patroni(deploy) -> Deployment:
    return deploy("patroni")


@pytest.fixture
def strict_patroni(deploy) -> Deployment:
    return deploy("patroni-strict")


@pytest.fixture
def redis(deploy) -> Deployment:
    return deploy("redis")


@pytest.fixture
def new_beacons(cluster, namespace_name, monkeypatch) -> Beacons:
    """Beacons that have not been started yet."""
    monkeypatch.setenv("KUBECONFIG", str(cluster.kubeconfig))
    return Beacons(cluster, namespace_name("beacons"))


@pytest.fixture
def beacons(new_beacons) -> Beacons:
    return new_beacons.start()
