"""Stops a test before it harms an existing server, unless the user accepts the risk.

A separate namespace protects the existing keys, but not what they share with the test: memory, a
storage quota and replication. Deleting the test's data does not undo an eviction or restart a
replica, so each database checks for such risks before its first write.
"""

from __future__ import annotations

from typing import Final

from splitbrain import HostError, Options, TestSpec, option

HEADROOM_BYTES: Final = 16 << 20
"""A server with less room than this below its limit counts as almost full."""


class SideEffectOptions(Options, owner="etcd, mysql, postgres, redis"):
    allow_side_effects: bool = option(
        False,
        "Test an existing server (--endpoints) even if that can stop its replication, evict "
        "other data or exceed its quota.",
    )


def allows_side_effects(spec: TestSpec) -> bool:
    return SideEffectOptions.of(spec).allow_side_effects


def side_effect_error(address: str, risk: str) -> HostError:
    return HostError(
        f"the test could harm the server at {address}, so nothing was written: {risk}. To run "
        "the test anyway, add --option allow-side-effects=true"
    )
