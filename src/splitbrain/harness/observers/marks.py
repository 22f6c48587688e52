"""Records the external faults that the user has marked, as nemesis operations."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from splitbrain.checkers.bands import MARKED
from splitbrain.harness.observers.base import ObservedRun, RunObserver


class Marks(RunObserver):
    """Follows ``read_marks``, which maps the name of each active mark to its kind of fault."""

    def __init__(self, run: ObservedRun, read_marks: Callable[[], Mapping[str, str]]) -> None:
        super().__init__(run)
        self._read_marks = read_marks
        self._active: dict[str, Mapping[str, Any]] = {}
        """The history value of each active fault, by mark name."""
        self._count = 0

    @property
    def active_faults(self) -> Sequence[str]:
        return [value["fault"] for value in self._active.values()]

    def poll(self) -> None:
        marks = self._read_marks()
        for name in [name for name in self._active if name not in marks]:
            self._record("stop", self._active.pop(name))
        for name, fault in marks.items():
            if name not in self._active:
                self._count += 1
                id_ = f"{fault}-{MARKED}-{self._count}"
                value = {"id": id_, "fault": fault, "targets": [], MARKED: True}
                self._active[name] = value
                self._record("start", value)

    def _record(self, verb: str, value: Mapping[str, Any]) -> None:
        proof = {"target": "system", "effective": True, "observed": "marked by the user"}
        self._run.record_event(f"{verb}-{value['fault']}", value)
        self._run.record_event(f"{verb}-{value['fault']}", {**value, "proof": [proof]})
