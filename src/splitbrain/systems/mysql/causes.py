"""Which setting of MariaDB explains an anomaly."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from splitbrain.contracts.spec import TestSpec
from splitbrain.systems.existing_system import may_have_failed
from splitbrain.systems.sql.causes import SINGLE_KEYS, is_late, says

_FORBIDDEN_BY_SNAPSHOTS: Final = frozenset(
    {
        "G-single",
        "G-nonadjacent",
        "lost-update",
        "dirty-update",
        "fractured-read",
        "wrong-total",
    }
)
"""Kinds that snapshot isolation forbids, and that occur without replication lag."""


def cause_of(
    spec: TestSpec, kind: str, replication: str, settings: Mapping[str, str] | None = None
) -> str:
    """Why servers may show an anomaly of that kind; empty if no setting explains it.

    Args:
        spec: the test.
        kind: of the anomaly.
        replication: of the servers that the test started; empty for a single or an existing one.
        settings: those of the servers; None if they are unknown, as in old runs.

    >>> option = {"isolation": "repeatable-read"}
    >>> spec = TestSpec(workload="mini", vocabulary="txn", options=option)
    >>> cause_of(spec, "lost-update", "", {"innodb_snapshot_isolation": "OFF"})[:56]
    'without innodb_snapshot_isolation a transaction changes '
    >>> cause_of(spec, "lost-update", "", {"innodb_snapshot_isolation": "ON"})
    ''
    """
    options = spec.options
    if settings is None:
        settings = {} if "endpoints" in options else _initial_settings(spec, replication)
    if is_late(kind):
        if says(settings, "wsrep_on", "ON") and not reads_wait(settings["wsrep_sync_wait"]):
            return (
                f"with wsrep_sync_wait={settings['wsrep_sync_wait']} a Galera node answers "
                "reads before it has applied the latest commits of the other nodes"
            )
        if replication not in ("", "galera") and options.get("read-from") == "eventual":
            return "read-from=eventual reads from replicas, which lag behind the primary"
    synced_late = says(settings, "innodb_flush_log_at_trx_commit", "2")
    if kind in SINGLE_KEYS and synced_late and may_have_failed(spec, "power"):
        return (
            "with innodb_flush_log_at_trx_commit=2 a commit is acknowledged before it is on disk, "
            "and a loss of power may take it"
        )
    unsynced_log = says(settings, "log_bin", "ON") and says(settings, "sync_binlog", "0")
    if kind in SINGLE_KEYS and unsynced_log and may_have_failed(spec, "power"):
        return (
            "with sync_binlog=0 the binary log is not synced, and after a loss of power commits that "
            "it lacks are rolled back"
        )
    may_have_ended = may_have_failed(spec, "kill", "power", "disk-error", "disk-full")
    if kind in SINGLE_KEYS and not replication and may_have_ended:
        if says(settings, "innodb_flush_log_at_trx_commit", "0"):
            return (
                "with innodb_flush_log_at_trx_commit=0 a commit is acknowledged before it is "
                "written to the log, and a kill may lose it"
            )
        if says(settings, "log_bin", "OFF"):
            return (
                "without its binary log (log_bin=OFF) other transactions see a commit before "
                "it is on disk, and a kill or a failed sync may lose it"
            )
    repeatable_read = spec.vocabulary == "txn" and options.get("isolation") == "repeatable-read"
    if (
        repeatable_read
        and kind in _FORBIDDEN_BY_SNAPSHOTS
        and says(settings, "innodb_snapshot_isolation", "OFF")
    ):
        return (
            "without innodb_snapshot_isolation a transaction changes rows that others have "
            "committed since its snapshot"
        )
    return ""


def reads_wait(sync_wait: object) -> bool:
    """Whether the bit mask ``wsrep_sync_wait`` lets reads wait; its other bits are for writes and SHOW.

    >>> reads_wait(1), reads_wait("7"), reads_wait(6)
    (True, True, False)
    """
    return bool(int(str(sync_wait)) & 1)


def _initial_settings(spec: TestSpec, replication: str) -> Mapping[str, str]:
    """The settings of MariaDB 10.11 as the test's options make them."""
    options = spec.options
    return {
        "innodb_snapshot_isolation": str(
            options.get("innodb-snapshot-isolation", "off")
        ).upper(),
        "log_bin": str(options.get("log-bin", "off")).upper(),
        "wsrep_on": "ON" if replication == "galera" else "OFF",
        "wsrep_sync_wait": str(options.get("wsrep-sync-wait", 0)),
    }
