"""Models of queues and of a stack.

A dequeue returns its element.  It found the queue empty if it returned nil or failed with the error
``empty``, so nil cannot be an element.  An enqueue that returned false was rejected.  A ``drain``
of a queue returns the list of elements that it removed, one after another, until the queue was
empty.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

from splitbrain.checkers.linearizable.model import (
    Action,
    State,
    is_rejection,
    require_acknowledgement,
    require_no_argument,
    succeeded,
    unusable,
)
from splitbrain.checkers.linearizable.sequential_object import ANY, BundledObject
from splitbrain.checkers.result_text import unknown_function
from splitbrain.errors import BadOperation
from splitbrain.history.history import History, freeze
from splitbrain.history.op import Op


class FifoQueue(BundledObject):
    """A first-in, first-out queue with enqueue, dequeue and drain."""

    name = "fifo-queue"
    family: str | None = "queue"
    functions: tuple[str, str] = ("enqueue", "dequeue")
    initial: Any = ()

    def init(self) -> State:
        return self.first_elements()

    def first_elements(self) -> tuple[Any, ...]:
        """Return the initial elements of the queue, in the order in which they count as enqueued."""
        elements = self.initial_elements()
        if None in elements:
            raise self.bad_initial("a list of elements other than nil")
        return elements

    def apply(self, state: Any, f: str, value: Any) -> tuple[Any, Any]:
        if f == "enqueue":
            return (*state, value), ANY
        return (state[1:], state[0]) if state else (state, None)

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Return the action of a call, as described in :mod:`.objects`."""
        insert, remove = self.functions
        if invoke.f not in self.functions:
            known = (*self.functions, "drain") if remove == "dequeue" else self.functions
            if invoke.f not in known or completion is not None:
                raise unknown_function(invoke, f"model {self.name}", known)
            return remove, None, ANY  # one step of an indeterminate drain
        action = super().action(invoke, completion)
        if invoke.f == remove:
            if action is None:
                return (remove, None, None) if _found_empty(completion) else None
            return remove, None, action[2]
        if invoke.value is None:
            raise BadOperation(
                invoke,
                f"this {insert} has no value. An element cannot be nil, because a {remove} "
                "returns nil to indicate that there are no elements",
            )
        if action is None or is_rejection(invoke, completion):
            return None
        return insert, action[1], ANY

    def drained(self, invoke: Op, completion: Op) -> list[Action]:
        """Return the known steps of a drain, which may list elements even if it did not succeed."""
        self.action(invoke, None)  # rejects the drain of a stack
        elements = completion.value
        if not isinstance(elements, list | tuple):
            if completion.type == "ok" and elements is not None:
                raise unusable(completion, self.name, "a drain must return a list of elements")
            elements = ()
        if any(element is None for element in elements):
            raise unusable(completion, self.name, "an element of a queue cannot be nil")
        if completion.type == "ok" or (completion.type == "fail" and _found_empty(completion)):
            elements = [*elements, None]
        return [("dequeue", None, self.as_value(element)) for element in elements]

    def left_over(self, actions: Sequence[Action]) -> int:
        """Return the number of elements that may have been inserted and that no action returned."""
        elements = Counter(freeze(self.first_elements()))
        elements.update(element for _, element, _ in actions if element is not None)
        elements.subtract(result for _, element, result in actions if element is None)
        return sum((+elements).values())

    def for_file(self, history: History) -> FifoQueue:
        for invoke, end in succeeded(history):
            if invoke.f == self.functions[0]:
                require_acknowledgement(invoke, end, self.name)
            elif invoke.f in (self.functions[1], "drain"):
                require_no_argument(invoke, end, self.name)
        return self


def _found_empty(completion: Op | None) -> bool:
    return ((completion and completion.error) or "").partition(":")[0] == "empty"


class Stack(FifoQueue):
    """A last-in, first-out stack with push and pop."""

    name, family = "stack", "stack"
    functions = ("push", "pop")

    def apply(self, state: Any, f: str, value: Any) -> tuple[Any, Any]:
        if f == "push":
            return (*state, value), ANY
        return (state[:-1], state[-1]) if state else (state, None)


class UnorderedQueue(FifoQueue):
    """A queue with enqueue, dequeue and drain.  Each element is dequeued only once, in any order."""

    name, family = "unordered-queue", "unordered-queue"

    def init(self) -> State:
        state: Bag = ()
        for element in self.first_elements():
            state = bag_put(state, element)
        return state

    def step(self, state: Any, action: Action) -> State | None:
        """Apply an action.  The state is a bag, in which unknown dequeues may take any element."""
        f, element, result = action
        if f == "enqueue":
            return bag_put(state, element)
        if result is None:
            return None if state else state
        return bag_take_any(state) if result is ANY else bag_take(state, result)


