"""Turn a violation into an ``Anomaly`` with a kind, an explanation, evidence and diagram data.

The diagram data (``Anomaly.picture``) looks like this:

    {"ops": [{"op": 2078, "process": 3, "what": "read 1017", "begin": 2078, "end": 2079,
              "begin_ns": 31, "end_ns": 34, "outcome": "ok"}],
     "hidden": 0,
     "op": 2079, "scope": "whole", "calls": 168, "left_out": 2,
     "states": [{"state": "1041", "order": [2008, 2038], "earlier": 166, "open": [],
                 "next": [{"op": 2078, "what": "read 1017",
                           "why": "read 1017 needs the value 1017, but it is 1041"}]}],
     "more_states": 0,
     "order": [[2008, "1031"], [2038, "1041"]],
     "why": ["read 1017 needs the value 1017, but it is 1041"]}

``ops`` are the few calls that are shown, and ``hidden`` counts the other calls of the shrunk
history.  The remaining fields describe the possible states of the object just before the failing
call, which is the call that has no linearization point.  ``op`` is the completion of that call, and
all other event numbers are invocations.  ``scope`` is ``whole`` if the states follow from all calls
on the object, and ``few`` if they follow from the shown calls alone.  ``left_out`` counts earlier
observations that also have no linearization point.  They were skipped so that the search reaches
the call that the explanation names.

For each state, ``order`` holds the last calls of one order that leads to it, and ``earlier`` counts
the calls before those.  ``open`` lists the calls in that order that had not yet completed.  For
each call that might come next, ``next`` gives either the reason ``why`` it cannot, or the state
that it ``leads`` to.  The top-level ``order`` is that of the first state, with the state after each
call.

If no states could be computed, ``states`` is empty and ``unstated`` gives the reason.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.classify import (
    call_step,
    classify,
    contradiction,
    start_step,
)
from splitbrain.checkers.linearizable.classify_appends import classify_appends
from splitbrain.checkers.linearizable.jit import check_jit, reachable_values, useful_crashed
from splitbrain.checkers.linearizable.longest_order import calls_until
from splitbrain.checkers.linearizable.model import OBSERVING, Model
from splitbrain.checkers.linearizable.possible_states import possible_states, why_not
from splitbrain.checkers.linearizable.prepare import OPEN, Call, Calls, Outcome, renumbered
from splitbrain.checkers.result_text import because, key_prefix, show
from splitbrain.checkers.verdict import INVALID, Anomaly, Step
from splitbrain.history.history import History

OPS_MAX: Final = 12
SECONDS: Final = 5.0
STATES_SECONDS: Final = 2.0
SHRINK_SHARE: Final = 3 / 4
STATES_MAX: Final = 10
WITNESS_MAX: Final = 8
ORDER_MAX: Final = 60
NEXT_MAX: Final = 8
TEXT_MAX: Final = 200
CONTEXT_STEPS_MAX: Final = 5
COMPLETED_STEPS_MIN: Final = 3
NAMED_STATES_MAX: Final = 3
WHOLE_CALLS_MAX: Final = 2_000
"""If more calls precede the violation, the states are computed from the shrunk calls only."""
SUMS_CALLS_MAX: Final = 300
"""The possible sums of a counter depend on all earlier calls, so only short histories list them."""

NO_STATES_REASONS: Final[Mapping[str | None, str]] = {
    "time": "the checker ran out of time before it could compute the possible states",
    "size": "there are too many possible orders to list the resulting states",
    "long": "the possible states depend on all earlier operations, and there are too many of them",
    None: "the violation could not be traced to a single operation",
}


def explain(
    key: Any,
    history: History,
    calls: Calls,
    model: Model,
    outcome: Outcome,
    budget: Budget,
    others: object = (),
    *,
    pictured: bool = True,
) -> Anomaly:
    """Explain why the calls of ``key`` are not linearizable, given the engine's ``outcome``.

    The searches take at most SECONDS of CPU time, and stay within the budget.  If they are cut short,
    the explanation is less specific.  The diagram data takes longest to compute, and is omitted
    unless ``pictured`` is true.  ``others`` is ignored.
    """
    budget = budget.effort(SECONDS)
    if outcome.reason is None:
        few = _shrunk_calls(
            calls, model, outcome, budget.effort(budget.remaining_cpu_s() * SHRINK_SHARE)
        )
        diagnosis = classify_appends(few, calls, history, model) or classify(
            few, calls, history, model
        )
        kind, explanation, named, steps, write_outcome = diagnosis
    else:
        few = renumbered(calls[number] for number in outcome.blamed)
        named = few[-OPS_MAX:]
        kind, explanation, steps = "not-linearizable", outcome.reason, ()
        write_outcome = None
    # Show the calls that the explanation names, then those closest to the end.
    by_index = {call.begin: call for call in named}
    for call in sorted(few, key=lambda call: -call.begin):
        if len(by_index) < OPS_MAX:
            by_index.setdefault(call.begin, call)
    shown = sorted(by_index.values(), key=lambda call: call.begin)[:OPS_MAX]
    picture: dict[str, Any] = {"op": max(call.last.index for call in named)}
    if pictured:
        picture = {
            "ops": [call_picture(call, model) for call in shown],
            "hidden": max(0, len(few) - len(shown)),
            **_states_of(outcome, calls, few, shown, model, budget),
        }
    return Anomaly(
        kind=kind,
        explanation=key_prefix(key) + explanation,
        ops=_indexes(shown),
        key=key,
        picture=picture,
        steps=steps or _generic_steps(shown, model, outcome, picture),
        write_outcome=write_outcome,
    )


def _states_of(
    outcome: Outcome, calls: Calls, few: Calls, shown: Calls, model: Model, budget: Budget
) -> dict[str, Any]:
    """Return the ``states_picture`` of the calls from which the engine's violation follows."""
    if outcome.engine == "transactions":  # the blamed calls depend on others
        return {"states": [], "unstated": NO_STATES_REASONS["size"]}
    if outcome.engine != "sums":
        return states_picture(
            calls if outcome.reason is None else few, few, shown, model, budget
        )
    if len(calls) > SUMS_CALLS_MAX:
        return {"states": [], "unstated": NO_STATES_REASONS["long"]}
    picture = states_picture(calls, calls, shown, model, budget)
    return {**picture, "scope": "whole"} if "scope" in picture else picture


