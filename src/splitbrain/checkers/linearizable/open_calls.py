"""The register calls that are open at one event, and the values that they expect and produce.

Each open call has a bit, which is reused after the call ends, so a set of open calls is a small
integer.  Crashed calls stay open forever and have no bit.  They are counted by action instead.

    p0  |-write 1-------|       bit 1
    p1      |-read 1-|          bit 2       steps: read 1 ends; write 1 ends; read 2 ends
    p2             |-read 2--|  bit 4
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from splitbrain.checkers.linearizable.model import OBSERVING, Action, Model
from splitbrain.checkers.linearizable.prepare import Call, Calls, events_of

Value = Any


class CallEnd(NamedTuple):
    """The end of one call, and the calls that began since the previous end.

    Attributes:
        new_calls: the calls that began and will complete, by bit.
        new_crashed: the crashed calls that began.
        bit: the bit of the call that ends.
    """

    new_calls: Mapping[int, Call]
    new_crashed: Sequence[Call]
    bit: int
    call: Call


def steps_of(calls: Calls) -> list[CallEnd]:
    """Return all steps in order.  Calls that begin after the last end are irrelevant and omitted."""
    steps: list[CallEnd] = []
    new_calls: dict[int, Call] = {}
    new_crashed: list[Call] = []
    bits: dict[int, int] = {}
    used_bits = 0
    for is_end, call in events_of(calls):
        if is_end:
            bit = bits.pop(call.number)
            used_bits ^= bit
            steps.append(CallEnd(new_calls, new_crashed, bit, call))
            new_calls, new_crashed = {}, []
        elif call.crashed:
            new_crashed.append(call)
        else:
            bit = bits[call.number] = ~used_bits & (used_bits + 1)
            used_bits |= bit
            new_calls[bit] = call
    return steps


class EqualCalls(NamedTuple):
    """The open calls that share a state-changing action, as (bit, number) pairs sorted by end."""

    action: Action
    calls: Sequence[tuple[int, int]]


class OpenCalls:
    """Bit masks of the calls that are open at one step.

    Attributes:
        blind_writes: the writes and appends.
        overwrites: the writes and cas calls.
        observers: the "not v" calls.
        no_ops: for each value, the calls that change nothing while the register holds it.  These
            are its reads and writes, and every "not" of another value.  For a value without an
            entry, use ``observers``.
        reads: for each value, its reads.
        cas: for each value, the cas calls that expect it.
        mismatches: for each value, the "not" calls of that value.
        sources: for each value, the calls that can write it.
        last_chance: for each value, its reads and cas calls that end before another source of it
            begins.
        state_changes: all calls that may change the state.
    """

    def __init__(
        self, calls: Mapping[int, Call], last_sources: Mapping[int, int], event: int
    ) -> None:
        """Compute the masks from the open calls (by bit), ``last_sources`` and the event's index."""
        self.blind_writes = self.appends = self.overwrites = self.observers = 0
        self.no_ops: dict[Value, int] = {}
        self.reads: dict[Value, int] = {}
        self.cas: dict[Value, int] = {}
        self.mismatches: dict[Value, int] = {}
        self.sources: dict[Value, int] = {}
        self.last_chance: dict[Value, int] = {}
        by_action: dict[Action, list[tuple[int, int, int]]] = {}
        for bit, call in calls.items():
            action = call.action
            kind, value = action[0], action[1]
            if kind == "not":
                self.observers |= bit
                _add(self.mismatches, value, bit)
                continue
            if kind != "read":
                by_action.setdefault(action, []).append((call.end, bit, call.number))
            if kind == "append":
                self.appends |= bit
                self.blind_writes |= bit
            elif kind == "write":
                self.blind_writes |= bit
                self.overwrites |= bit
                _add(self.no_ops, value, bit)
                _add(self.sources, value, bit)
            else:
                if kind == "read":
                    _add(self.reads, value, bit)
                    _add(self.no_ops, value, bit)
                else:
                    self.overwrites |= bit
                    _add(self.cas, value, bit)
                    if action[2] != value:
                        _add(self.sources, action[2], bit)
                if last_sources.get(call.number, event) < event:
                    _add(self.last_chance, value, bit)
        if self.observers:
            for value in {**self.no_ops, **self.mismatches}:
                _add(self.no_ops, value, self.observers & ~self.mismatches.get(value, 0))
        self.state_changes = [
            EqualCalls(action, [(bit, number) for _, bit, number in sorted(equal_calls)])
            for action, equal_calls in by_action.items()
        ]


def _add(masks: dict[Value, int], value: Value, bits: int) -> None:
    masks[value] = masks.get(value, 0) | bits


def begins_of_sources(calls: Calls) -> dict[Value, list[int]]:
    """Return, for each value, the sorted begins of the writes and cas calls that can write it."""
    begins: dict[Value, list[int]] = {}
    for call in calls:
        kind, *values = call.action
        if kind == "write" or (kind == "cas" and values[0] != values[1]):
            begins.setdefault(values[-1], []).append(call.begin)
    return begins


def last_sources(calls: Calls, begins: Mapping[Value, Sequence[int]]) -> dict[int, int]:
    """Return, for each read and cas, the last of ``begins`` for its value before it ends, or -1."""
    last: dict[int, int] = {}
    for call in calls:
        if call.action[0] in ("read", "cas"):
            earlier = begins.get(call.action[1], ())
            i = bisect_left(earlier, call.end)
            last[call.number] = earlier[i - 1] if i else -1
    return last


def complete_order(
    calls: Calls, model: Model, steps: Sequence[CallEnd], changes: Mapping[int, Sequence[int]]
) -> tuple[int, ...]:
    """Extend an order of the calls that changed the register to a full linearization.

    ``changes`` holds, for each step, the numbers of the calls that took effect during it, in order.
    The result contains the numbers of all completed calls, and of the crashed calls in ``changes``.

    Reads take effect as soon as they match the state.  The remaining writes were never observed.
    Each is placed just before a write that replaced its value while it was open, or at a point
    where the register already held that value.

        p0  |-write 1-|
        p1     |-write 2-----|       changes: write 1, write 2
        p2   |-write 3-|             linearization: write 3, write 1, read 1, write 2
        p3       |-read 1-|
    """
    changing_numbers = {number for numbers in changes.values() for number in numbers}
    order: list[int] = []
    waiting: dict[int, Call] = {}
    state = model.init()

    def append_no_ops() -> None:
        for number, call in [*waiting.items()]:
            observes = call.action[0] in OBSERVING
            if call.action == ("write", state) or (
                observes and model.step(state, call.action) is not None
            ):
                order.append(number)
                del waiting[number]

    for step_number, step in enumerate(steps):
        for call in step.new_calls.values():
            if call.number not in changing_numbers:
                waiting[call.number] = call
        append_no_ops()
        for number in changes.get(step_number, ()):
            action = calls[number].action
            if action[0] == "write":
                hidden_writes = [
                    n for n, call in waiting.items() if call.action[0] in ("write", "append")
                ]
                order += hidden_writes
                for hidden_number in hidden_writes:
                    del waiting[hidden_number]
            order.append(number)
            state = model.step(state, action)
            append_no_ops()
    return tuple(order)
