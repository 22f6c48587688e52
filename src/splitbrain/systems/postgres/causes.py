"""Which setting of PostgreSQL explains an anomaly."""

from __future__ import annotations

from collections.abc import Mapping

from splitbrain.checkers.kind_order import NODE_CRASH
from splitbrain.contracts.spec import TestSpec
from splitbrain.systems.existing_system import may_have_failed
from splitbrain.systems.sql.causes import is_late, says


def cause_of(spec: TestSpec, kind: str, settings: Mapping[str, str]) -> str:
    """Why servers with these settings may show an anomaly of that kind; empty if none explains it.

    >>> spec = TestSpec(workload="register", nemesis=("kill",), nodes=("n1",))
    >>> cause_of(spec, "lost-write", {"synchronous_commit": "off"})
    'with synchronous_commit=off a commit is acknowledged before it is on disk, and a kill may lose it'
    >>> cause_of(spec, "lost-write", {"synchronous_commit": "on"})
    ''
    """
    may_lose_unsynced = says(settings, "fsync", "off") and may_have_failed(spec, "power")
    if may_lose_unsynced and kind == NODE_CRASH:
        return "with fsync=off a crash of the machine may damage the database"
    if not is_late(kind):
        return ""
    if len(spec.nodes) > 1 and spec.options.get("read-from") == "eventual":
        return "read-from=eventual reads from standbys, which lag behind the primary"
    existing = "endpoints" in spec.options
    if existing and says(settings, "in_hot_standby", "on"):
        return "one of the servers is a standby, which lags behind the primary"
    if says(settings, "synchronous_commit", "off") and may_have_failed(spec, "kill", "power"):
        return (
            "with synchronous_commit=off a commit is acknowledged before it is on disk, and "
            "a kill may lose it"
        )
    has_standbys = len(spec.nodes) > 1 or existing
    if has_standbys and may_have_failed(spec, "kill", "pause", "partition", "one-way"):
        for name, value in (("synchronous_standby_names", ""), ("synchronous_commit", "local")):
            if says(settings, name, value):
                return (
                    f"with {name}={value or chr(39) * 2} a commit waits for no standby, and a "
                    "standby that is promoted may lack it"
                )
    if may_lose_unsynced:
        return (
            "with fsync=off a commit may not be on disk, and a crash of the machine may lose it"
        )
    return ""
