"""Just-in-time linearization: a search for the register family that keeps the best configurations.

A *configuration* is a possible situation at one event.  It consists of the register's state, the
open calls that must still take effect (``pending``), those that have been applied and cannot take
effect again (``applied``), and the number of crashed calls used (``crashes``).  The search
processes the ends of the calls in order.  A call must have taken effect by its end, so each
configuration in which it is still pending is extended by as few other open calls as necessary until
it has (Lowe 2017).

The following rules keep the number of configurations small.  Each is justified by an exchange
argument and tested against the reference engine.

- **Eager reads.**  An open read (or "not v") that matches the state takes effect immediately.  This
  never rules out an order.
- **Free writes.**  When a write takes effect, every other open write or append *may* have taken
  effect just before it, invisibly.  Such a call is neither pending nor applied.  When it ends, it
  either counts as done or takes effect then.  As a result, k concurrent writes do not need 2^k
  configurations.  An open write of the current value is also free.  An append makes nothing free,
  because the text before it stays visible.
- **Wanted values.**  A write or crashed cas other than the ending call is tried only if another
  call
  could observe its value next: an open read or cas, a crashed cas that leads to one, or a "not".
- **Prefixes.**  An order of appends that no later read extends is dropped, or all such orders are
  merged into one state (``Prefixes``).
- **Earliest end first.**  Among open calls with the same action, the one that ends first takes
  effect
  first.  Unless the action is a write, both the first free call and the first pending call are
      tried,
  because either may be the better choice.
- **Dominance.**  A configuration is dropped if another one with the same state has no additional
  pending or applied calls, and has used no more crashed calls of any action.  A crashed call whose
  value is never observed is ignored.

Hard histories have more configurations than can be kept.  The search is then *pruned* to the best
ones (a beam search).  These are the configurations that have few pending and applied calls and have
used few crashed calls, which are never replenished.  *Doomed* configurations are dropped: they have
a pending read or cas whose value no call can restore.

If a pruned search runs out of configurations, it goes back some steps and keeps more of them from
there.  If that is not enough, it goes back further and keeps even more.  Between these attempts it
tries to prove that no linearization exists.  To do so, it goes back some steps and restarts with
every state and with no call pending, applied or used.  These configurations dominate all that are
possible at that step, so if none survives and nothing was pruned, there is no linearization.

No verdict is a guess.  A *valid* verdict comes with a verified linearization, and an *invalid* one
comes only from a search that was not pruned.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Generator, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import islice, takewhile
from typing import Any, Final, NamedTuple

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.dominance import Counts
from splitbrain.checkers.linearizable.model import NIL, OBSERVING, Action, Model
from splitbrain.checkers.linearizable.open_calls import (
    CallEnd,
    OpenCalls,
    begins_of_sources,
    complete_order,
    last_sources,
    steps_of,
)
from splitbrain.checkers.linearizable.prepare import (
    OPEN,
    Call,
    Calls,
    Limits,
    Outcome,
    advance,
    is_linearization,
    soonest_ends,
)
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID

WIDTH_COMPLETE: Final = 64
"""The search is not pruned while it has at most this many configurations."""
WIDTH: Final = 8
"""The number of configurations that a pruned search keeps."""
WIDENING: Final = 4
"""The factor by which each retry increases the number of configurations kept."""
STEPS_BACK: Final = 64
"""The number of steps that the first retry goes back.  Each further retry doubles it."""
CHECKPOINT_STEPS: Final = 32
BYTES_PER_CONFIGURATION: Final = 600
"""An upper estimate of the memory for one configuration while an event is processed."""
CRASHED_COST: Final = 16
"""The cost of using a crashed call.  A pending call costs 4, and an applied call costs 1."""
DOOMED: Final = 1 << 20

State = Any

Configuration = tuple[State, int, int, int]
"""The state, the masks of pending and of applied calls, and the packed counts of crashed calls used."""


class _Path(NamedTuple):
    """The last call that took effect before a configuration, its step, and the preceding path.

    Reads and free writes are not on the path.
    """

    call: int
    step: int
    previous: _Path | None


Configurations = dict[Configuration, _Path | None]


class _Search:
    """The state of a search.

    Attributes:
        step_number: the number of the next step.
        configurations: the configurations before that step.
        width: the maximum number of configurations to keep.
        is_pruned: whether a possible configuration was ever dropped.
        drops_doomed: whether configurations are dropped before the end of the call that dooms them.
        calls_by_bit: the open calls that will complete, by bit.
        crashed: the numbers of the crashed calls that have begun, by the number of their action.
        open_calls: the values that the open calls expect and produce at this step.
        ending_bit: the bit of the call that ends at this step.
        bridge_values: the values from which crashed cas calls lead to an expected value.
        useful_actions: the numbers of the crashed actions that may be useful at this step.
        may_append: whether one of those actions is an append.
        failed_call: if the calls are not linearizable, a call by whose end this is certain.
    """

    def __init__(self, calls: Calls, model: Model, limits: Limits) -> None:
        self.calls, self.model = calls, model
        self.limits = limits
        self.explored = 0
        self.prefixes = Prefixes(calls)
        self.sources = begins_of_sources(calls)
        self.last_sources = {} if self.prefixes.useful else last_sources(calls, self.sources)
        self.crashed_actions = useful_crashed(calls)
        self.counts = Counts(len(self.crashed_actions))
        self.action_numbers = {
            action: number for number, action in enumerate(self.crashed_actions)
        }
        self.crashed_sources: dict[State, list[int]] = {}
        for action, action_number in self.action_numbers.items():
            self.crashed_sources.setdefault(action[-1], []).append(action_number)
        self.crashed: list[list[int]] = [[] for _ in self.crashed_actions]
        self.steps = steps_of(calls)
        self.calls_by_bit: dict[int, Call] = {}
        self.step_number = 0
        self.configurations: Configurations = {(model.init(), 0, 0, 0): None}
        self.width, self.is_pruned, self.drops_doomed = WIDTH_COMPLETE, False, False
        self.failed_call: Call | None = None

    def run(self) -> Generator[Outcome, None, bool]:
        """Return whether the calls are linearizable."""
        checkpoints: list[tuple[int, Configurations, bool]] = []
        hardest_step = attempts = 0
        while self.step_number < len(self.steps):
            if self.step_number % CHECKPOINT_STEPS == 0:
                checkpoints.append((self.step_number, self.configurations, self.is_pruned))
            previous = self.configurations
            yield from self._advance()
            if self.configurations:
                if not attempts or self.step_number > hardest_step + STEPS_BACK:
                    self.width, attempts = WIDTH if self.is_pruned else WIDTH_COMPLETE, 0
                continue
            if not self.is_pruned:
                self._note_failure(self.steps[self.step_number - 1].call)
                self.configurations = previous
                return False
            attempts = (
                attempts + 1 if self.step_number <= hardest_step + CHECKPOINT_STEPS else 1
            )
            hardest_step = max(hardest_step, self.step_number)
            if (yield from self._is_impossible(attempts - 1)):
                return False
            self.width = WIDTH * WIDENING**attempts
            start = hardest_step - (STEPS_BACK << (attempts - 1))
            while len(checkpoints) > 1 and checkpoints[-1][0] > start:
                checkpoints.pop()
            step_number, self.configurations, self.is_pruned = checkpoints.pop()
            self._go_back(step_number)
        return True

    def _go_back(self, step_number: int) -> None:
        """Undo all steps from ``step_number`` onward."""
        for step in reversed(self.steps[step_number : self.step_number]):
            self.calls_by_bit[step.bit] = step.call
            for bit in step.new_calls:
                del self.calls_by_bit[bit]
            for call in step.new_crashed:
                if call.action in self.action_numbers:
                    self.crashed[self.action_numbers[call.action]].pop()
        self.step_number = step_number

    def _is_impossible(self, effort: int) -> Generator[Outcome, None, bool]:
        """Return whether even the best case some steps back cannot get past the current step."""
        if self.prefixes.useful:
            return False
        end, steps_back = self.step_number, 1
        self.drops_doomed, self.is_pruned = True, False
        while not self.is_pruned and steps_back <= min(end, STEPS_BACK << effort):
            self._go_back(end - steps_back)
            self.failed_call = self.steps[self.step_number].call
            self.configurations = {
                (state, 0, 0, 0): None for state in self._possible_states(end)
            }
            self.width = WIDTH_COMPLETE * WIDENING**effort
            while self.configurations and self.step_number < end and not self.is_pruned:
                yield from self._advance()
            if not self.configurations and not self.is_pruned:
                self._note_failure(self.steps[self.step_number - 1].call)
                return True
            steps_back *= 2
        self.drops_doomed = False
        return False

    def _note_failure(self, call: Call) -> None:
        """Record that a dropped configuration would not have survived this call."""
        if self.failed_call is None or call.end > self.failed_call.end:
            self.failed_call = call

    def _possible_states(self, end: int) -> list[State]:
        """Return the states that may matter to a step before ``end``.  UNSEEN represents all others."""
        calls = [*self.calls_by_bit.values()]
        for step in self.steps[self.step_number : end]:
            calls += step.new_calls.values()
        values = dict.fromkeys(call.action[1] for call in calls)
        values |= dict.fromkeys(action[1] for action in self.crashed_actions)
        event = self.steps[self.step_number].call.end
        written = [value for value in values if self.sources.get(value, [event])[0] < event]
        return [UNSEEN, self.model.init(), *written]

    def _advance(self) -> Iterator[Outcome]:
        """Process one step, and yield whenever a limit is reached."""
        step = self.steps[self.step_number]
        self._begin_step(step)
        ending_bit = self.ending_bit
        no_ops, observers = self.open_calls.no_ops, self.open_calls.observers
        is_observation = step.call.action[0] in OBSERVING
        new_bits = sum(step.new_calls)
        survivors: Configurations = {}
        frontier: Configurations = {}
        for (state, pending, applied, crashes), path in self.configurations.items():
            pending = (pending | new_bits) & ~no_ops.get(state, observers)
            if not pending & ending_bit:
                survivors[state, pending, applied & ~ending_bit, crashes] = path
            if pending & ending_bit or not (is_observation or applied & ending_bit):
                frontier[state, pending, applied, crashes] = path
        visited = set(frontier)
        is_enough = False
        while frontier and not is_enough:
            next_frontier: Configurations = {}
            for successors in (self._after_open_call, self._after_crashed_call):
                for configuration, path in frontier.items():
                    if why := self._count_step(len(visited) + len(survivors)):
                        yield Outcome(
                            verdict=UNKNOWN, engine="jit", explored=self.explored, why=why
                        )
                    for successor, number in successors(configuration):
                        state, pending, applied, crashes = successor
                        if applied & ending_bit or (
                            is_observation and not pending & ending_bit
                        ):
                            survivors.setdefault(
                                (state, pending, applied & ~ending_bit, crashes),
                                _Path(number, self.step_number, path),
                            )
                        elif successor not in visited:
                            visited.add(successor)
                            next_frontier[successor] = _Path(number, self.step_number, path)
                is_enough = self.is_pruned and len(survivors) >= self.width
                if is_enough:
                    break
            frontier = self._best(next_frontier, 4 * self.width, 0)
        del self.calls_by_bit[ending_bit]
        self.configurations = self._best(survivors, self.width, ending_bit)
        self.step_number += 1

    def _begin_step(self, step: CallEnd) -> None:
        """Add the calls that begin, and compute the values that the open calls expect and produce."""
        self.ending_bit = step.bit
        self.calls_by_bit.update(step.new_calls)
        for call in step.new_crashed:
            if call.action in self.action_numbers:
                self.crashed[self.action_numbers[call.action]].append(call.number)
        self.prefixes.at(step.call.end, self.calls_by_bit)
        self.open_calls = OpenCalls(self.calls_by_bit, self.last_sources, step.call.end)
        self.bridge_values, self.useful_actions = set(), []
        values = {**self.open_calls.reads, **self.open_calls.cas}
        values_to_visit = list(values)
        for value in values_to_visit:  # the list grows during the loop
            for number in self.crashed_sources.get(value, ()):
                if self.crashed[number]:
                    self.useful_actions.append(number)
                    kind, old_value = self.crashed_actions[number][:2]
                    if kind == "cas":
                        self.bridge_values.add(old_value)
                        if old_value not in values:
                            values[old_value] = 0
                            values_to_visit.append(old_value)
        if self.open_calls.observers or self.prefixes.useful:
            self.useful_actions = [number for number, calls in enumerate(self.crashed) if calls]
        self.may_append = any(
            self.crashed_actions[number][0] == "append" for number in self.useful_actions
        )

    def _after_open_call(self, configuration: Configuration) -> list[tuple[Configuration, int]]:
        """Return the configurations after one more open call, each with the number of that call."""
        state, pending, applied, crashes = configuration
        open_calls, has_appends = self.open_calls, self.prefixes.useful
        successors: list[tuple[Configuration, int]] = []
        for action, calls in open_calls.state_changes:
            kind = action[0]
            if kind == "cas" and action[1] != state:
                continue
            new_state = self._text_after(state, action) if has_appends else action[-1]
            tried_pending = None
            for bit, number in calls:
                is_pending = bool(pending & bit)
                if applied & bit or is_pending == tried_pending:
                    continue
                is_needed = kind == "cas" or bit == self.ending_bit
                if not is_needed and not self._is_wanted(new_state, kind, configuration):
                    break
                tried_pending = is_pending
                if has_appends and not open_calls.overwrites & ~(applied | bit):
                    refuting_read = self.prefixes.refuted_by(new_state, ~pending)
                    if refuting_read is not None:
                        self._note_failure(refuting_read)
                        continue
                hidden_bits = bit | open_calls.blind_writes if kind == "write" else bit
                still_pending = pending & ~(
                    hidden_bits | open_calls.no_ops.get(new_state, open_calls.observers)
                )
                successors.append(((new_state, still_pending, applied | bit, crashes), number))
                if kind == "write":
                    break
        return successors

    def _after_crashed_call(
        self, configuration: Configuration
    ) -> list[tuple[Configuration, int]]:
        """Return the configurations after one more crashed call, each with the number of that call."""
        state, pending, applied, crashes = configuration
        open_calls, has_appends = self.open_calls, self.prefixes.useful
        successors: list[tuple[Configuration, int]] = []
        for action_number in self.useful_actions:
            action, calls = self.crashed_actions[action_number], self.crashed[action_number]
            count = self.counts.get(crashes, action_number)
            if count == len(calls) or (action[0] == "cas" and action[1] != state):
                continue
            new_state = self._text_after(state, action) if has_appends else action[-1]
            hidden_writes = open_calls.blind_writes if action[0] == "write" else 0
            is_change = new_state != state or pending & hidden_writes
            if is_change and self._is_wanted(new_state, action[0], configuration):
                still_pending = pending & ~(
                    hidden_writes | open_calls.no_ops.get(new_state, open_calls.observers)
                )
                new_crashes = self.counts.add(crashes, action_number)
                successors.append(
                    ((new_state, still_pending, applied, new_crashes), calls[count])
                )
        return successors

    def _is_wanted(self, value: State, kind: str, configuration: Configuration) -> bool:
        """Return whether a call could observe ``value`` next if it were written or appended now."""
        state, pending, applied, _ = configuration
        open_calls = self.open_calls
        if open_calls.mismatches.get(state, 0) & pending:
            return True
        if value is UNSEEN and not self.prefixes.avoided:
            return False
        return bool(
            kind == "append"
            or open_calls.reads.get(value, 0) & pending
            or (open_calls.cas.get(value, 0) | open_calls.appends) & ~applied
            or value in self.bridge_values
            or self.may_append
        )

    def _text_after(self, state: State, action: Action) -> State:
        """Return the state after a write, append or successful cas, in a history with appends."""
        if action[0] != "append":
            return self.prefixes.canonical(action[-1])
        if state is UNSEEN:
            return UNSEEN
        return self.prefixes.canonical(self.model.step(state, action))

    def _best(
        self, configurations: Configurations, count_max: int, ended_bit: int
    ) -> Configurations:
        """Return the best configurations, none of which dominates another.

        Args:
            count_max: the maximum number to keep.
            ended_bit: the bit of the call that has just ended, or 0.
        """
        ranked: list[tuple[int, int, Configuration]] = []
        for configuration in configurations:
            _, pending, applied, crashes = configuration
            cost = (
                CRASHED_COST * self.counts.total(crashes)
                + 4 * pending.bit_count()
                + applied.bit_count()
            )
            if self.open_calls.last_chance:
                cost += self._cost_of_last_chances(configuration, ended_bit)
            if cost < DOOMED or not (self.is_pruned or self.drops_doomed):
                ranked.append((cost, len(ranked), configuration))
        ranked.sort()
        best: Configurations = {}
        by_state: dict[State, list[Configuration]] = {}
        for _, _, configuration in ranked:
            state, pending, applied, crashes = configuration
            same_state = by_state.setdefault(state, [])
            for _, other_pending, other_applied, other_crashes in same_state:
                if not (
                    other_pending & ~pending or other_applied & ~applied
                ) and self.counts.dominates(other_crashes, crashes):
                    break
            else:
                if len(best) == count_max:
                    self.is_pruned = True
                    break
                same_state.append(configuration)
                best[configuration] = configurations[configuration]
        return best

    def _cost_of_last_chances(self, configuration: Configuration, ended_bit: int) -> int:
        """Return the cost of the crashed calls still needed, or DOOMED if a value is unreachable."""
        state, pending, applied, crashes = configuration
        cost = 0
        for value, observers in self.open_calls.last_chance.items():
            if value == state or not pending & observers:
                continue
            if self.open_calls.sources.get(value, 0) & ~(applied | ended_bit):
                continue
            if all(
                self.counts.get(crashes, number) == len(self.crashed[number])
                for number in self.crashed_sources.get(value, ())
            ):
                if self.drops_doomed:
                    waiting = [
                        call
                        for bit, call in self.calls_by_bit.items()
                        if pending & observers & bit
                    ]
                    self._note_failure(min(waiting, key=lambda call: call.end))
                return DOOMED
            cost += CRASHED_COST
        return cost

    def _count_step(self, size: int) -> str | None:
        """Return the limit that has been reached, if any."""
        self.explored += 1
        limits = self.limits
        if limits.steps_max is not None and self.explored > limits.steps_max:
            return "steps"
        if self.explored % 64:
            return None
        return "memory" if size > self.size_max else limits.budget.why()

    @cached_property
    def size_max(self) -> int:
        return max(1, self.limits.budget.bytes_max // BYTES_PER_CONFIGURATION)

    def linearization(self) -> tuple[int, ...]:
        """Return the linearization that needs the fewest crashed calls."""
        path_by_crashes = {
            self.counts.total(reached[3]): path for reached, path in self.configurations.items()
        }
        path = path_by_crashes[min(path_by_crashes)]
        changes: dict[int, list[int]] = {}
        while path is not None:
            changes.setdefault(path.step, []).insert(0, path.call)
            path = path.previous
        return complete_order(self.calls, self.model, self.steps, changes)


def check_jit(
    calls: Calls, model: Model, budget: Budget, steps_max: int | None = None
) -> Outcome:
    """Decide the calls by this search.  ``steps_max`` limits the configurations explored."""
    limits = Limits(budget, steps_max)
    return advance(jit_outcomes(calls, model, limits), limits, budget, steps_max)


def jit_outcomes(calls: Calls, model: Model, limits: Limits) -> Iterator[Outcome]:
    """Run the search in the form that ``advance`` expects."""
    search = _Search(calls, model, limits)
    if not (yield from search.run()):
        failed_number = None if search.failed_call is None else search.failed_call.number
        yield Outcome(
            verdict=INVALID,
            engine="jit",
            failed_at=failed_number,
            states=tuple(dict.fromkeys(state for state, _, _, _ in search.configurations)),
            explored=search.explored,
        )
        return
    order = search.linearization()
    assert is_linearization(calls, order, model), (
        "the search returned an order that is not a linearization"
    )
    needed = tuple(sorted(number for number in order if calls[number].crashed))
    yield Outcome(
        verdict=VALID, engine="jit", order=order, needed=needed, explored=search.explored
    )


def jit_applies(model: Model) -> bool:
    """Return whether this engine supports the model's actions."""
    return model.family == "register"


