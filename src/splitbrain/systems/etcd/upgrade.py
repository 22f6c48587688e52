"""The upgrades that etcd supports."""

from __future__ import annotations

from splitbrain import Installation, TestSpec, Unsupported
from splitbrain.systems.common.options import dotted


def reject_impossible_upgrade(spec: TestSpec) -> None:
    """Raise Unsupported for a downgrade to another minor version, or an upgrade that skips one."""
    if programs := Installation(spec).upgrade("etcd"):
        old, new = (Installation.version(program)[1] for program in programs)
        if new[0] != old[0] or new[1] - old[1] not in (0, 1):
            raise Unsupported(
                f"option upgrade-binaries: etcd does not support a rolling upgrade from "
                f"{dotted(old)} to {dotted(new)}. Choose a release of {dotted(old[:2])} or "
                f"{old[0]}.{old[1] + 1}",
                option="upgrade-binaries",
            )
