"""Records a run that has no directory."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.contracts.spec import ScheduledFault
from splitbrain.history.history import History
from splitbrain.history.jsonl import decode_history, encode_op
from splitbrain.history.op import Op, masked_op


class InMemoryRecorder:
    """A ``Recorder`` that keeps the contents of a run directory in memory.

    Operations are stored as JSON, so that checkers see the same values as they would in a stored
    run.

    >>> recorder = InMemoryRecorder()
    >>> recorder.op(Op(index=0, time_ns=5, process=0, type="invoke", f="cas", value=(1, 2)))
    >>> recorder.history()[0].value
    [1, 2]
    """

    def __init__(self) -> None:
        self.faults: list[ScheduledFault] = []
        self.events: list[Mapping[str, Any]] = []
        self._lines: list[bytes] = []

    def op(self, op: Op) -> None:
        self._lines.append(encode_op(masked_op(op)))

    def fault(self, fault: ScheduledFault) -> None:
        self.faults.append(fault)

    def event(self, event: Mapping[str, Any]) -> None:
        self.events.append(event)

    def flush(self) -> None:
        """Do nothing, since there is no file."""

    def jsonl(self) -> bytes:
        """Return the contents of history.jsonl."""
        return b"\n".join([*self._lines, b""])

    def history(self) -> History:
        return decode_history(self.jsonl(), "history")[0]
