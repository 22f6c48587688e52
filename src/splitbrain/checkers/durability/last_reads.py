"""Counts the acknowledged writes that the last reads of a history file are missing.

A file does not show when faults were healed, or whether replicas had time to catch up.  So the count
is reported beside the verdict, and does not change it.
"""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.durability.data_types import DataType, KeyHistory, Write
from splitbrain.checkers.transactions.transactions import OTHER
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op


def count_missing(history: History, data_type: DataType) -> int:
    """How many writes were acknowledged before the last read of their key, which is missing them.

    The operations must be well-formed transactions of micro-operations.
    """
    keys: dict[Any, KeyHistory] = {}
    last_reads: dict[Any, tuple[Op, Any]] = {}
    for invoke, end in history.invocations():
        if invoke.process == NEMESIS or invoke.f in OTHER or (end and end.type == "fail"):
            continue
        ok = end if end and end.type == "ok" else None
        written = set()
        for kind, key, value in (ok or invoke).value or (end and end.value) or ():
            if kind != "r":
                written.add(key)
                key_history = keys.get(key) or keys.setdefault(key, KeyHistory())
                key_history.writes.append(Write(value, invoke, ok))
            elif ok and key not in written:
                last_reads[key] = invoke, value
    return sum(
        write.acknowledged_at < invoke.index
        for key, (invoke, value) in last_reads.items()
        if key in keys
        for write in data_type.missing(keys[key], value)
    )
