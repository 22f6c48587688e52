"""Find the longest linearizable prefix of a history, and an order for it.

    p0  |-write 1-|                   |-read 2-|
    p1               |-write 2-|                     |-read 1-|       fits nowhere

If a prefix of a history has no linearization, no longer prefix has one.  The longest prefix that
has one can therefore be found by bisection, unless the engine already identifies the failing call.
Calls that are open at the end of the prefix have no result yet, and may or may not be in the order.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.model import Model
from splitbrain.checkers.linearizable.prepare import (
    OPEN,
    Call,
    Calls,
    Outcome,
    calls_of,
    is_linearization,
)
from splitbrain.checkers.linearizable.wgl import check_wgl
from splitbrain.checkers.linearizable.zones import zones_apply, zones_order
from splitbrain.checkers.verdict import INVALID, VALID, Result
from splitbrain.errors import RequestError
from splitbrain.history.history import History
from splitbrain.history.op import Op

SECONDS: Final = 60.0

Decide = Callable[..., Outcome]
"""An engine, called with ``calls``, ``model`` and ``budget``."""


def longest_order(
    calls: Calls, model: Model, decide: Decide, budget: Budget
) -> tuple[Calls, Call | None]:
    """Return the calls of the longest order, and the first call that fits nowhere.

    That call is None if all calls fit, or if the budget ran out before it was found.
    """
    completed = sorted((call for call in calls if not call.crashed), key=lambda call: call.end)
    longest: Calls = ()
    is_refuted = False
    low, high, high_is_known = 0, len(completed) + 1, True
    while high - low > 1:
        count = high - 1 if high_is_known else (low + high) // 2
        prefix = calls_until(calls, completed[count - 1].end, model)
        outcome = decide(prefix, model, budget=budget.effort(budget.remaining_cpu_s() / 4))
        order = None
        if outcome.verdict == VALID:
            order = order_of(prefix, model, outcome.order, budget)
        if order is not None:
            low, longest = count, [prefix[number] for number in order]
            continue
        high, is_refuted = count, outcome.verdict == INVALID
        high_is_known = outcome.failed_at is not None
        if outcome.failed_at is not None:
            end = prefix[outcome.failed_at].end
            high = 1 + bisect_left(completed, end, key=lambda call: call.end)
    return longest, completed[low] if is_refuted else None


def calls_until(calls: Calls, end: int, model: Model) -> Calls:
    """Return the calls as they were known at the event ``end``, renumbered."""
    calls_so_far: list[Call] = []
    for call in calls:
        if call.begin > end:
            break
        if call.end > end and not call.crashed:
            open_action = model.action(call.invoke, None)
            if open_action is None:
                continue
            call = msgspec.structs.replace(call, action=open_action, end=OPEN, completion=None)
        calls_so_far.append(msgspec.structs.replace(call, number=len(calls_so_far)))
    return tuple(calls_so_far)


def order_of(
    calls: Calls, model: Model, order: Sequence[int] | None, budget: Budget
) -> Sequence[int] | None:
    """Return a verified linearization of linearizable calls, using ``order`` if it is usable."""
    if order is None and zones_apply(calls, model):
        order = zones_order(calls, model)
    if order is None or not keeps_order(order, calls, model):
        order = check_wgl(calls, model, budget).order
    return order if order is not None and keeps_order(order, calls, model) else None


def keeps_order(order: Sequence[int], calls: Calls, model: Model) -> bool:
    """Return whether ``order`` is a linearization that preserves each client's order of calls.

    The calls of one client overlap if its clock was too coarse.  An indeterminate call may take
    effect after the client's later calls.
    """
    last: dict[int, int] = {}
    for number in order:
        if calls[number].crashed:
            continue
        process = calls[number].invoke.process
        if last.get(process, -1) > number:
            return False
        last[process] = number
    return is_linearization(calls, order, model)


Operation = tuple[Op, Op | None]
"""An invocation and its completion."""


class LongestOrder(NamedTuple):
    """The longest valid order of the operations on one object.

    Attributes:
        operations: the operations in that order.  One that was still open has no completion.
        misfit: the first operation that fits nowhere.  It is None if all fit, or if the budget ran
            out before it was found.
    """

    operations: tuple[Operation, ...]
    misfit: Operation | None


class LinearizableResult(Result, frozen=True, kw_only=True, omit_defaults=True, dict=True):
    """A result that can also compute an order on demand.  The order is never stored."""

    def remember(
        self,
        parts: Mapping[Any, History],
        model: Model,
        decide: Decide,
        endings: Mapping[Any, Any] = {},
    ) -> None:
        """Keep the data that is needed to compute an order."""
        self.__dict__.update(remembered=(parts, model, decide), endings=endings)

    @property
    def endings(self) -> Mapping[Any, tuple[str, Sequence[Any]]]:
        """With the option ``final_states``: each key's verdict, and states that it may end in."""
        return dict(self.__dict__.get("endings", {}))

    def longest_order(self, key: Any = None, budget: Budget | None = None) -> LongestOrder:
        """Return the longest order that fits the operations on a key.

        Args:
            key: defaults to the first key with a violation, or else to the first key.
            budget: defaults to SECONDS.

        Raises:
            RequestError: the history has no such key, or this is a copy of the checker's result.
        """
        if "remembered" not in self.__dict__:
            raise RequestError(
                "longest_order() was called on a copied or stored result. Call it on the "
                "original result that LinearizableChecker returned"
            )
        parts, model, decide = self.__dict__["remembered"]
        if key is None:
            key = next((anomaly.key for anomaly in self.anomalies), next(iter(parts), None))
        if not parts:
            return LongestOrder((), None)
        if key not in parts:
            raise RequestError(f"the history has no key {key!r}")
        calls = calls_of(parts[key], model)
        order, misfit = longest_order(calls, model, decide, budget or Budget(SECONDS))
        return LongestOrder(
            operations=tuple([(call.invoke, call.completion) for call in order]),
            misfit=None if misfit is None else (misfit.invoke, misfit.completion),
        )