def useful_crashed(calls: Calls) -> list[Action]:
    """Return the crashed actions that a linearization may need, in order of first use.

    A crashed action whose value no call observes can be removed from any linearization.  Only a
    blind write can follow it directly, and a blind write does not depend on it.  A "not v" or an
    append may observe any value.
    """
    crashed = dict.fromkeys(call.action for call in calls if call.crashed)
    if any(call.action[0] in ("not", "append") for call in calls):
        return list(crashed)
    read_values = {call.action[1] for call in calls if call.action[0] == "read"}
    read_values |= {
        call.action[1] for call in calls if call.action[0] == "cas" and not call.crashed
    }
    read_values = reachable_values(
        read_values, [action[:0:-1] for action in crashed if action[0] == "cas"]
    )
    return [action for action in crashed if action[-1] in read_values]


def reachable_values(values: set[State], pairs: Sequence[tuple[State, State]]) -> set[State]:
    """Return the values, plus all values that are reachable from them through (from, to) pairs."""
    targets: dict[State, list[State]] = {}
    for before, after in pairs:
        targets.setdefault(before, []).append(after)
    closure, unvisited = set(values), list(values)
    while unvisited:
        for target in targets.pop(unvisited.pop(), ()):
            closure.add(target)
            unvisited.append(target)
    return closure


