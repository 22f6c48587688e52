"""The faults that SQL databases tolerate, and the anomalies that their settings allow."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from splitbrain.checkers.isolation.levels import FORBIDS, ruled_out
from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec

SINGLE_KEYS: Final = ("stale-read", "stale-element", "lost-write", "lost-element")
"""Anomaly kinds that involve a single key."""
_ORDER_SUFFIXES: Final = ("-realtime", "-process")


FAULT_MODEL: Mapping[Fault, Limit] = dict.fromkeys(
    (Fault.KILL, Fault.PAUSE, Fault.PARTITION, Fault.ONE_WAY, Fault.DELAY, Fault.DISK_SLOW),
    Limit(),
)


def isolation_of(spec: TestSpec) -> str:
    """Return the isolation level of the test's transactions, which is serializable by default."""
    return ConsistencyOptions.of(spec, isolation="serializable").isolation


def is_late(kind: str) -> bool:
    """Whether the anomaly looks like replication lag or a lost write."""
    return kind in SINGLE_KEYS or kind.endswith(_ORDER_SUFFIXES)


def has_setting(settings: Mapping[str, str], name: str, *values: str) -> bool:
    """Whether any server has one of these values for the setting. See ``Running.settings``.

    >>> has_setting({"fsync": "on|off"}, "fsync", "off")
    True
    """
    return name in settings and not {*settings[name].split("|")}.isdisjoint(values)


def by_isolation(spec: TestSpec, kind: str, level: str) -> str:
    """Return an explanation if the transactions' isolation level allows the anomaly, or "".

    Args:
        spec: the test, which is checked against a stricter model.
        kind: the kind of the anomaly.
        level: the model that the database guarantees at the test's isolation level.

    >>> options = {"isolation": "repeatable-read"}
    >>> spec = TestSpec(workload="append", vocabulary="txn", options=options)
    >>> by_isolation(spec, "G2-item", "strong-snapshot-isolation")
    'isolation=repeatable-read guarantees only strong-snapshot-isolation, which allows this anomaly'
    >>> by_isolation(spec, "lost-update", "strong-snapshot-isolation")
    ''
    """
    if spec.vocabulary != "txn" or kind not in FORBIDS or level in ruled_out({kind}):
        return ""
    return f"isolation={isolation_of(spec)} guarantees only {level}, which allows this anomaly"
