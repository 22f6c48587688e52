"""Writes the directory of a small sweep, in which a lost reply causes a second charge."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.contracts.spec import TestSpec
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.runs import RunRecorder, read_run, write_result
from splitbrain.results.stored_sweeps import attempt_result
from splitbrain.results.sweeps import (
    AttemptRecord,
    PlannedFault,
    SweepRecord,
    SweptCall,
    write_sweep,
)

REPEAT = "pytest test_shop.py '--splitbrain-attempt=lost-reply at p0'"


def call(time_ns: int, signature: str = "POST /charges", **fields: Any) -> dict[str, Any]:
    return {
        "kind": "call", "time_ns": time_ns, "replied_ns": time_ns + 5, "node": "worker-1",
        "caller": "worker", "callee": "bank", "shape": signature, "outcome": "data", "status": "200",
        "writes": True, "idle": False, "fault": "", "actor": "", **fields,
    }  # fmt: skip


def swept(signature: str, **fields: Any) -> SweptCall:
    common = {"caller": "worker", "callee": "bank", "outcome": "data", "protocol": "http"}
    return SweptCall(shape=signature, occurrence=1, **{**common, **fields})


def attempt(number: int, result: Any, *faults: tuple[str, int], **fields: Any) -> AttemptRecord:
    planned = tuple(PlannedFault(fault=name, at=f"p{n}", calls=(n,)) for name, n in faults)
    return AttemptRecord(
        number=number, result=result, faults=planned, **{"purpose": "sweep", **fields}
    )


def write_attempt(
    directory: Path,
    calls: Sequence[dict[str, Any]],
    error: str | None = None,
    nemesis: Sequence[tuple[int, str]] = (),
) -> Path:
    (directory / "logs").mkdir(parents=True)
    spec = TestSpec(workload="sweep attempt", system="not-loadable")
    (directory / "spec.json").write_bytes(msgspec.json.encode(spec))
    (directory / "logs/worker-1.log").write_text(f"last words: {error}\n")
    act, check = {"name": "order"}, {"name": "charged_once"}
    fault = {"parameters": {"node": "worker-1"}}
    ops = [
        Op(time_ns=0, process=1, type="invoke", f="act", value=act),
        Op(time_ns=1, process=1, type="ok", f="act", value=act),
        Op(time_ns=2, process=0, type="invoke", f="check", value=check),
        *(Op(time_ns=t, process=NEMESIS, type="info", f=f, value=fault) for t, f in nemesis),
        Op(
            time_ns=10**9, process=0, type="fail" if error else "ok", f="check", value=check,
            error=error,
        ),
    ]  # fmt: skip
    with contextlib.closing(RunRecorder(directory)) as recorder:
        for index, op in enumerate(ops):
            recorder.op(msgspec.structs.replace(op, index=index))
        for event in calls:
            recorder.event(event)
    write_result(directory, attempt_result(read_run(directory)))
    return directory


def write_failed_sweep(directory: Path, text: str = "assert 2 == 1", **fields: Any) -> Path:
    """Attempt 1 has passed, and attempt 2 has failed. ``text`` appears in every kind of field."""
    write_attempt(directory / "runs/1", [call(10)])
    other = call(40, text, caller=text, status=text, writes=False)
    calls = [call(10, fault="lost-reply"), call(20, "GET /poll", idle=True), call(30), other]
    write_attempt(directory / "runs/2", calls, text)
    record = SweepRecord(
        name="test_shop.py",
        verdict="invalid",
        sentence="INVALID: charged_once failed after a lost reply",
        details=(f"  {text}",),
        faults=("lost-reply", "kill"),
        calls=(swept("POST /charges"), swept(text, caller=text, skipped=text)),
        attempts=(
            attempt(1, "passed", ("kill", 0)),
            attempt(2, "failed", ("lost-reply", 0), text=text),
        ),
        remaining=(attempt(0, None, order="AB"),),
        failure=2,
        repeat_command=REPEAT,
    )
    write_sweep(directory, msgspec.structs.replace(record, **fields))
    return directory
