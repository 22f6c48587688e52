"""``set``, ``set-full``, ``g-set`` and ``broadcast`` for files.

    {:type :invoke, :f :add, :value 3}         Maelstrom's broadcast: :f :broadcast
    {:type :ok, :f :read, :value #{1 3}}

The checkers are imported when they are needed, because they load numpy.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar

import msgspec

from splitbrain.checkers.file_models.base import (
    Context,
    FileModel,
    bad_value,
    is_pair,
    require_no_argument,
    require_no_result,
)
from splitbrain.checkers.file_models.final_reads import DEFAULT_WAIT_S, final_reads
from splitbrain.checkers.result_text import acknowledged
from splitbrain.checkers.verdict import Result
from splitbrain.history.history import History
from splitbrain.history.op import Op


class _Set(FileModel):
    noun = "a set"
    functions: ClassVar[tuple[str, ...]] = ("add", "read")

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if invoke.f != "read":
            require_no_result(invoke, ok)
            return
        # [key nil] only remains if the user has given --no-independent.
        if not (is_pair(invoke.value) and invoke.value[1] is None) and invoke.value != []:
            require_no_argument(invoke, ok)
        if ok is not None and ok.value is not None and not isinstance(ok.value, list | tuple):
            raise bad_value(ok, "a list or set of elements")


def _note_nil_reads(history: History, context: Context) -> None:
    if any(end.value is None for _, end in acknowledged(history, "read")):
        context.notes.append("a read that returned nil counts as a read of the empty set")


class SetFull(_Set):
    """No element of a set is lost, duplicated or invented; Jepsen's set-full.

    Args:
        linearizable: whether a stale element is an anomaly.
    """

    handles_keys = True

    def __init__(self, linearizable: bool = False) -> None:
        self._linearizable = linearizable

    def _check(self, history: History, context: Context) -> Result:
        from splitbrain.checkers.set_full import SetFullChecker

        _note_nil_reads(history, context)
        return SetFullChecker(linearizable=self._linearizable).check(
            history, {}, context.budget
        )


class GrowOnlySet(_Set):
    """Elements added at any node are in every node's final read.

    Args:
        converge_seconds: the time that replicas have to catch up; see ``final_reads``.
    """

    def __init__(self, converge_seconds: float | None = None) -> None:
        self._wait_s = converge_seconds

    def _check(self, history: History, context: Context) -> Result:
        from splitbrain.checkers.replicated_set import ReplicatedSetChecker

        _note_nil_reads(history, context)
        checker = ReplicatedSetChecker(
            settle_s=DEFAULT_WAIT_S if self._wait_s is None else self._wait_s,
            final=final_reads(history, self._wait_s, context),
        )
        return checker.check(history, {}, context.budget)


class Broadcast(GrowOnlySet):
    """Messages sent to any node are in every node's final read."""

    noun = "a broadcast"
    functions = ("broadcast", "add", "read")

    def _translate(self, history: History) -> Mapping[int, Op]:
        broadcasts = (op for op in history if op.f == "broadcast")
        return {op.index: msgspec.structs.replace(op, f="add") for op in broadcasts}


FILE_MODELS = {
    "set": SetFull,
    "set-full": SetFull,
    "g-set": GrowOnlySet,
    "broadcast": Broadcast,
}
