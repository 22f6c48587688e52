"""The model of several registers that one operation reads and writes atomically."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.linearizable.model import (
    Action,
    NilReads,
    State,
    is_rejection,
    succeeded,
    unusable,
)
from splitbrain.checkers.linearizable.sequential_object import ANY, BundledObject
from splitbrain.errors import BadOperation
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op

_KINDS: Final = {"r": "r", "read": "r", "w": "w", "write": "w"}


class MultiRegister(BundledObject):
    """Registers that a txn reads and writes atomically, as in [["r", "x", 1], ["w", "y", 2]].

    Args:
        initial: a map from register to value.  The key "1" also sets register 1.
        nil_reads: what a read of None means.  With ``value``, the register was never written.  With
            ``wildcard``, it may have any value, as in Knossos's histories.
    """

    name, family = "multi-register", "multi-register"
    functions = ("txn",)

    def __init__(self, *, initial: Any = None, nil_reads: NilReads = "value") -> None:
        super().__init__(initial=initial)
        self._wildcard = nil_reads == "wildcard"

    def init(self) -> State:
        values = {} if self.initial is None else self.initial
        if not isinstance(values, Mapping):
            raise self.bad_initial("a map from register to value")
        return frozenset(self.as_value(list(values.items())))

    def step(self, state: Any, action: Action) -> State | None:
        """Apply an action.  The state is a set of (register, value) pairs."""
        values = dict(state)
        for kind, register, value in action[1]:
            if kind == "w":
                values[register] = value
            elif value is not ANY and value != values.get(
                register, self._first_value(register)
            ):
                return None
        return frozenset(values.items())

    def _first_value(self, register: Any) -> Any:
        """Return the initial value of a numbered register, whose key in JSON can only be a string."""
        if not self.initial or type(register) is not int:
            return None
        return self.as_value(self.initial.get(str(register)))

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Return the action of a call: its micro-operations, including the values that were read."""
        action = super().action(invoke, completion)
        if action is None:
            return None
        micros = self._micros(invoke)
        if is_rejection(invoke, completion):
            return None
        if completion is None or completion.type != "ok" or _is_bare(completion):
            return "txn", tuple((f, x, ANY if f == "r" else v) for f, x, v in micros), ANY
        completed_micros = self._micros(completion)
        if [micro[: 2 + (micro[0] == "w")] for micro in micros] != [
            micro[: 2 + (micro[0] == "w")] for micro in completed_micros
        ]:
            raise BadOperation(
                completion,
                f"the response {completion.value!r} does not match the txn {invoke.value!r}",
            )
        steps = tuple(
            (f, x, ANY if f == "r" and v is None and self._wildcard else v)
            for f, x, v in completed_micros
        )
        return "txn", steps, ANY

    def observes(self, action: Action) -> bool:
        return any(kind == "r" and value is not ANY for kind, _, value in action[1])

    def for_file(self, history: History) -> MultiRegister:
        for invoke, end in succeeded(history):
            if invoke.f != "txn" or end.value is False:
                continue
            requests = self._micros(invoke)
            if _is_bare(end):
                is_unknown = end.value is None and self._wildcard
                if not is_unknown and any(kind == "r" for kind, _, _ in requests):
                    raise unusable(
                        end,
                        self.name,
                        "the response of a transaction must list each of its reads with the "
                        "value that was read",
                    )
                continue
            for (kind, _, value), result in zip(requests, self._micros(end), strict=False):
                if kind == "r" and value and value != result[2]:
                    raise unusable(
                        invoke,
                        self.name,
                        "the request and the response give different values for the same read. "
                        'Use nil as the value in the request, as in ["r", "x", nil]',
                    )
        return self

    def _micros(self, op: Op) -> tuple[tuple[str, Any, Any], ...]:
        micros = freeze(op.value)
        if not isinstance(micros, tuple) or not all(map(_is_micro, micros)):
            raise BadOperation(
                op,
                'a txn must be a list of ["r", register, value] and ["w", register, value], '
                f"not {op.value!r}",
            )
        return tuple((_KINDS[kind], key, value) for kind, key, value in self.as_value(op.value))


def _is_bare(completion: Op) -> bool:
    """Return whether a response only acknowledges the txn."""
    return completion.value is None or completion.value is True


def _is_micro(micro: Any) -> bool:
    return isinstance(micro, tuple) and len(micro) == 3 and micro[0] in _KINDS
