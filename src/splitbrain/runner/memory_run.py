"""A simulated run that leaves no files: its history is judged in memory, and there is no report.

Thousands of them can run one after another in one process, while ``splitbrain run`` spends most of its
time on starting up and writing.  History and verdict are the same as those of ``splitbrain run``.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.contracts.testbed import NullJournal
from splitbrain.errors import Unsupported
from splitbrain.harness.driver import run_test
from splitbrain.history.history import History
from splitbrain.history.jsonl import decode_history, encode_op
from splitbrain.history.op import Op
from splitbrain.runner.catalog import Catalog, Parts, resolve
from splitbrain.runner.judge import judge_run


class MemoryRun(msgspec.Struct, frozen=True, kw_only=True):
    """A run and its verdict.

    Attributes:
        spec: as resolved; it repeats the run.
        faults: the schedule of faults, as it happened.
        events: what nodes reported about themselves.
        seconds: simulated, from the opening of the testbed.
        places: how often it reached each rare state of the protocol; see ``env.places``.
        digest: SHA-256 of the history.jsonl that ``splitbrain run`` would write.
    """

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
        """The kinds of its anomalies, each once, in the order in which they were reported."""
        return tuple(dict.fromkeys(anomaly.kind for anomaly in self.result.evidence))


class _Recorder:
    """Keeps in memory what a run directory would contain."""

    def __init__(self) -> None:
        self.lines: list[bytes] = []
        self.faults: list[ScheduledFault] = []
        self.events: list[Mapping[str, Any]] = []

    def op(self, op: Op) -> None:
        """As bytes: values are judged as they are read from a file, tuples as lists."""
        self.lines.append(encode_op(op))

    def fault(self, fault: ScheduledFault) -> None:
        self.faults.append(fault)

    def event(self, event: Mapping[str, Any]) -> None:
        self.events.append(event)

    def flush(self) -> None:
        """Nothing: there is no file."""


def run_in_memory(spec: TestSpec, catalog: Catalog, budget: Budget | None = None) -> MemoryRun:
    """Simulate a test and judge it.

    Raises:
        Unsupported: it is not simulated.
        RequestError: the spec is malformed.
        HarnessError: the harness or a plug-in broke.
    """
    if spec.substrate != "sim":
        raise Unsupported(f"a test on {spec.substrate} leaves files: only sim runs in memory")
    test = resolve(spec, catalog)
    recorder = _Recorder()
    info = test.run_info(
        directory=None, label="splitbrain-memory", journal=NullJournal(), events=recorder.event
    )
    outcome = test.substrate.run(lambda: run_test(test, info, recorder))
    lines = b"\n".join([*recorder.lines, b""])
    history, _ = decode_history(lines, "history")
    parts = Parts(spec=test.spec, workload=test.workload, system=test.system, catalog=catalog)
    return MemoryRun(
        spec=test.spec,
        history=history,
        result=judge_run(parts, history, budget),
        faults=tuple(recorder.faults),
        events=tuple(recorder.events),
        seconds=outcome.seconds,
        places=info.visits.counts,
        digest=hashlib.sha256(lines).hexdigest(),
    )
