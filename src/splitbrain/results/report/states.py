"""The possible states that a checker recorded for an anomaly, prepared for the template.

For each state that was possible just before the failing call, checkers of linearizability record an
order that leads to it, and why none of the next calls fits (``checkers.linearizable.states``).  Other
checkers may give ``states`` as plain text or as ``{"state": ..., "why": ...}``, and ``impossible`` as
``{"op": index, "state": ..., "why": ...}``.  Data of any other shape is ignored, so that a report can
always be made.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from splitbrain.results.report.size_limits import abbreviate, cut
from splitbrain.results.text import key_text, plural, value_text

_STATES_MAX = 20
_STEPS_MAX = 40
_ORDER_MAX = 200
_TEXT_MAX = 400


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """An operation that might come next, and why it does not fit (or the state that it leads to)."""

    op: int | None = None
    what: str = ""
    state: str = ""
    why: str = ""
    leads: str | None = None


class State(msgspec.Struct, frozen=True, kw_only=True):
    """A possible state.

    Attributes:
        order: the end of an order that leads to it, as indexes of invocations.
        earlier: how many invocations come before those.
        needs: operations of that order that no client knew to have happened.
        impossible: operations that cannot come next.
        leads: operations that can, and lead to another state of the list.
    """

    state: str = ""
    why: str = ""
    order: tuple[int, ...] = ()
    earlier: int = 0
    needs: tuple[Step, ...] = ()
    impossible: tuple[Step, ...] = ()
    leads: tuple[Step, ...] = ()
    more_next: int = 0


class Reasoning(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that a card shows of states.

    Attributes:
        about: a sentence that names the operations considered; may be empty.
        states: those that were possible.
        more_states: how many more there are.
        impossible: steps that belong to no single state.
        order: an order that explains everything before, if the checker gave only that.
        line: the order that is drawn: each invocation with the state after it.
        unstated: why no states are listed, if that is known.
    """

    about: str = ""
    states: tuple[State, ...] = ()
    more_states: int = 0
    impossible: tuple[Step, ...] = ()
    order: tuple[int, ...] = ()
    line: tuple[tuple[int, str], ...] = ()
    unstated: str = ""

    @property
    def empty(self) -> bool:
        return not (self.states or self.impossible or self.order or self.unstated)

    @property
    def witnessed(self) -> bool:
        """Whether any state comes with an order that leads to it."""
        return any(state.order or state.impossible for state in self.states)


def as_list(value: Any) -> list[Any]:
    """The items of a list; none if it is something else."""
    return list(value) if isinstance(value, Sequence) and not isinstance(value, str) else []


def _as_int(value: Any) -> int:
    return value if isinstance(value, int) and not isinstance(value, bool) else 0


def _as_indexes(value: Any) -> tuple[int, ...]:
    return tuple(index for index in as_list(value)[:_ORDER_MAX] if isinstance(index, int))


def _text(value: Any) -> str:
    """Text as it is, and any other value as JSON."""
    text = value if isinstance(value, str) else value_text(abbreviate(value, _TEXT_MAX))
    return cut(text, _TEXT_MAX)


def _state_text(item: Mapping[str, Any]) -> str:
    """The state of an item, whose state is a value."""
    return _text(value_text(abbreviate(item["state"], _TEXT_MAX))) if "state" in item else ""


def _steps(value: Any) -> tuple[Step, ...]:
    items = [item for item in as_list(value) if isinstance(item, Mapping)]
    return tuple(
        Step(
            op=op if isinstance(op := item.get("op"), int) else None,
            what=_text(item.get("what", "")),
            state=_state_text(item),
            why=_text(item.get("why", "")),
            leads=_text(item["leads"]) if "leads" in item else None,
        )
        for item in items[:_STEPS_MAX]
    )


def _state(item: Any) -> State:
    if not isinstance(item, Mapping):
        return State(state=cut(key_text(abbreviate(item, _TEXT_MAX)), _TEXT_MAX))
    steps = _steps(item.get("next"))
    is_text = "next" in item  # from checkers.linearizable, where states are text
    return State(
        state=_text(item.get("state", "")) if is_text else _state_text(item),
        why=_text(item.get("why", "")),
        order=_as_indexes(item.get("order")),
        earlier=_as_int(item.get("earlier")),
        needs=_steps(item.get("open")),
        impossible=tuple(step for step in steps if step.leads is None),
        leads=tuple(step for step in steps if step.leads is not None),
        more_next=_as_int(item.get("more_next")),
    )


def drawn_order(data: Mapping[str, Any]) -> tuple[tuple[int, str], ...]:
    """The order to be drawn, each invocation with the state after it."""
    pairs = [item for item in as_list(data.get("order")) if len(as_list(item)) == 2]
    return tuple((op, _text(state)) for op, state in pairs[-_ORDER_MAX:] if isinstance(op, int))


def _scope_text(data: Mapping[str, Any]) -> str:
    call_count, left_out = (_as_int(data.get(name)) for name in ("calls", "left_out"))
    if data.get("scope") == "few":
        return f"Considering only the {plural(call_count, 'operation')} involved."
    if data.get("scope") != "whole":
        return ""
    observations = plural(left_out, "earlier observation")
    exception_clause = (
        f", except {observations} that no order explains either" if left_out else ""
    )
    return f"Considering all {plural(call_count, 'operation')} on this object so far{exception_clause}."


def reasoning_of(data: Mapping[str, Any]) -> Reasoning:
    states = tuple(_state(item) for item in as_list(data.get("states"))[:_STATES_MAX])
    has_steps = any(state.impossible for state in states)
    reasons = [] if has_steps else as_list(data.get("why"))[:_STEPS_MAX]
    return Reasoning(
        about=_scope_text(data) if states else "",
        states=states,
        more_states=_as_int(data.get("more_states")),
        impossible=(
            *_steps(data.get("impossible")),
            *(Step(what=_text(why)) for why in reasons),
        ),
        order=_as_indexes(data.get("order")),
        line=drawn_order(data),
        unstated=_text(data.get("unstated", "")),
    )