class PriorityQueue(FifoQueue):
    """A queue of numbers or [priority, element] pairs that dequeues the smallest one first."""

    name, family = "priority-queue", "priority-queue"

    def init(self) -> State:
        state: State | None = ()
        for element in self.first_elements():
            if type(_priority(element)) not in (int, float):
                raise self.bad_initial("a list of numbers or of [number, element] pairs")
            state = self.step(state, ("enqueue", element, ANY))
        assert state is not None
        return state

    def step(self, state: Any, action: Action) -> State | None:
        """Apply an action.  The state is a tuple of (priority, bag) pairs in ascending order."""
        f, element, result = action
        if f == "enqueue":
            priority = _priority(element)
            i = bisect_left(state, priority, key=lambda entry: entry[0])
            has_priority = i < len(state) and state[i][0] == priority
            elements = bag_put(state[i][1] if has_priority else (), element)
            return (*state[:i], (priority, elements), *state[i + has_priority :])
        if result is None or not state:
            return state if not state and result in (None, ANY) else None
        priority, elements = state[0]
        remaining = bag_take_any(elements) if result is ANY else bag_take(elements, result)
        if remaining is None:
            return None
        return ((priority, remaining), *state[1:]) if remaining else state[1:]

    def is_needed_now(self, state: Any, action: Action, next_actions: Iterable[Action]) -> bool:
        """Return whether an indeterminate call may have to take effect before one of the next calls.

        An indeterminate enqueue can wait for the dequeue that returns its element.  An
        indeterminate dequeue can wait until the smallest element blocks another dequeue.
        """
        results = [result for f, _, result in next_actions if f == "dequeue"]
        if action[0] == "enqueue":
            return action[1] in results
        return None in results or any(
            priority == _priority(result) for result in results for priority, _ in state[1:]
        )

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        """Return the action of a call, and check that its priority is a number."""
        action = super().action(invoke, completion)
        if action is None or action[0] == "dequeue":
            return action
        if type(_priority(action[1])) not in (int, float):
            raise BadOperation(
                invoke,
                "an element of a priority-queue must be a number or [number, element], not "
                f"{invoke.value!r}",
            )
        return action


def _priority(element: Any) -> Any:
    return element[0] if isinstance(element, tuple) and element else element


# --- bags: multisets from which unknown elements may have been taken --------------------------


Layer = tuple[frozenset[tuple[Any, int]], int]
"""A set of (element, count) pairs, and the number of elements that unknown dequeues have removed."""

Bag = tuple[Layer, ...]
"""The layers, oldest first.  The tuple is empty if no element can be left."""


def bag_put(bag: Bag, element: Any) -> Bag:
    """Return the bag with one more element, which no earlier dequeue can have taken."""
    if bag and bag[-1][1] == 0:
        return (*bag[:-1], (_with_count(bag[-1][0], element, 1), 0))
    return (*bag, (frozenset({(element, 1)}), 0))


def bag_take(bag: Bag, element: Any) -> Bag | None:
    """Return the bag without the element, or None if the element cannot be in it.

    Among equal elements the newest is taken, because the fewest unknown dequeues can have taken it.
    """
    for i in reversed(range(len(bag))):
        elements, missing = bag[i]
        if any(element == other for other, _ in elements):
            layer = (_with_count(elements, element, -1), missing)
            return _normalized((*bag[:i], layer, *bag[i + 1 :]))
    return None


def bag_take_any(bag: Bag) -> Bag:
    """Return the bag after a dequeue with an unknown result.  An empty bag stays empty.

    Such a dequeue took one of the elements that were present, and later results show which ones it
    cannot have taken.  A bag is therefore a tuple of layers ``(elements, taken)``, oldest first.
    ``taken`` elements are missing, each from that layer or an older one.  A single state thus
    represents all choices that are still possible.

    >>> bag = bag_take_any(bag_put(bag_put((), 1), 2))
    >>> bag_take(bag, 2) == bag_take(bag_put(bag_put((), 1), 2), 2)
    False
    >>> bag_take(bag, 2), bag_take(bag_take(bag_put(bag, 3), 3), 1)
    ((), ())
    """
    if not bag:
        return ()
    elements, missing = bag[-1]
    return _normalized((*bag[:-1], (elements, missing + 1))) or ()


def _with_count(
    elements: frozenset[tuple[Any, int]], element: Any, change: int
) -> frozenset[tuple[Any, int]]:
    counts = Counter(dict(elements))
    counts[element] += change
    return frozenset((+counts).items())


def _normalized(layers: Sequence[Layer]) -> Bag | None:
    """Drop the layers that are entirely taken.  Return None if more was taken than was present."""
    remaining: list[Layer] = []
    present = missing = 0
    for elements, layer_missing in layers:
        present += _size(elements)
        missing += layer_missing
        if missing > present:
            return None
        remaining.append((elements, layer_missing))
        if missing == present:
            remaining, present, missing = [], 0, 0
    return tuple(remaining)


def _size(elements: Iterable[tuple[Any, int]]) -> int:
    return sum(count for _, count in elements)