def _generic_steps(
    calls: Calls, model: Model, outcome: Outcome, picture: Mapping[str, Any]
) -> tuple[Step, ...]:
    """List the last calls up to the violation, followed by the reason why no order fits them."""
    if outcome.reason is not None:
        lines = sorted((call_step(call, model) for call in calls), key=lambda line: line.op)
        return (*lines, *map(because, outcome.conclusions or [outcome.reason]))
    completed = [call for call in calls if not call.crashed]
    failed = next((call for call in completed if call.last.index == picture.get("op")), None)
    failed = failed or max(completed, key=lambda call: call.end)
    others = [call for call in calls if call is not failed and call.begin < failed.end]
    # The last completed calls determine the state, so crashed calls must not crowd them out.
    recent = sorted(others, key=lambda call: -(call.begin if call.crashed else call.end))
    kept = [call for call in recent if not call.crashed][:COMPLETED_STEPS_MIN]
    kept += [call for call in recent if call not in kept][: CONTEXT_STEPS_MAX - len(kept)]
    lines = sorted((call_step(call, model) for call in kept), key=lambda line: line.op)
    conclusion = (
        f"{model.describe(failed.action)} is impossible in every order of the operations"
    )
    if "scope" not in picture:  # no search has confirmed that this call is the cause
        conclusion = "no order of the operations up to this point explains their results"
    states = picture.get("states", ())
    is_exact = picture.get("scope") == "whole" and not picture.get("left_out")
    can_change = any(
        state["more_next"] or any("leads" in option for option in state["next"])
        for state in states
    )
    if is_exact and not can_change and 0 < len(states) <= NAMED_STATES_MAX:
        names = " or ".join(dict.fromkeys(state["state"] for state in states))
        conclusion += f"; the state could only be {names}"
    last_lines = (start_step(failed), call_step(failed, model), because(conclusion))
    return (*lines, *last_lines)