# --- dead ends among appends ------------------------------------------------------------------


OVERWRITES: Final = ("write", "cas")
OBSERVING_KINDS: Final = ("read", "cas", "not")


class _Unseen:
    """Represents any string that no later call expects."""

    def __repr__(self) -> str:
        return "a string that no later operation observed"

    def __reduce__(self) -> str:
        return "UNSEEN"


UNSEEN: Final = _Unseen()


class Prefixes:
    """Finds dead ends among the states of one key.  Call ``at`` for each event, in order.

    k concurrent appends can produce k! strings, of which a later read confirms one.  Until the
    string is overwritten, every read returns an extension of the current string.  While no
    overwrite is open, a state is therefore a dead end if it is not a prefix of the result of an
    open read or of the next read, provided that this read ends before the next overwrite begins.

    A string that is not a prefix of any value that a later call expects will never be observed.
    All such strings are merged into one state, UNSEEN.  Only an overwrite can leave that state, and
    only a "not v" can make use of it.
    """

    def __init__(self, calls: Calls) -> None:
        self.useful = any(call.action[0] == "append" for call in calls)
        self.may_be_overwritten = not self.useful
        self.avoided = any(call.action[0] == "not" for call in calls)
        if not self.useful:
            return
        overwrites = [call for call in calls if call.action[0] in OVERWRITES]
        self._overwrite_begins = [call.begin for call in overwrites]
        crashed = [call.begin for call in overwrites if call.crashed]
        self._overwrite_crashed = min(crashed, default=OPEN)
        reads = [call for call in calls if call.action[0] == "read"]
        self._read_begins = [call.begin for call in reads]
        self._first_to_end = soonest_ends(reads)
        last_expected: dict[str, int] = {}
        for call in calls:
            if call.action[0] in OBSERVING_KINDS:
                text = _text(call.action[1])
                last_expected[text] = max(last_expected.get(text, -1), call.end)
        self._expected_texts = sorted(last_expected)
        self._last_expected = last_expected
        self._last_extension: dict[str, int] = {}
        self._position = -1
        self._reads: list[tuple[int, Call]] = []

    def at(self, position: int, calls: Mapping[int, Call]) -> None:
        """Advance to the event with index ``position``, at which ``calls`` (by bit) are open."""
        if not self.useful:
            return
        self._position = position
        if position > self._overwrite_crashed:
            self.may_be_overwritten = True
            return
        i = bisect_right(self._overwrite_begins, position)
        begins = self._overwrite_begins
        overwrite = begins[i] if i < len(begins) else OPEN
        read = bisect_right(self._read_begins, position)
        following = self._first_to_end[read : read + 1]
        reads = [(0, read) for read in following]
        reads += [(bit, call) for bit, call in calls.items() if call.action[0] == "read"]
        reads.sort(key=lambda read: read[1].end)
        self._reads = [(bit, read) for bit, read in reads if read.end < overwrite]

    def refuted_by(self, state: Any, done: int) -> Call | None:
        """Return the first later read that rules out the state.

        Call this only if every open overwrite has already taken effect.
        """
        if self.may_be_overwritten:
            return None
        text = None if state is UNSEEN else _text(state)
        for bit, read in self._reads:
            expected = _text(read.action[1])
            if not bit & done and (text is None or not expected.startswith(text)):
                return read
        return None

    def canonical(self, state: Any) -> Any:
        """Return the state, or UNSEEN if no call that ends later expects an extension of it."""
        if state is UNSEEN:
            return UNSEEN
        text = _text(state)
        if text not in self._last_extension:
            begin = bisect_left(self._expected_texts, text)
            following = islice(self._expected_texts, begin, None)
            extensions = takewhile(lambda expected: expected.startswith(text), following)
            self._last_extension[text] = max(
                map(self._last_expected.__getitem__, extensions), default=-1
            )
        return state if self._last_extension[text] >= self._position else UNSEEN


def _text(value: Any) -> str:
    return "" if value is NIL else str(value)
