"""Decide a register that has both shared values and failed cas calls.

1. The condensed calls are searched without the mismatches.  A violation among them is one of the
   whole history.  Otherwise the mismatches are inserted into the order that was found.
2. If some do not fit, a less condensed history is searched, which includes them.  Each chain is cut
   around the values that a mismatch names.  A *segment* becomes its first update, and a read that
   keeps its value until the last of its calls has begun.
3. If that gives no order either, the original calls are searched.

Step 2 guesses the strings that unobserved appends produced, and omits crashed cas calls.  It
therefore never refutes the calls, and its order is checked against the model and real time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.condensed import (
    Condensed,
    Search,
    check_condensed,
    search_parts,
    shared_parts,
)
from splitbrain.checkers.linearizable.lineage import Lineage
from splitbrain.checkers.linearizable.mismatches import Chain, order_with_mismatches
from splitbrain.checkers.linearizable.model import OBSERVING, Model
from splitbrain.checkers.linearizable.prepare import Call, Calls, Outcome
from splitbrain.checkers.linearizable.zones import Cluster
from splitbrain.checkers.verdict import INVALID, VALID

_UNNAMED: Final = object()


@dataclass(frozen=True)
class _ResultOf:
    """The string that the unobserved append with this number produced."""

    number: int


def check_with_mismatches(
    calls: Calls, chains: Sequence[Chain], lineage: Lineage, model: Model, search: Search
) -> Outcome:
    """Decide calls with mismatches, given their chains, of which the first is the initial one."""
    mismatches = [call for call in calls if call.action[0] == "not"]

    def completed(outcome: Outcome) -> Outcome | None:
        if outcome.verdict != VALID:
            return None
        assert outcome.order is not None
        others = [calls[n] for n in outcome.order if calls[n].action[0] != "not"]
        order = order_with_mismatches([(Cluster(), others)], mismatches, (), model)
        if order is None:
            return None
        return replace(outcome, order=tuple([call.number for call in order]))

    def after_condensed(outcome: Outcome, search: Search) -> Outcome:
        if outcome.verdict == INVALID:
            return outcome
        valid = completed(outcome)
        if valid is not None:
            return valid
        parts = _Segments(calls, lineage, model).parts(chains)
        return _then(search_parts(calls, parts, search), search, after_segments)

    def after_segments(outcome: Outcome, search: Search) -> Outcome:
        return completed(outcome) or search(calls)

    outcome = check_condensed(calls, chains, lineage, model, search)
    return _then(outcome, search, after_condensed)


def _then(
    outcome: Outcome, search: Search, proceed: Callable[[Outcome, Search], Outcome]
) -> Outcome:
    """Proceed once a search has ended, with the limits under which it was last resumed."""
    resume = outcome.resume
    if resume is None:
        return proceed(outcome, search)

    def resume_and_proceed(budget: Budget, steps_max: int | None) -> Outcome:
        renewed = partial(search, budget=budget, steps_max=steps_max)
        return _then(resume(budget, steps_max), renewed, proceed)

    return replace(outcome, resume=resume_and_proceed)


class _Segments:
    """Builds the history of step 2."""

    def __init__(self, calls: Calls, lineage: Lineage, model: Model) -> None:
        self.calls = calls
        self.lineage = lineage
        self.model = model
        self.named = {call.action[1] for call in calls if call.action[0] == "not"}
        self.guesses = self._guesses()
        self.guessed_appends = set(self.guesses.values())

    def _guesses(self) -> dict[str, int]:
        """Return the number of the unobserved append that ends each named string, if there is one."""
        appends = {call.action[1]: call for call in self.calls if call.action[0] == "append"}
        lengths = sorted(set(map(len, appends)), reverse=True)
        guesses = {}
        for text in self.named.difference(self.lineage.of_value):
            if isinstance(text, str):
                endings = (text[-length:] for length in lengths)
                append = next(
                    (appends[ending] for ending in endings if ending in appends), None
                )
                if append is not None and append.number not in self.lineage.versions:
                    guesses[text] = append.number
        return guesses

    def parts(self, chains: Sequence[Chain]) -> Iterator[Condensed]:
        shared = set(self.lineage.shared.values())
        yield from shared_parts(self.calls, self.lineage)
        for cluster, chain in chains:
            first = cluster.write
            if first is None or first.number in self.lineage.versions:
                yield from self._of_chain(first, chain)
        for call in self.calls:
            kind, value = call.action[:2]
            if kind == "not":
                guess = self.guesses.get(value)
                action = ("not", value if guess is None else _ResultOf(guess))
                yield Condensed(call.begin, call.end, action, [call])
            elif call.number in self.lineage.versions or call.action in self.lineage.searched:
                continue
            elif kind == "append":
                is_named = call.number in self.guessed_appends
                action = ("write", _ResultOf(call.number) if is_named else _UNNAMED)
                yield Condensed(call.begin, call.end, action, [call])
            elif kind == "write" and value not in shared:
                action = ("write", value if value in self.named else _UNNAMED)
                yield Condensed(call.begin, call.end, action, [call])

    def _of_chain(self, first: Call | None, chain: Calls) -> Iterator[Condensed]:
        state = self.model.init()
        if first is not None:
            origin = self.lineage.versions[first.number].predecessor
            if origin is not None:
                state = self.lineage.shared[origin]
        previous = state
        segments: list[tuple[Any, list[Call]]] = []
        is_named = True
        for call in chain:
            if call.action[0] not in OBSERVING:
                state = self.model.step(state, call.action)
                was_named, is_named = is_named, state in self.named
                if was_named or is_named:
                    segments.append((state if is_named else object(), []))
            if segments:
                segments[-1][1].append(call)
            else:  # a read of the initial value
                yield Condensed(call.begin, call.end, call.action, [call])
        for value, segment in segments:
            update = segment[0]
            finish = min(call.end for call in segment)
            start = max(call.begin for call in segment)
            is_write = update.action[0] == "write"
            action = ("write", value) if is_write else ("cas", previous, value)
            yield Condensed(update.begin, finish, action, segment)
            if start > update.begin:
                yield Condensed(start, max(start, finish), ("read", value), ())
            previous = value
