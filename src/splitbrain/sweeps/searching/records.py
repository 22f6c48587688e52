"""Numbers the attempts of a sweep, and keeps its sweep.json up to date."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.results.sweeps import (
    DEPTHS,
    AttemptRecord,
    SweepRecord,
    attempt_directory,
    write_sweep,
)
from splitbrain.sweeps.applications.clock import real_time_s
from splitbrain.sweeps.calls import AttemptSchedule
from splitbrain.sweeps.planning.findings import Finished
from splitbrain.sweeps.planning.plan import SweepPlan

_SAVE_INTERVAL_S: Final = 2.0


class SweepRecords:
    """It is not thread-safe.

    Attributes:
        directory: the sweep's directory, once it exists.
        sweep: the record as of the latest ``save``.
    """

    def __init__(self, record: SweepRecord, plan: SweepPlan) -> None:
        self._plan = plan
        self._began_s = self._saved_s = real_time_s()
        self.directory: Path | None = None
        self.sweep = record
        self.attempts: list[AttemptRecord] = []
        self._controls = 0

    @property
    def elapsed_s(self) -> float:
        return real_time_s() - self._began_s

    def add(self, finished: Finished, stored: Path, *, is_parallel: bool) -> None:
        """Complete the record of an attempt, and move its run directory to its place.

        A control keeps the number 0, and is not among the ``attempts``, unless it confirms a failure.
        """
        assert self.directory is not None
        is_confirmed = (finished.record.purpose, finished.record.result) == (
            "confirmation",
            "failed",
        )
        if finished.schedule.may_rightly_fail and not is_confirmed:
            self._controls += 1
            finished.directory = f"controls/{self._controls}"
            (self.directory / "controls").mkdir(exist_ok=True)
            stored.rename(self.directory / finished.directory)
            return
        number = len(self.attempts) + 1
        finished.directory = f"runs/{number}"
        stored.rename(attempt_directory(self.directory, number))
        record = replace(finished.record, number=number, is_parallel=is_parallel)
        finished.record = self._with_schedule(record, finished.schedule)
        self.attempts.append(finished.record)
        if real_time_s() > self._saved_s + _SAVE_INTERVAL_S:
            self.save()

    def save(self, **changes: Any) -> None:
        plan = self._plan
        self._saved_s = real_time_s()
        planned = AttemptRecord(purpose="sweep")
        self.sweep = replace(
            self.sweep,
            depth=DEPTHS[plan.depth],
            calls=tuple(entry.row for entry in plan.ledger.entries),
            attempts=tuple(self.attempts),
            remaining=tuple(
                self._with_schedule(planned, schedule) for schedule in plan.remaining
            ),
            seconds=round(self.elapsed_s, 1),
            **changes,
        )
        if self.directory is not None:
            write_sweep(self.directory, self.sweep)

    def _with_schedule(self, record: AttemptRecord, schedule: AttemptSchedule) -> AttemptRecord:
        plan = self._plan
        return replace(
            record,
            faults=tuple(map(plan.describe, schedule.steps)),
            order=schedule.order,
            control=str(schedule.control or ""),
            depth=DEPTHS[plan.depth_of(schedule)] if schedule in plan else "",
        )
