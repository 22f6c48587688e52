"""Find the states that an object can have just before the failing call ends.

    p0  |-write 1-|
    p1              |-write 2-|
    p2                |-write 3--------- ...      outcome unknown
    p3                           |-read 1-|       no linearization includes this read

The failing call is the first call without a linearization point.  In the example, the calls before
the end of the read have linearizations that leave 2 (write 1, write 2) or 3 (followed by write 3),
and the read can follow none of them.  ``possible_states`` finds the failing call, every state that
a linearization of the earlier calls can leave, and one such order for each state, its *witness*.

This is the search of ``jit`` without the rules that omit states.  It has no wanted values, no
merged orders of appends and no beam, and every crashed call takes part.  The remaining rules do not
change the set of states:

- **Eager reads** do not change the state.
- **Free writes.**  When a blind write takes effect, every other open write *may* have taken effect
  just before it, invisibly, and its bit is set in ``free``.  In a witness, such a write is placed
  just before the one that hid it.
- **Counted crashes**, **earliest end first** and **dominance** (see ``dominance``).

The search is exponential in the number of concurrent cas calls and appends, so it is limited by a
budget.

    >>> from splitbrain.checkers.linearizable.model import make_model
    >>> model = make_model("cas-register")
    >>> why_not(model, 3, ("read", 5)), why_not(model, 3, ("cas", 2, 4))
    ('read 5 needs the value 5, but it is 3', 'cas 2 to 4 needs the value 2, but it is 3')
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from typing import Any, Final, NamedTuple

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.dominance import Counts, Frontier, Key
from splitbrain.checkers.linearizable.model import Action, Model, observing_kinds
from splitbrain.checkers.linearizable.prepare import Call, Calls, events_of
from splitbrain.checkers.result_text import show

CONFIGURATIONS_MAX: Final = 50_000
"""The search gives up if one event has more configurations than this."""
STRINGS_MAX: Final = 1_000
"""The limit if there are many appends.  Each order is another state, and few can be listed."""
FEW_APPENDS: Final = 8


class Possibility(NamedTuple):
    """A possible state of the object.

    Attributes:
        order: the witness.  It holds the numbers of all calls that had ended, and of the open calls
            that must have taken effect.
    """

    state: Any
    order: tuple[int, ...]


class Possibilities(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the search.

    Attributes:
        failed: the number of the failing call, or None if there is none or the search gave up.
        states: each distinct state that is possible just before the end of that call.
        left_out: the numbers of earlier observations without a linearization point that were
            skipped.
        why: ``time`` or ``size`` if the search gave up, otherwise None.
    """

    failed: int | None = None
    states: tuple[Possibility, ...] = ()
    left_out: tuple[int, ...] = ()
    why: str | None = None


class _Path(NamedTuple):
    """The last call on a path to a configuration, and the preceding path.

    ``absorbed`` means that the call was free when it ended, so it belongs just before the write
    that hid it.
    """

    call: int
    absorbed: bool
    previous: _Path | None


Reached = tuple[Key, int, _Path | None]
"""A configuration, the crashed calls that it used, and one path to it."""


class _BoundReached(Exception):
    """Raised when the search reaches a limit.  The argument names the limit."""


class _Configurations:
    """Undominated configurations, and one path to each."""

    def __init__(self, counts: Counts) -> None:
        self.frontier = Frontier(counts)
        self.paths: dict[tuple[Key, int], _Path | None] = {}

    def insert(self, key: Key, used: int, path: _Path | None, blind: int) -> bool:
        kept = self.frontier.insert(key, used, blind=blind)
        if kept:
            self.paths[key, used] = path
        return kept

    def __iter__(self) -> Iterator[Reached]:
        for key, used in self.frontier:
            yield key, used, self.paths[key, used]