def _shrunk_calls(calls: Calls, model: Model, outcome: Outcome, budget: Budget) -> Calls:
    """Return a subset of the calls that is not linearizable by itself, as small as time allows.

    A direct contradiction is preferred, because it is the same whichever engine found the
    violation.
    """
    if model.family != "register":
        failed = outcome.failed_at
        return calls if failed is None else calls_until(calls, calls[failed].end, model)
    contradictory = contradiction(calls, model)
    if contradictory is not None:
        return renumbered(calls[number] for number in contradictory.blamed)
    if outcome.blamed:
        return shrink([calls[number] for number in outcome.blamed], model, budget)[0]
    return shrink(calls, model, budget, outcome.failed_at)[0]


def unexplained(key: Any, calls: Calls, outcome: Outcome) -> Anomaly:
    """Report a violation without its cause, when there is no time left to find it."""
    failed = () if outcome.failed_at is None else (outcome.failed_at,)
    text = "no order of the operations explains their results"
    return Anomaly(
        kind="not-linearizable",
        explanation=f"{key_prefix(key)}{text}. The checker ran out of time before it found the cause",
        ops=_indexes(calls[number] for number in (*outcome.blamed, *failed)),
        key=key,
        steps=(
            because(
                f"{text}; the checker ran out of time before it could identify the offending "
                "operations"
            ),
        ),
    )


def _indexes(calls: Iterable[Call]) -> tuple[int, ...]:
    return tuple(sorted({op.index for call in calls for op in (call.invoke, call.last)}))


def call_picture(call: Call, model: Model) -> dict[str, Any]:
    end = call.completion
    return {
        "op": call.invoke.index,
        "process": call.invoke.process,
        "what": model.describe(call.action),
        "begin": call.invoke.index,
        "end": None if end is None else end.index,
        "begin_ns": call.invoke.time_ns,
        "end_ns": None if end is None else end.time_ns,
        "outcome": "info" if end is None else end.type,
    }


def states_picture(
    calls: Calls, few: Calls, shown: Calls, model: Model, budget: Budget
) -> dict[str, Any]:
    """Return the diagram data for the possible states of the object before the failing call.

    Args:
        calls: all calls on the object, numbered in order, or the same sequence as ``few``.
        few: the shrunk calls, which are renumbered.
        shown: the calls that the diagram shows.  They must include the failing call.
        budget: the budget, of which at most STATES_SECONDS are used.
    """
    budget = budget.effort(STATES_SECONDS)
    shown_begins = {call.begin for call in shown}
    if len(few) < WHOLE_CALLS_MAX < sum(call.begin < shown[-1].begin for call in calls):
        calls = few
    scope, examined = "few" if calls is few else "whole", calls
    shown_numbers = {call.number for call in examined if call.begin in shown_begins}
    first_attempt = budget if calls is few else budget.effort(budget.remaining_cpu_s() / 2)
    possibilities = possible_states(examined, model, first_attempt, shown_numbers)
    if possibilities.failed not in shown_numbers and calls is not few:
        scope, examined = "few", few
        shown_numbers = {call.number for call in examined if call.begin in shown_begins}
        possibilities = possible_states(examined, model, budget, shown_numbers)
    if possibilities.failed is None or possibilities.failed not in shown_numbers:
        why = "time" if budget.exceeded() else possibilities.why
        return {"states": [], "unstated": NO_STATES_REASONS[why]}
    failed = examined[possibilities.failed]
    states = possibilities.states[:STATES_MAX]
    reasons = [why_not(model, state, failed.action) for state, _ in states]
    return {
        "op": failed.last.index,
        "scope": scope,
        "calls": sum(1 for call in examined if call.begin < failed.end),
        "left_out": len(possibilities.left_out),
        "states": [_state(*state, examined, failed, model) for state in states],
        "more_states": len(possibilities.states) - len(states),
        "order": _order_picture(states[0][1], examined, model) if states else [],
        "why": [_short(reason) for reason in reasons if reason is not None],
    }


