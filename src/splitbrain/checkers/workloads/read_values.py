"""Check each read against the writes of its key, for workloads that otherwise check an invariant.

A read may return only what the writes that began before its end can produce. If the isolation level
respects real time, the value must also reflect every write that was acknowledged before the read
began. Reads are not compared with each other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.observations import successful_reads
from splitbrain.checkers.result_text import (
    anomaly_from_steps,
    because,
    excerpt,
    process_step,
    result,
)
from splitbrain.checkers.scope import declare_scope
from splitbrain.checkers.verdict import ACKNOWLEDGED, Anomaly, Result
from splitbrain.checkers.workloads.durability import Access
from splitbrain.history.history import History, freeze
from splitbrain.history.op import NEMESIS, Op


class Values:
    """Tracks the values that one register can have.

    Attributes:
        settled: an immutable summary of the writes that a read which begins now must reflect.
    """

    def __init__(self, initial: Any = None) -> None:
        self.settled: Any = ((initial, -1),)
        self._optional: set[Any] = set()
        self._written = {initial}

    def allow(self, value: Any) -> None:
        """Add a write that any later read may or may not reflect."""
        self._optional.add(value)

    def settle(self, value: Any, begin: int, end: int) -> None:
        """Add an acknowledged write, which replaces the writes that ended before it began."""
        overlapping = [(other, ended) for other, ended in self.settled if ended > begin]
        self.settled = (*overlapping, (value, end))
        self._written.add(value)

    def violation(
        self, value: Any, settled: Any, concurrent: list[Any]
    ) -> tuple[str, str] | None:
        """Return the kind of anomaly and its reason, unless a read may return the value."""
        if value in self._optional or value in concurrent or value in dict(settled):
            return None
        if value in self._written:
            return "stale-read", "that value had been overwritten before the read began"
        return "garbage-read", "no transaction that can have committed by then wrote that value"


class SumValues(Values):
    """Tracks a number to which each write adds an amount."""

    def __init__(self, initial: int) -> None:
        self.settled = initial
        self._lowest = 0
        self._bits = 1
        """Bit i is set if optional writes can add up to ``_lowest + i``."""

    def allow(self, value: Any) -> None:
        self._lowest += min(0, value)
        self._bits |= self._bits << abs(value)

    def settle(self, value: Any, begin: int, end: int) -> None:
        self.settled += value

    def violation(
        self, value: Any, settled: Any, concurrent: list[Any]
    ) -> tuple[str, str] | None:
        lowest, bits = settled + self._lowest, self._bits
        for amount in concurrent:
            lowest, bits = lowest + min(0, amount), bits | bits << abs(amount)
        if isinstance(value, int) and value >= lowest and bits >> (value - lowest) & 1:
            return None
        return "impossible-sum", (
            f"the writes that this read must reflect leave {settled}, and no combination of the "
            "other writes explains the difference"
        )


class _Key:
    def __init__(self, values: Values) -> None:
        self.values = values
        self.begun: list[Any] = []
        self.in_flight: dict[int, Any] = {}
        self.last_write: Op | None = None


@declare_scope("key", prefixes=True)
class ReadValuesChecker:
    """Every value that was read is explained by the writes of its key.

    Args:
        values: creates the state of one key.
        accesses: as in ``Durability``. An operation accesses each key at most once.
        current: whether reads must reflect all earlier acknowledged writes.
    """

    def __init__(
        self,
        values: Callable[[], Values],
        accesses: Callable[[Op], Iterable[Access]],
        name_key: Callable[[Any], str],
        *,
        current: bool,
    ) -> None:
        self._values = values
        self._accesses = accesses
        self._name_key = name_key
        self._current = current

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        keys: dict[Any, _Key] = {}
        pending: dict[int, list[tuple[Access, Op, Any]]] = {}
        anomalies: dict[Any, Anomaly] = {}
        reads = 0
        calls = history.invocations()
        for op in history:
            if op.type == "invoke" and op.process != NEMESIS:
                pending[op.process] = self._begin(*next(calls), keys)
                continue
            for (kind, name, value), invoke, before in pending.pop(op.process, ()):
                key = keys[name]
                if kind != "r":
                    key.values.settle(key.in_flight.pop(invoke.index), invoke.index, op.index)
                    key.last_write = op
                    continue
                reads += 1
                settled, in_flight, begun, write = before
                violation = key.values.violation(
                    freeze(value), settled, in_flight + key.begun[begun:]
                )
                if violation is None:
                    continue
                anomaly_kind, why = violation
                if (name, anomaly_kind) not in anomalies:
                    anomaly = self._anomaly(anomaly_kind, why, name, value, invoke, op, write)
                    anomalies[name, anomaly.kind] = anomaly
        summary = (
            "every read was up to date" if self._current else "the writes explain every read"
        )
        return result(
            "read-values",
            list(anomalies.values()),
            {"reads": reads},
            summary,
            observations=[successful_reads(reads)],
        )

    def _begin(
        self, invoke: Op, end: Op | None, keys: dict[Any, _Key]
    ) -> list[tuple[Access, Op, Any]]:
        """Record an invocation, and return the accesses to finish at its completion."""
        if end is not None and end.type == "fail":
            return []
        ok = end if end is not None and end.type == "ok" else None
        pending: list[tuple[Access, Op, Any]] = []
        for access in self._accesses(ok or invoke):
            kind, name, value = access
            key = keys.get(name)
            if key is None:
                key = keys[name] = _Key(self._values())
            if kind != "r" and not (ok and self._current):
                key.values.allow(value)
            elif kind != "r":
                key.begun.append(value)
                key.in_flight[invoke.index] = value
                pending.append((access, invoke, None))
            elif ok:
                in_flight = list(key.in_flight.values())
                before = key.values.settled, in_flight, len(key.begun), key.last_write
                pending.append((access, invoke, before))
        return pending

    def _anomaly(
        self, kind: str, why: str, name: Any, value: Any, invoke: Op, end: Op, write: Op | None
    ) -> Anomaly:
        key = self._name_key(name)
        writes = [write] if write else []
        steps = [
            *(
                process_step(
                    op,
                    f"changed {key}, and the write was acknowledged",
                    stated_outcome=ACKNOWLEDGED,
                )
                for op in writes
            ),
            process_step(end, f"read {excerpt(value)} from {key}"),
            because(why),
        ]
        return anomaly_from_steps(
            kind, steps, *writes, invoke, end, key=name[0] if isinstance(name, tuple) else name
        )
