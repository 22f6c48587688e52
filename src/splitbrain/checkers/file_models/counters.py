"""``g-counter`` and ``pn-counter`` for files.

{:type :invoke, :f :add, :value -2}
{:type :ok, :f :read, :value 17, :final? true}
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from splitbrain.checkers.counter import CounterChecker
from splitbrain.checkers.file_models.base import (
    Context,
    FileModel,
    bad_value,
    is_whole_number,
    require_no_argument,
    require_no_result,
)
from splitbrain.checkers.file_models.sets import DEFAULT_WAIT_S, final_reads
from splitbrain.checkers.verdict import Result
from splitbrain.history.history import History
from splitbrain.history.op import Op


class PnCounter(FileModel):
    """Every node's final read is the sum of all adds, which may be negative.

    Args:
        converge_seconds: the time that replicas have to catch up; see ``final_reads``.
    """

    noun = "a counter"
    functions = ("add", "read")

    def __init__(self, converge_seconds: float | None = None) -> None:
        self._wait_s = converge_seconds

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if invoke.f == "add":
            if not is_whole_number(invoke.value):
                raise bad_value(invoke, "an integer")
            require_no_result(invoke, ok)
            return
        require_no_argument(invoke, ok)
        if ok is not None and not is_whole_number(ok.value):
            raise bad_value(ok, "an integer")

    def _translate(self, history: History) -> Mapping[int, Op]:
        return {
            op.index: msgspec.structs.replace(op, value=int(op.value))
            for op in history
            if type(op.value) is float and is_whole_number(op.value)
        }

    def _check(self, history: History, context: Context) -> Result:
        checker = CounterChecker(
            settle_s=DEFAULT_WAIT_S if self._wait_s is None else self._wait_s,
            final=final_reads(history, self._wait_s, context),
        )
        return checker.check(history, {}, context.budget)


class GCounter(PnCounter):
    """Every node's final read is the sum of all adds, none of which is negative."""

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        super()._validate(invoke, ok)
        if invoke.f == "add" and invoke.value < 0:
            raise bad_value(invoke, "0 or more (--model pn-counter allows negative adds)")


