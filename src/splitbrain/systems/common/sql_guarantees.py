"""The faults that SQL databases tolerate, and the anomalies that their settings allow."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from splitbrain import Fault, Limit, StandardOptions, TestSpec

SINGLE_KEYS: Final = ("stale-read", "stale-element", "lost-write", "lost-element")
"""Anomaly kinds that involve a single key."""
AFTER_LOSS: Final = ("not-linearizable", "incompatible-order")
"""Further kinds that appear if a write is lost after it was read."""
_CHECKED_BY_LEVEL: Final = ("append", "wr", "mini", "predicate")
_ORDER_SUFFIXES: Final = ("-realtime", "-process")


FAULT_MODEL: Mapping[Fault, Limit] = dict.fromkeys(
    (Fault.KILL, Fault.PAUSE, Fault.PARTITION, Fault.ONE_WAY, Fault.DELAY, Fault.DISK_SLOW),
    Limit(),
)


def isolation_of(spec: TestSpec) -> str:
    """Return the isolation level of the test's transactions, which is serializable by default."""
    return StandardOptions.of(spec, isolation="serializable").isolation


def is_late(kind: str) -> bool:
    """Whether the anomaly looks like replication lag or a lost write."""
    return kind in SINGLE_KEYS or kind.endswith(_ORDER_SUFFIXES)


def has_setting(settings: Mapping[str, str], name: str, *values: str) -> bool:
    """Whether any server has one of these values for the setting. Values are joined with ``|``.

    >>> has_setting({"fsync": "on|off"}, "fsync", "off")
    True
    """
    return name in settings and not {*settings[name].split("|")}.isdisjoint(values)


def sends_sql(spec: TestSpec) -> bool:
    """Whether splitbrain's own client runs the workload's statements."""
    return spec.vocabulary in ("kv", "txn") and StandardOptions.of(spec).client_program is None


def may_vary_isolation(spec: TestSpec) -> bool:
    """Whether the test requests an isolation level, and its checker can verify any of them."""
    return spec.workload in _CHECKED_BY_LEVEL and sends_sql(spec)
