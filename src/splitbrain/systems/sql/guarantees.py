"""The faults that SQL databases withstand, and the anomalies that their settings allow."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from splitbrain.checkers.isolation.levels import FORBIDS, ruled_out
from splitbrain.contracts.fault import Fault, Limit
from splitbrain.contracts.shared_options import ConsistencyOptions
from splitbrain.contracts.spec import TestSpec

SINGLE_KEYS: Final = ("stale-read", "stale-element", "lost-write", "lost-element")
"""Kinds of anomalies of a single key."""
_ORDER_SUFFIXES: Final = ("-realtime", "-process")


FAULT_MODEL: Mapping[Fault, Limit] = dict.fromkeys(
    (Fault.KILL, Fault.PAUSE, Fault.PARTITION, Fault.ONE_WAY, Fault.DELAY, Fault.DISK_SLOW),
    Limit(),
)


def isolation_of(spec: TestSpec) -> str:
    """The level of the test's transactions: the strictest, unless an option names another."""
    return ConsistencyOptions.of(spec, isolation="serializable").isolation


def is_late(kind: str) -> bool:
    """Whether the anomaly looks like replication lag or a lost write."""
    return kind in SINGLE_KEYS or kind.endswith(_ORDER_SUFFIXES)


def says(settings: Mapping[str, str], name: str, *values: str) -> bool:
    """Whether a server has one of these values for the setting; see ``Running.settings``.

    >>> says({"fsync": "on|off"}, "fsync", "off")
    True
    """
    return name in settings and not {*settings[name].split("|")}.isdisjoint(values)


def by_isolation(spec: TestSpec, kind: str, level: str) -> str:
    """An explanation if the isolation level of the transactions allows the anomaly; else empty.

    Args:
        spec: the test, which judges by a stricter level.
        kind: of the anomaly.
        level: what the database promises at the isolation that the test's transactions ask for.

    >>> options = {"isolation": "repeatable-read"}
    >>> spec = TestSpec(workload="append", vocabulary="txn", options=options)
    >>> by_isolation(spec, "G2-item", "strong-snapshot-isolation")
    'isolation=repeatable-read promises strong-snapshot-isolation, which allows this'
    >>> by_isolation(spec, "lost-update", "strong-snapshot-isolation")
    ''
    """
    if spec.vocabulary != "txn" or kind not in FORBIDS or level in ruled_out({kind}):
        return ""
    return f"isolation={isolation_of(spec)} promises {level}, which allows this"
