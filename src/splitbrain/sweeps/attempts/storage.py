"""Checks a finished attempt, and writes its run directory."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.runs.attempts import AttemptChecker
from splitbrain.checkers.verdict import VALID
from splitbrain.contracts.spec import ScheduledFault
from splitbrain.history.history import History
from splitbrain.results.attempts import CALL, WORKLOAD, attempt_details, attempt_text
from splitbrain.results.runs import RunRecorder, write_bytes, write_result, write_spec
from splitbrain.results.stored_result import StoredResult, with_fields
from splitbrain.results.verdict_layout import Entry
from splitbrain.sweeps.attempts.attempt import SweepAttempt
from splitbrain.sweeps.attempts.effects import effect_of
from splitbrain.sweeps.calls import AttemptSchedule, FaultStep, Observed

_LOG_BYTES_MAX: Final = 1 << 20
_STOP_NS: Final = 10**10


def log_sizes(sweep: Path) -> dict[Path, int]:
    return {path: path.stat().st_size for path in (sweep / "logs").glob("*.log")}


def store_attempt(
    attempt: SweepAttempt, directory: Path, log_offsets: Mapping[Path, int]
) -> tuple[StoredResult, tuple[Entry, ...]]:
    """Write the directory, and return the attempt's verdict and its evidence.

    Unless the attempt has passed, the directory gets its part of the sweep's logs.
    """
    history = History(attempt.history.ops)
    calls = attempt.traffic.calls
    # A report compares a startup that has had a fault with that of a recording.
    if attempt.schedule.is_startup or attempt.schedule == AttemptSchedule():
        calls = attempt.traffic.startup_calls + calls
    events = [_event(call, attempt.traffic.all_calls) for call in calls]
    result = AttemptChecker().check(history, {}, Budget())
    sentence, evidence = attempt_text(result, history, events)
    details = attempt_details(evidence, history, events)
    stored = with_fields(result, sentence=sentence, details=details)
    schedule = tuple(_scheduled(attempt.schedule.steps))
    spec = msgspec.structs.replace(
        attempt.application.spec, workload=WORKLOAD, schedule=schedule, concurrency=1
    )
    (directory / "logs").mkdir(parents=True)
    write_spec(directory, spec)
    with contextlib.closing(RunRecorder(directory)) as recorder:
        for op in history:
            recorder.op(op)
        for fault in _scheduled(attempt.faults.struck):
            recorder.fault(fault)
        for event in events:
            recorder.event(event)
    write_result(directory, stored)
    if result.verdict != VALID:
        _copy_logs(directory, log_offsets)
    return stored, evidence


def _copy_logs(directory: Path, log_offsets: Mapping[Path, int]) -> None:
    for path in log_sizes(directory.parent.parent):
        with path.open("rb") as file:
            file.seek(max(log_offsets.get(path, 0), path.stat().st_size - _LOG_BYTES_MAX))
            if text := file.read():
                write_bytes(directory / "logs" / path.name, text)


def _scheduled(steps: Sequence[FaultStep]) -> Iterator[ScheduledFault]:
    """Express faults as a schedule. Ordinary runs accept it, unless a point is specific to sweeps."""
    names = [step.fault.removeprefix("silent-") for step in steps]
    for number, (name, step) in enumerate(zip(names, steps, strict=True), 1):
        at = {"at": str(step.point)}
        yield ScheduledFault(time_ns=0, f=f"start-{name}", parameters=at, id=f"f{number}")
    for number, name in enumerate(names, 1):
        yield ScheduledFault(time_ns=_STOP_NS, f=f"stop-{name}", id=f"f{number}")


def _event(call: Observed, all_calls: Sequence[Observed]) -> dict[str, Any]:
    return {
        "time_ns": call.sent_ns,
        "node": call.node,
        "kind": CALL,
        "caller": call.name.caller,
        "callee": call.name.callee,
        "shape": call.name.signature,
        "target": call.target,
        "protocol": call.protocol,
        "replied_ns": call.replied_ns,
        "outcome": call.outcome,
        "status": call.status,
        "writes": call.has_effect,
        "idle": call.is_idle,
        "startup": call.is_startup,
        "fault": call.fault,
        "actor": call.actor,
        "statement": call.details.statement,
        "effect": effect_of(call, all_calls).value if call.fault else "",
    }