class _Search:
    def __init__(self, calls: Calls, model: Model, budget: Budget) -> None:
        self.model, self.budget = model, budget
        self.observing_kinds = observing_kinds(model)
        self.hiding_kinds = ("write",) if model.family == "register" else ()
        crashed = dict.fromkeys(call.action for call in calls if call.crashed)
        self.action_numbers = {action: number for number, action in enumerate(crashed)}
        self.counts = Counts(len(self.action_numbers))
        self.crashed: dict[Action, list[Call]] = {}
        self.open: dict[int, Call] = {}
        self.blind_writes = self.steps = 0
        self.size_max = CONFIGURATIONS_MAX
        appends = sum(call.action[0] == "append" for call in calls)
        if model.family == "register" and appends > FEW_APPENDS:
            self.size_max = min(self.size_max, STRINGS_MAX)
        self.configurations = _Configurations(self.counts)
        self.configurations.insert((model.init(), 0, 0), 0, None, 0)

    def begin_call(self, call: Call) -> int:
        """Process the begin of a call.  Return its bit, or 0 for a crashed call."""
        if call.crashed:
            self.crashed.setdefault(call.action, []).append(call)
            return 0
        bit = 1
        while bit in self.open:
            bit <<= 1
        self.open[bit] = call
        if call.action[0] in self.hiding_kinds:
            self.blind_writes |= bit
        after = _Configurations(self.counts)
        for key, used, path in self.configurations:
            self._insert(after, key, used, path)
        self.configurations = after
        return bit

    def end_call(self, bit: int) -> bool:
        """Process the end of a call.  Return False if it cannot be done in any configuration."""
        ended, unfinished = _Configurations(self.counts), []
        for (state, done, free), used, path in self.configurations:
            if done & bit:
                ended.insert((state, done ^ bit, free), used, path, self.blind_writes)
                continue
            if free & bit:
                hidden = _Path(self.open[bit].number, True, path)
                ended.insert((state, done, free ^ bit), used, hidden, self.blind_writes)
            unfinished.append(((state, done, free), used, path))
        self._expand(unfinished, bit, ended)
        if not ended.frontier.size:
            return False
        del self.open[bit]
        self.blind_writes &= ~bit
        self.configurations = ended
        return True

    def states(self) -> dict[Any, _Path | None]:
        """Return every state to which the open calls can lead, with a path to it."""
        paths: dict[Any, _Path | None] = {}
        for (state, _, _), _, path in self._expand(
            self.configurations, 0, _Configurations(self.counts)
        ):
            paths.setdefault(state, path)
        return paths

    def _expand(
        self, start: Iterable[Reached], ending_bit: int, ended: _Configurations
    ) -> list[Reached]:
        """Return the configurations that open calls lead to.

        Configurations in which the ending call is done are added to ``ended`` instead.
        """
        visited = _Configurations(self.counts)
        reached = [
            configuration
            for configuration in start
            if visited.insert(*configuration, self.blind_writes)
        ]
        for configuration in reached:  # the list grows during the loop
            self.count_step(visited.frontier.size + ended.frontier.size)
            for (state, done, free), used, path in self._successors(*configuration):
                if done & ending_bit:
                    key = (state, done ^ ending_bit, free & ~ending_bit)
                    ended.insert(key, used, path, self.blind_writes)
                elif visited.insert((state, done, free), used, path, self.blind_writes):
                    reached.append(((state, done, free), used, path))
        return reached

    def _successors(self, key: Key, used: int, path: _Path | None) -> list[Reached]:
        """Return the configurations after one more call."""
        state, done, free = key
        tried_actions: set[Action] = set()
        drains: set[int] = set()
        successors = _Configurations(self.counts)
        # Of two equal actions, the call that ends first takes effect first.
        for bit, call in sorted(self.open.items(), key=lambda item: item[1].end):
            if done & bit or call.begin in drains:
                continue
            if call.invoke.f == "drain":  # only its next step is possible
                drains.add(call.begin)
            elif call.action in tried_actions:
                continue
            else:
                tried_actions.add(call.action)
            new_state = self.model.step(state, call.action)
            if new_state is not None:
                hidden = self._hidden_writes(call.action) & ~(done | bit)
                step = _Path(call.number, False, path)
                self._insert(
                    successors, (new_state, done | bit, free & ~bit | hidden), used, step
                )
        for action, same_calls in self.crashed.items():
            used_count = self.counts.get(used, self.action_numbers[action])
            new_state = self.model.step(state, action) if used_count < len(same_calls) else None
            hidden = self._hidden_writes(action) & ~done
            if new_state is None or (new_state == state and not hidden & ~free):
                continue
            step = _Path(same_calls[used_count].number, False, path)
            new_used = self.counts.add(used, self.action_numbers[action])
            self._insert(successors, (new_state, done, free | hidden), new_used, step)
        return list(successors)

    def _hidden_writes(self, action: Action) -> int:
        return self.blind_writes if action[0] in self.hiding_kinds else 0

    def _insert(
        self, configurations: _Configurations, key: Key, used: int, path: _Path | None
    ) -> None:
        """Insert a configuration, after marking all reads that match its state as done."""
        state, done, free = key
        for bit, call in self.open.items():
            is_observation = not done & bit and call.action[0] in self.observing_kinds
            if is_observation and self.model.step(state, call.action) is not None:
                done |= bit
                path = _Path(call.number, False, path)
        configurations.insert((state, done, free), used, path, self.blind_writes)

    def count_step(self, size: int) -> None:
        self.steps += 1
        if size > self.size_max:
            raise _BoundReached("size")
        if self.steps % 64 == 0 and self.budget.exceeded():
            raise _BoundReached("time")


