"""The model of a linearizable set."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.linearizable.model import (
    Action,
    NilReads,
    State,
    is_acknowledgement,
    require_no_argument,
    succeeded,
    unusable,
)
from splitbrain.checkers.linearizable.sequential_object import ANY, BundledObject
from splitbrain.checkers.result_text import excerpt
from splitbrain.history.history import Frozen, History, freeze
from splitbrain.history.op import Op

_BOOLEANS: Final = (Frozen.TRUE, Frozen.FALSE)


class SequentialSet(BundledObject):
    """A linearizable set with add, remove, contains and read.

    An add or remove may return whether it changed the set.

    Args:
        initial: the elements before the first operation.
        nil_reads: what a read of None means.  With ``value``, the set is empty.  With ``wildcard``,
            it may have any elements, as in Knossos's histories.
    """

    name, family = "sequential-set", "set"
    functions = ("add", "remove", "contains", "read")
    observing = ("contains", "read")
    initial: Any = ()
    _wildcard = False

    def __init__(self, *, initial: Any = None, nil_reads: NilReads = "value") -> None:
        super().__init__(initial=initial)
        self._wildcard = nil_reads == "wildcard"

    def init(self) -> State:
        return frozenset(self.initial_elements())

    def apply(self, state: Any, f: str, value: Any) -> tuple[Any, Any]:
        if f == "add":
            return state | {value}, value not in state
        if f == "remove":
            return state - {value}, value in state
        return state, state if f == "read" else value in state

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Return the action of a call, as described in :mod:`.objects`."""
        action = super().action(invoke, completion)
        if action is None:
            return None
        f, element, result = action
        if f == "read":
            if result is None:
                return None if self._wildcard else (f, None, frozenset())
            is_map = completion is not None and isinstance(completion.value, Mapping)
            if is_map or not isinstance(result, tuple | frozenset):
                raise unusable(
                    completion or invoke, self.name, "a read must return a list of elements"
                )
            return f, None, frozenset(result)
        is_boolean = freeze(result) in _BOOLEANS
        if f == "contains" and not is_boolean:
            remedy = f"contains must return true or false, not {excerpt(result)}"
            raise unusable(completion or invoke, self.name, remedy)
        is_echo = f != "contains" and freeze(result) == freeze(element)
        return f, element, result if is_boolean and not is_echo else ANY

    def for_file(self, history: History) -> SequentialSet:
        for invoke, end in succeeded(history):
            if invoke.f in ("add", "remove") and not is_acknowledgement(invoke, end):
                remedy = (
                    "it must be nil, the element, or whether the set changed (true or false)"
                )
                raise unusable(end, self.name, remedy)
            if invoke.f == "read":
                require_no_argument(invoke, end, self.name)
                elements = freeze(end.value) if isinstance(end.value, list) else ()
                if len(set(elements)) < len(elements):
                    raise unusable(
                        end,
                        self.name,
                        "the set that was read contains an element twice. Use --model set to "
                        "report duplicates "
                        "as anomalies",
                    )
        return self
