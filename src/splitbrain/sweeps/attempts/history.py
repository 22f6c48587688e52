"""The history of an attempt: its actions, its checks and its faults."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Any, Final

from splitbrain.checkers.runs.attempts import ACT, CHECK
from splitbrain.history.op import NEMESIS, Op, OpType
from splitbrain.masking import mask

_TEXT_MAX: Final = 2000


class AttemptHistory:
    """Events are recorded on the sweep's event loop.

    Args:
        time_ns: returns the time since the attempt began.

    Attributes:
        processes: yields a new process number for each action. Checks have the number 0.
    """

    def __init__(self, time_ns: Callable[[], int]) -> None:
        self._time_ns = time_ns
        self.ops: list[Op] = []
        self.processes = itertools.count(1)

    def record(self, process: int, kind: OpType, f: str, value: Any, error: str = "") -> None:
        """Append an event, with its secrets masked."""
        self.ops.append(
            Op(
                index=len(self.ops),
                time_ns=self._time_ns(),
                process=process,
                type=kind,
                f=f,
                value=mask(value),
                error=mask(error)[:_TEXT_MAX] or None,
            )
        )

    def record_nemesis(self, f: str, value: dict[str, Any], error: str = "") -> None:
        """Append a fault, or an observation about the application."""
        self.record(NEMESIS, "info", f, value, error)

    def record_failure(self, name: str, kind: OpType, text: str, **details: Any) -> None:
        """Append a failure outside ``eventually``, as a check that has ended at once."""
        self.record(0, "invoke", CHECK, {"name": name})
        self.record(0, kind, CHECK, {"name": name, **details}, text)

    @property
    def acknowledged(self) -> tuple[bool, ...]:
        """Whether each action has returned, in the order in which they ended."""
        return tuple(op.type == "ok" for op in self.ops if op.f == ACT and op.type != "invoke")

    def describe_unfinished(self) -> str:
        """Describe the oldest action or check that is still running, or return "".

        Any thread may call this.
        """
        unfinished: dict[int, Op] = {}
        for op in list(self.ops):
            if op.type == "invoke":
                unfinished[op.process] = op
            else:
                unfinished.pop(op.process, None)
        if not unfinished:
            return ""
        op = next(iter(unfinished.values()))
        name = op.value.get("actor") or op.value["name"]
        if not name.startswith("the "):
            name = f"the {'check' if op.f == CHECK else 'action'} {name}"
        return f"{name} had been running for {(self._time_ns() - op.time_ns) / 1e9:.0f} s"
