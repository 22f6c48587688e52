"""The ``watch`` model for history files. ``checkers.watch.feed`` describes the operations."""

from __future__ import annotations

from splitbrain.checkers.file_models.base import (
    Context,
    FileModel,
    bad_value,
    require_no_argument,
    require_no_result,
)
from splitbrain.checkers.verdict import Result
from splitbrain.checkers.watch.checker import GUARANTEES, WatchChecker
from splitbrain.checkers.watch.feed import WATCH_FUNCTIONS, WRITE_FUNCTIONS
from splitbrain.errors import UnknownName
from splitbrain.history.history import History
from splitbrain.history.op import Op


class ChangeFeed(FileModel):
    """Watches deliver every change once and in order, and their progress notifications are true.

    Args:
        promise: the guarantee, which is ``ordered`` (the default), ``linearizable`` or ``atomic``.
    """

    noun = "a change feed"
    functions = (*WRITE_FUNCTIONS, *WATCH_FUNCTIONS)
    extra_fields = ("revision",)
    has_structured_values = True
    handles_keys = True
    validates_keys = True

    def __init__(self, promise: str | None = None) -> None:
        if promise is not None and promise not in GUARANTEES:
            raise UnknownName("watch guarantee", promise, GUARANTEES)
        self._promise = promise

    def _validate(self, invoke: Op, ok: Op | None) -> None:
        if invoke.f in ("write", "delete"):
            if invoke.key is None:
                raise bad_value(invoke, "the key that it changes", "key")
        elif invoke.key is not None:
            raise bad_value(invoke, "nil, because only write and delete have a key", "key")
        if invoke.f == "delete":
            require_no_argument(invoke, None)
        if invoke.f in WRITE_FUNCTIONS:
            require_no_result(invoke, ok)

    def _check(self, history: History, context: Context) -> Result:
        if self._promise is None:
            context.notes.append(
                "the guarantee ordered was checked; use --guarantee to check a stronger one"
            )
        return WatchChecker(self._promise or "ordered").check(history, {}, context.budget)


FILE_MODELS = {"watch": ChangeFeed}
