"""Prepares the possible states that a checker recorded for an anomaly, for the template.

For each state that was possible just before the offending operation, linearizability checkers
record an order that leads to it, and why no operation can come next (see
``checkers.linearizable.explain``). Other checkers can provide ``states`` as plain text or as
``{"state": ..., "why": ...}``, and ``impossible`` as ``{"op": index, "state": ..., "why": ...}``.
Data of any other form is ignored, so that it cannot break the report.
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


class CandidateStep(msgspec.Struct, frozen=True, kw_only=True):
    """A candidate next operation, with the reason it is impossible or the state it leads to."""

    op: int | None = None
    what: str = ""
    state: str = ""
    why: str = ""
    leads: str | None = None


class State(msgspec.Struct, frozen=True, kw_only=True):
    """A possible state.

    Attributes:
        order: the last invocations of an order that leads to this state, as indexes.
        earlier: the number of invocations that precede those.
        needs: operations in that order that had not been acknowledged to any client.
        impossible: operations that cannot come next.
        leads: operations that can come next, but only lead to another listed state.
    """

    state: str = ""
    why: str = ""
    order: tuple[int, ...] = ()
    earlier: int = 0
    needs: tuple[CandidateStep, ...] = ()
    impossible: tuple[CandidateStep, ...] = ()
    leads: tuple[CandidateStep, ...] = ()
    more_next: int = 0


class Reasoning(msgspec.Struct, frozen=True, kw_only=True):
    """The part of a card that explains why no order is possible.

    Attributes:
        about: a sentence that states which operations were considered; may be empty.
        states: the possible states.
        more_states: the number of states that are not listed.
        impossible: impossible steps that do not belong to a particular state.
        order: an order that explains all earlier operations, if the checker provided only that.
        line: the order that is drawn, as pairs of an invocation and the state after it.
        unstated: the reason why no states are listed, if it is known.
    """

    about: str = ""
    states: tuple[State, ...] = ()
    more_states: int = 0
    impossible: tuple[CandidateStep, ...] = ()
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
    """Return the items of a sequence, or an empty list for any other value."""
    return list(value) if isinstance(value, Sequence) and not isinstance(value, str) else []


def _as_int(value: Any) -> int:
    return value if isinstance(value, int) and not isinstance(value, bool) else 0


def _as_indexes(value: Any) -> tuple[int, ...]:
    return tuple(index for index in as_list(value)[:_ORDER_MAX] if isinstance(index, int))


def _text(value: Any) -> str:
    """Return a string as it is and any other value as JSON, truncated."""
    text = value if isinstance(value, str) else value_text(abbreviate(value, _TEXT_MAX))
    return cut(text, _TEXT_MAX)


def _state_text(item: Mapping[str, Any]) -> str:
    """Format an item's ``state`` as JSON."""
    return _text(value_text(abbreviate(item["state"], _TEXT_MAX))) if "state" in item else ""


def _steps(value: Any) -> tuple[CandidateStep, ...]:
    items = [item for item in as_list(value) if isinstance(item, Mapping)]
    return tuple(
        CandidateStep(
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
    is_text = "next" in item  # checkers.linearizable records states as text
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
    """Return the order to draw, as pairs of an invocation and the state after it."""
    pairs = [item for item in as_list(data.get("order")) if len(as_list(item)) == 2]
    return tuple((op, _text(state)) for op, state in pairs[-_ORDER_MAX:] if isinstance(op, int))


def _scope_text(data: Mapping[str, Any]) -> str:
    call_count, left_out = (_as_int(data.get(name)) for name in ("calls", "left_out"))
    if data.get("scope") == "few":
        return (
            f"This considers only the {plural(call_count, 'operation')} involved in the "
            "anomaly."
        )
    if data.get("scope") != "whole":
        return ""
    observations = plural(left_out, "earlier observation")
    exception_clause = (
        f", except for {observations} that no order can explain either" if left_out else ""
    )
    return (
        f"This considers all {plural(call_count, 'operation')} on this object up to that "
        f"point{exception_clause}."
    )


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
            *(CandidateStep(what=_text(why)) for why in reasons),
        ),
        order=_as_indexes(data.get("order")),
        line=drawn_order(data),
        unstated=_text(data.get("unstated", "")),
    )