def possible_states(
    calls: Calls, model: Model, budget: Budget, about: Container[int] | None = None
) -> Possibilities:
    """Find the first call without a linearization point, and every possible state before its end.

    Args:
        calls: the calls on one object, each at the position given by its ``number``.
        budget: limits the time.  CONFIGURATIONS_MAX limits the memory.
        about: the numbers of the calls that the report shows, or None for all.  Other observations
            without a linearization point are skipped, which is safe because they do not change the
            state.
    """
    search = _Search(calls, model, budget)
    numbers = range(len(calls)) if about is None else about
    bits: dict[int, int] = {}
    left_out: list[int] = []
    try:
        for is_end, call in events_of(calls):
            search.count_step(0)
            if not is_end:
                bits[call.number] = search.begin_call(call)
            elif search.end_call(bits[call.number]):
                continue
            elif call.number in numbers or call.action[0] not in search.observing_kinds:
                states = tuple(
                    Possibility(state, _order(path, calls))
                    for state, path in search.states().items()
                )
                return Possibilities(
                    failed=call.number, states=states, left_out=tuple(left_out)
                )
            else:
                del search.open[bits[call.number]]  # it is not done in any configuration
                left_out.append(call.number)
    except _BoundReached as bound:
        return Possibilities(why=str(bound.args[0]))
    except OverflowError:
        return Possibilities(why="size")
    return Possibilities()


def _order(path: _Path | None, calls: Calls) -> tuple[int, ...]:
    """Return the calls of a path, placing each hidden write just before the last write before its end.

    A hidden write was open when some write hid it, so it is still open at every later write up to
    its end.
    """
    steps: list[_Path] = []
    while path is not None:
        steps.append(path)
        path = path.previous
    order: list[int] = []
    for step in reversed(steps):
        position = len(order)
        if step.absorbed:
            backwards = reversed(range(len(order)))
            position = next(n for n in backwards if calls[order[n]].action[0] == "write")
        order.insert(position, step.call)
    return tuple(order)


def why_not(model: Model, state: Any, action: Action) -> str | None:
    """Return why ``action`` is impossible in ``state``, or None if it is possible.

    >>> from splitbrain.checkers.linearizable.model import make_model
    >>> why_not(make_model("register"), 3, ("write", 5))
    """
    if model.step(state, action) is not None:
        return None
    text = model.describe(action)
    if model.family != "register":
        return f"{text} is impossible in state {show(state)}"
    if action[0] == "not":
        old = show(action[1])
        return (
            f"a cas from {old} can fail only if the value is not {old}, but it is {show(state)}"
        )
    return f"{text} needs the value {show(action[1])}, but it is {show(state)}"