def _state(
    state: Any, order: Sequence[int], calls: Calls, failed: Call, model: Model
) -> dict[str, Any]:
    open_calls = [call for call in calls if call.begin < failed.end <= call.end]
    waiting = [call for call in open_calls if call.number not in order]
    waiting.sort(key=lambda call: (call is not failed, call.end, call.begin))
    first_with_action = {call.action: call for call in reversed(waiting)}
    first_with_action[failed.action] = failed
    following = [call for call in waiting if first_with_action[call.action] is call]
    unfinished_calls = [calls[number] for number in order if calls[number].end >= failed.end]
    return {
        "state": _short(show(state)),
        "order": [calls[number].invoke.index for number in order[-WITNESS_MAX:]],
        "earlier": max(0, len(order) - WITNESS_MAX),
        "open": [
            {**_call_label(call, model), "crashed": call.crashed}
            for call in unfinished_calls[:NEXT_MAX]
        ],
        "next": [_next(call, state, model) for call in following[:NEXT_MAX]],
        "more_next": max(0, len(following) - NEXT_MAX),
    }


def _call_label(call: Call, model: Model) -> dict[str, Any]:
    return {"op": call.invoke.index, "what": _short(model.describe(call.action))}


def _next(call: Call, state: Any, model: Model) -> dict[str, Any]:
    reason, after = why_not(model, state, call.action), model.step(state, call.action)
    effect = {"leads": _short(show(after))} if reason is None else {"why": _short(reason)}
    return {**_call_label(call, model), **effect}


def _order_picture(order: Sequence[int], calls: Calls, model: Model) -> list[list[Any]]:
    state, line = model.init(), []
    for number in order:
        state = model.step(state, calls[number].action)
        line.append([calls[number].invoke.index, state])
    return [[index, _short(show(state))] for index, state in line[-ORDER_MAX:]]


def _short(text: str) -> str:
    return text if len(text) <= TEXT_MAX else text[: TEXT_MAX - 1] + "…"


# --- shrinking --------------------------------------------------------------------------------


CALLS_MIN = 3


def shrink(
    calls: Calls, model: Model, budget: Budget, failed: int | None = None
) -> tuple[Calls, Outcome]:
    """Shrink a violation of a register model to a few calls, and return them with their outcome.

    The calls are renumbered, but ``invoke.index`` still identifies each event.  If the budget runs
    out, the calls reached so far are returned, and they are not linearizable either.  ``failed`` is
    the number of the first call without a linearization point, if an engine has identified it.
    Otherwise a search finds it.

    Dropping an arbitrary call can *create* a violation: without its write, a read returns garbage.
    Every step below therefore turns a linearizable history into a linearizable one.  It follows
    that if the result is not linearizable, neither was the whole history.

    - Cut after the first completion without a linearization point.  Calls that are still open at
      that
      point count as crashed.
    - Start at a write.  Calls that ended before a completed blind write began precede it in every
      order,
      and the write replaces whatever they left.  This applies only if no remaining completed read
          or cas
      can precede the write.
    - Drop observations (reads and "not v"), which do not change the state.
    - Drop a value, along with all calls that write or read it and every value that a cas derives
      from it.
      The register then keeps its previous value a little longer, which no remaining call can
          observe.
      This does not apply while a "not v" or an append remains, because those could observe it.
    - Drop crashed calls that no linearization needs.
    """
    shrinker = _Shrinker(calls, model, budget, failed)
    previous_count = len(shrinker.calls) + 1
    if shrinker.outcome.verdict != INVALID:
        return shrinker.calls, shrinker.outcome
    shrinker.drop_later()
    while len(shrinker.calls) < previous_count and not budget.exceeded():
        previous_count = len(shrinker.calls)
        shrinker.begin_at_write()
        useful = set(useful_crashed(shrinker.calls))
        shrinker.try_fewer(
            call for call in shrinker.calls if not call.crashed or call.action in useful
        )
        shrinker.drop_values()
        shrinker.drop_observations()
        shrinker.drop_later()
    return shrinker.calls, shrinker.outcome


