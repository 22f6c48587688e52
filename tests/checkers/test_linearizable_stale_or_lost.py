"""The classification of anomalies from lagging replicas and from registers that lose writes.

Most lost writes look like reads from a lagging replica, and are classified as stale.  A write that
is classified as lost must never have been read.  A key must get the same kind of anomaly from every
engine, whether it is checked alone or with other invalid keys.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

import pytest

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.checker import LinearizableChecker
from splitbrain.checkers.verdict import Anomaly
from splitbrain.env.random import Random
from splitbrain.history.history import History
from splitbrain.history.op import Op

KEYS, CLIENTS, OPS = 4, 5, 240
LAGGING = (0, 1)
"""The processes that read from the replica that may lag."""


class Registers:
    """Simulated registers.  Writes take effect when they begin, and reads when they begin or end."""

    def __init__(self, seed: int, fault: str) -> None:
        self.draw = Random(seed).stream("registers")
        self.fault = fault
        self.begin = self.draw.randrange(OPS // 4, OPS // 2)
        self.end = self.begin + self.draw.randrange(6, 20)
        self.values: list[list[Any]] = [[None] for _ in range(KEYS)]
        self.snapshot: list[int] = [0] * KEYS
        self.ops: list[Op] = []
        self.invoked_count = 0

    def read(self, process: int, key: int) -> Any:
        lags = self.fault == "stale" and self.begin <= self.invoked_count < self.end
        newest = self.snapshot[key] if lags and process in LAGGING else -1
        return self.values[key][newest]

    def history(self) -> History:
        running: dict[int, tuple[int, Any]] = {}
        while self.invoked_count < OPS or running:
            free = [process for process in range(CLIENTS) if process not in running]
            if self.invoked_count == OPS or not free or (running and self.draw.random() < 0.5):
                self._complete(running)
            else:
                self._invoke(self.draw.choice(free), running)
        return History(self.ops)

    def _invoke(self, process: int, running: dict[int, tuple[int, Any]]) -> None:
        if self.invoked_count == self.begin:
            self.snapshot = [len(line) - 1 for line in self.values]
        if self.invoked_count == self.end and self.fault == "lost":
            pairs = zip(self.values, self.snapshot, strict=True)
            self.values = [line[: kept + 1] for line, kept in pairs]
        self.invoked_count += 1
        key, value = self.draw.randrange(KEYS), None
        if self.draw.random() < 0.5:
            value = self.invoked_count
            self.values[key].append(value)
        f = "read" if value is None else "write"
        self.ops.append(Op(process=process, type="invoke", f=f, key=key, value=value))
        result = self.read(process, key) if value is None else value
        running[process] = (key, result)

    def _complete(self, running: dict[int, tuple[int, Any]]) -> None:
        process = self.draw.choice(sorted(running))
        key, value = running.pop(process)
        f = next(op.f for op in reversed(self.ops) if op.process == process)
        if f == "read" and self.draw.random() < 0.5:
            value = self.read(process, key)
        self.ops.append(Op(process=process, type="ok", f=f, key=key, value=value))


@pytest.mark.parametrize("fault", ["stale", "lost"])
def test_only_unread_writes_are_classified_as_lost(fault: str) -> None:
    kinds: Counter[str] = Counter()
    for seed in range(60):
        history = Registers(seed, fault).history()
        for anomaly in broken_keys(history):
            kinds[anomaly.kind] += 1
            if anomaly.kind == "lost-write":
                events = [history.at(index) for index in anomaly.ops]
                lost = [op for op in events if (op.type, op.f) == ("ok", "write")][-1]
                assert f"no read ever returned {lost.value}" in anomaly.explanation
                assert not any(
                    (op.type, op.f, op.key, op.value) == ("ok", "read", lost.key, lost.value)
                    for op in history
                )
    assert kinds.total() > 36
    if fault == "stale":
        assert kinds["lost-write"] < 0.05 * kinds.total(), kinds
    else:
        assert kinds["lost-write"] > 6, kinds


def test_classification_does_not_depend_on_other_keys_or_the_engine() -> None:
    compared = 0
    for seed in range(30):
        history = Registers(seed, "lost" if seed % 2 else "stale").history()
        together = {anomaly.key: anomaly for anomaly in broken_keys(history)}
        for key, anomaly in together.items():
            alone = history.by_key()[key]
            for engine in ("auto", "jit", "wgl"):
                (other,) = broken_keys(alone, engine=engine)
                assert (other.kind, other.explanation) == (anomaly.kind, anomaly.explanation)
                compared += 1
    assert compared > 75


def test_correct_registers_are_valid() -> None:
    assert not any(broken_keys(Registers(seed, "none").history()) for seed in range(100))


def broken_keys(history: History, **options: str) -> Sequence[Anomaly]:
    return LinearizableChecker("register").check(history, options, Budget(20)).anomalies
