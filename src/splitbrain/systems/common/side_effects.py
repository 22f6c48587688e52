"""Stops a test before it harms an existing server, unless the user accepts the risk.

A separate namespace protects the existing keys, but not what they share with the test: memory, a
storage quota and replication. Deleting the test's data does not undo an eviction or restart a
replica, so each database checks for such risks before its first write. A check that the server
does not permit counts as a risk.
"""

from __future__ import annotations

import contextlib
from typing import Final

from splitbrain import Definite, HostError, Options, TestSpec, Undetermined, option

HEADROOM_BYTES: Final = 16 << 20
"""A server with less room than this below its limit counts as almost full."""
_ALLOW: Final = "To run the test anyway, add --option allow-side-effects=true"


class SideEffectOptions(Options, owner="etcd, mongodb, mysql, postgres, redis, s3"):
    allow_side_effects: bool = option(
        False,
        "Test an existing server (--endpoints) even if that can stop its replication, evict "
        "other data, exceed its quota or start its triggers, or if these risks cannot be checked.",
    )


def allows_side_effects(spec: TestSpec) -> bool:
    return SideEffectOptions.of(spec).allow_side_effects


def side_effect_error(address: str, risk: str) -> HostError:
    return HostError(
        f"the test could harm the server at {address}, so nothing was written: {risk}. {_ALLOW}"
    )


class HasCapacity:
    """A deployment whose existing servers have a limit, which is also checked during the test."""

    async def almost_full_servers(self) -> dict[str, str]:
        """Return the risk at the address of each server that is known to be almost full."""
        raise NotImplementedError


async def capacity_problem(deployment: HasCapacity, spec: TestSpec) -> str:
    """Return why the test must stop, or "". A server that does not respond is no reason."""
    if allows_side_effects(spec):
        return ""
    with contextlib.suppress(Definite, Undetermined, OSError):
        for address, risk in (await deployment.almost_full_servers()).items():
            return f"the test was stopped to protect the server at {address}: {risk}. {_ALLOW}"
    return ""