def cut(calls: Calls, outcome: Outcome) -> list[Call]:
    """Return the calls up to the first completion without a linearization point, if it is known."""
    if outcome.failed_at is None:
        return list(calls)
    last = calls[outcome.failed_at].end
    remaining: list[Call] = []
    for call in calls:
        if call.end <= last:
            remaining.append(call)
        elif call.begin < last and call.action[0] not in OBSERVING:
            remaining.append(msgspec.structs.replace(call, end=OPEN))
    return remaining


class _Shrinker:
    """The remaining calls, and the engine's outcome for them."""

    def __init__(self, calls: Calls, model: Model, budget: Budget, failed: int | None) -> None:
        self.model, self.budget = model, budget
        self.calls = renumbered(calls)
        if failed is None:
            self.outcome = check_jit(self.calls, model, budget)
        else:
            self.outcome = Outcome(verdict=INVALID, engine="jit", failed_at=failed)

    def try_fewer(self, remaining: Iterable[Call]) -> bool:
        """Keep only these calls if there are fewer of them and they are still not linearizable."""
        if self.budget.exceeded():
            return False
        fewer = renumbered(remaining)
        if len(fewer) >= len(self.calls):
            return False
        outcome = check_jit(fewer, self.model, self.budget)
        if outcome.verdict == INVALID:
            self.calls, self.outcome = fewer, outcome
        return outcome.verdict == INVALID

    def drop_later(self) -> None:
        """Cut after the first call without a linearization point.  This needs no new search."""
        if self.outcome.failed_at is not None:
            end = self.calls[self.outcome.failed_at].end
            self.calls = renumbered(cut(self.calls, self.outcome))
            failed = next(call.number for call in self.calls if call.end == end)
            self.outcome = msgspec.structs.replace(self.outcome, failed_at=failed)

    def begin_at_write(self) -> None:
        """Try to start at a completed blind write, trying the latest one first."""
        for write in reversed(self.calls):
            if write.action[0] != "write" or write.crashed:
                continue
            if self.budget.exceeded():
                return
            remaining = [call for call in self.calls if call.end >= write.begin]
            overlapping = [
                call for call in remaining if call.begin < write.end and not call.crashed
            ]
            are_blind = all(call.action[0] in ("write", "append") for call in overlapping)
            if are_blind and self.try_fewer(remaining):
                return

    def drop_values(self) -> None:
        if any(call.action[0] in ("not", "append") for call in self.calls):
            return
        if len(self.calls) <= CALLS_MIN:
            return  # fewer calls would not show which write replaced the value
        for value in dict.fromkeys(call.action[-1] for call in self.calls):
            if self.budget.exceeded():
                return
            cas_pairs = [call.action[1:] for call in self.calls if call.action[0] == "cas"]
            dropped_values = reachable_values({value}, cas_pairs)
            self.try_fewer(
                call for call in self.calls if not dropped_values.intersection(call.action[1:])
            )

    def drop_observations(self) -> None:
        """Drop chunks of observations, halving the chunk size in each pass (Zeller's ddmin)."""
        observations = [call.begin for call in self.calls if call.action[0] in OBSERVING]
        size = len(observations)
        while size >= 1:
            for start in range(0, len(observations), size):
                if self.budget.exceeded():
                    return
                dropped_begins = set(observations[start : start + size])
                self.try_fewer(call for call in self.calls if call.begin not in dropped_begins)
            size //= 2
