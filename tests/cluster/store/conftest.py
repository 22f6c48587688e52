"""The fixture that creates a cluster for each store test."""

from __future__ import annotations

import pytest

from .cluster import StoreCluster


@pytest.fixture(scope="session")
def new_cluster() -> type[StoreCluster]:
    """A factory for simulated clusters of stores."""
    return StoreCluster
