"""Tests of the checks that are applied to an existing TiKV cluster."""

from __future__ import annotations

import pytest

from splitbrain.cluster.messages.pd_types import StoreMeta
from splitbrain.errors import HostError
from splitbrain.systems.tikv.sessions import reject_old_version


def test_store_that_is_too_old_is_rejected():
    stores = [StoreMeta(id=1, node="store-1", version=text) for text in ("8.5.7", "v5.0.1", "")]
    reject_old_version(stores)
    old = StoreMeta(id=4, node="store-4", version="4.0.16")
    with pytest.raises(
        HostError, match=r"store-4 runs TiKV 4\.0\.16, but splitbrain requires 5\.0\.1"
    ):
        reject_old_version([*stores, old])
