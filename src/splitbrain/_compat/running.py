"""Released functions and classes for running a test, implemented on top of ``runner.run.run``."""

from __future__ import annotations

import asyncio
from abc import ABC
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.contracts.test import Recorder, Test
from splitbrain.contracts.testbed import RunInfo
from splitbrain.env.signals import Signals
from splitbrain.harness.driver import Progress, drive
from splitbrain.history.history import History
from splitbrain.history.op import Op
from splitbrain.runner import run as runs
from splitbrain.runner.catalog import Catalog, parts_of
from splitbrain.runner.checking.evaluation import evaluate_run
from splitbrain.runner.result import RunResult, WatchedResult


def run_spec(
    spec: TestSpec,
    catalog: Catalog,
    store: Path,
    *,
    progress: Callable[[Any], None] | None = None,
    own_process: bool = False,
    on_directory: Callable[[Path], None] | None = None,
    find_triggers: bool = False,
) -> RunResult:
    return runs.run(
        spec,
        catalog,
        store=store,
        progress=progress,
        signals=Signals(own_process=own_process),
        on_directory=on_directory,
        find_triggers=find_triggers,
    )


class MemoryRun(msgspec.Struct, frozen=True, kw_only=True):
    """The subset of ``RunResult`` that ``run_in_memory`` returns."""

    spec: TestSpec
    history: History
    result: Result
    faults: tuple[ScheduledFault, ...]
    events: tuple[Mapping[str, Any], ...]
    seconds: float
    places: Mapping[str, int]
    digest: str

    @property
    def kinds(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(anomaly.kind for anomaly in self.result.evidence))


def run_in_memory(spec: TestSpec, catalog: Catalog, budget: Budget | None = None) -> MemoryRun:
    run = runs.run(spec, catalog, store=None)
    fields = {name: getattr(run, name) for name in MemoryRun.__struct_fields__}
    if budget is not None:
        fields["result"] = evaluate_run(parts_of(run.spec, catalog), run.history, budget)
    return MemoryRun(**fields)


class TrialResult(ABC):  # noqa: B024 - abstract only so that the plugin's results are instances
    """A wrapper that gives a result the interface of ``WatchedResult``."""

    def __init__(self, finished: RunResult, *, command: str | None) -> None:
        self.finished = finished
        self.command = command
        self._watched = WatchedResult(**msgspec.structs.asdict(finished))

    def __repr__(self) -> str:
        return repr(self.finished)


def _forwarded(name: str) -> property:
    return property(lambda trial: getattr(trial._watched, name))


_FORWARDED = """
    anomalies directory history invalid kinds looked reason report result seed sentence spec unknown
    valid verdict
"""
for _name in _FORWARDED.split():
    setattr(TrialResult, _name, _forwarded(_name))
TrialResult.register(WatchedResult)


class MemoryRecorder:
    """A recorder that keeps operations as objects. ``flushed`` counts those that would be on disk."""

    def __init__(self) -> None:
        self.ops: list[Op] = []
        self.faults: list[ScheduledFault] = []
        self.events: list[Mapping[str, Any]] = []
        self.flushed = 0

    def op(self, op: Op) -> None:
        self.ops.append(op)

    def fault(self, fault: ScheduledFault) -> None:
        self.faults.append(fault)

    def event(self, event: Mapping[str, Any]) -> None:
        self.events.append(event)

    def flush(self) -> None:
        self.flushed = len(self.ops)


class RunOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of a test. ``status`` is ``finished`` or ``interrupted``."""

    status: str
    seconds: float
    ops: int


async def run_test(
    test: Test,
    run: RunInfo,
    recorder: Recorder,
    *,
    stop: asyncio.Event | None = None,
    progress: Callable[[Progress], None] | None = None,
    read_marks: Callable[[], Mapping[str, str]] | None = None,
) -> RunOutcome:
    end = await drive(test, run, recorder, stop=stop, progress=progress, read_marks=read_marks)
    status = "interrupted" if end.interrupted else "finished"
    return RunOutcome(status=status, seconds=end.time_s, ops=end.ops)
