"""The model of a linearizable counter."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from splitbrain.checkers.linearizable.model import (
    Action,
    NilReads,
    State,
    is_acknowledgement,
    is_rejection,
    require_no_argument,
    succeeded,
    unusable,
)
from splitbrain.checkers.linearizable.sequential_object import ANY, BundledObject
from splitbrain.history.contradictions import with_replaced
from splitbrain.history.history import History
from splitbrain.history.op import Op


class Counter(BundledObject):
    """A counter with add and read.  Each read returns the sum of all earlier adds.

    An add may return the new sum.  An add of nil adds 1.

    Args:
        initial: the sum before the first operation.
        nil_reads: what a read of None means.  With ``value``, the counter does not exist and counts
            as 0.  With ``wildcard``, it may have any value, as in Knossos's histories.
    """

    name = "counter"
    functions = ("add", "read")
    observing = ("read",)
    initial: Any = 0
    versions_all_calls = True
    _wildcard = False

    def __init__(self, *, initial: Any = None, nil_reads: NilReads = "value") -> None:
        super().__init__(initial=initial)
        self._wildcard = nil_reads == "wildcard"

    def init(self) -> State:
        if type(self) is Counter and not _is_number(self.initial):
            raise self.bad_initial("a number")
        return super().init()

    def apply(self, state: Any, f: str, value: Any) -> tuple[Any, Any]:
        return (state + value, state + value) if f == "add" else (state, state)

    def step(self, state: State, action: Action) -> State | None:
        """Apply an action.  A read of a counter that does not exist counts as 0."""
        return super().step(
            state, ("read", None, 0) if action == ("read", None, None) else action
        )

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Return the action of a call.  The result of an add is the new sum, or ANY."""
        action = super().action(invoke, completion)
        if action is None:
            return None
        f, value, result = action
        if f == "read":
            return None if result is None and self._wildcard else (f, None, result)
        added = 1 if invoke.value is None else invoke.value
        if not _is_number(added):
            raise unusable(invoke, self.name, "the value of an add must be a number")
        if is_rejection(invoke, completion):
            return None
        if completion is None or result is ANY:
            return f, added, ANY
        is_sum = _is_number(result) and (result != value or "sum" in (completion.ext or {}))
        return f, added, result if is_sum else ANY

    def split(self, history: History) -> Mapping[Any, History]:
        """Split by key.  If any add returned a sum, responses equal to their request are also sums."""
        adds = _numeric_adds(history)
        if any(invoke.value != end.value for invoke, end in adds):
            marked = {
                end.index: replace(end, ext={**(end.ext or {}), "sum": end.value})
                for _, end in adds
            }
            history = with_replaced(history, marked)
        return super().split(history)

    def for_file(self, history: History) -> Counter:
        for invoke, end in succeeded(history):
            if invoke.f == "read":
                require_no_argument(invoke, end, self.name)
            elif invoke.f == "add" and not (
                _is_number(end.value) or is_acknowledgement(invoke, end)
            ):
                raise unusable(
                    end,
                    self.name,
                    "an add must return the new sum, the amount that was added, or nil",
                )
        amounts = [invoke.value for invoke, _ in history.invocations() if invoke.f == "add"]
        adds = _numeric_adds(history)
        only_grows = all(n is None or (_is_number(n) and n > 0) for n in amounts)
        if only_grows and any(invoke.value != end.value for invoke, end in adds):
            for _, end in adds:
                if end.value == self.initial:
                    remedy = (
                        "it looks like the sum before the add. Record the sum after the add "
                        "instead"
                    )
                    raise unusable(end, self.name, remedy)
        return self


def _is_number(value: Any) -> bool:
    return type(value) is int or (type(value) is float and math.isfinite(value))


def _numeric_adds(history: History) -> list[tuple[Op, Op]]:
    return [
        pair for pair in succeeded(history) if pair[0].f == "add" and _is_number(pair[1].value)
    ]
