"""Deletes versions of keys that are older than a declared cluster keeps them."""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.cluster.client.gc import GarbageDriver
from splitbrain.cluster.connection import connect


async def delete_versions(members: Sequence[str], life_s: float) -> int:
    """Let the cluster delete versions that are older than ``life_s``.

    Args:
        members: addresses of the placement driver.
        life_s: how long versions are kept.

    Returns:
        The safe point: all versions since this timestamp are kept.

    Raises:
        Definite, HostError: the cluster did not answer in time.
    """
    async with connect(members) as client:
        return (await GarbageDriver(client.txn, life_s=life_s).round()).safe_point
