"""Check registers while clients are still using them.

A violation is permanent: if the operations so far have no linearization, neither does the whole
history.  Operations that are still open are treated like indeterminate ones, which may or may not
have taken effect.

To bound memory and time, checked operations are discarded once their key has been *quiet* (no
operation open) in a known state:

    p0  |-write 1-|    |-write 2-|  :              the state is 2, whatever came before
    p1     |-read 1-|               :   |- ...

The state is known after an update that overlapped with no other update, and after a read that began
when all updates had ended.  Indeterminate operations are kept, because they may take effect at any
later time.  This check even allows them to take effect a second time.  It therefore never reports a
false violation, and the few that it misses are found when the whole history is checked.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Final

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.linearizable.engines import decide
from splitbrain.checkers.linearizable.keys import STEPS_FIRST
from splitbrain.checkers.linearizable.model import OBSERVING, Model, State
from splitbrain.checkers.linearizable.prepare import Call, calls_of, renumbered
from splitbrain.checkers.result_text import show
from splitbrain.checkers.verdict import INVALID
from splitbrain.history.history import freeze
from splitbrain.history.op import NEMESIS, Op

_UNLIMITED: Final = Budget(1e9, memory=lambda: 0)
"""Each check is limited by steps instead of time, so that a simulation stops reproducibly."""

_KEYS_MAX: Final = 5_000
_NEW_SHARE: Final = 0.01
"""A key is checked again once more than this fraction of its operations are new.

Without this limit, the checks of a key that is never quiet would keep getting slower.
"""


class _Key(msgspec.Struct):
    """The part of a key's history that is still needed.

    Attributes:
        state: the state before the remembered operations.
        operations: each invocation with its completion, if any, by the invocation's index.
        open: the indexes of the open invocations, by process.
        quiet_at: the index of the last completion after which no operation was open.
        ended_count: the number of operations that have ended since the last check.
    """

    state: State
    operations: dict[int, tuple[Op, Op | None]] = {}
    open: dict[int, int] = {}
    quiet_at: int = -1
    ended_count: int = 0

    def invocations(self) -> Iterator[tuple[Op, Op | None]]:
        """Iterate over the operations, as ``History.invocations`` does."""
        return iter(self.operations.values())


class OngoingCheck:
    """Receives the events of a history in order, and checks whether they are still linearizable.

    Args:
        model: a model of the register family.
    """

    def __init__(self, model: Model) -> None:
        self._model = model
        self._keys: dict[Any, _Key] = {}
        self._name_of: dict[int, Any] = {}
        self._changed: dict[Any, None] = {}
        self._dropped_below = -math.inf
        """Lower integer keys are ignored unless they are remembered, because their state is lost."""

    def add(self, op: Op) -> None:
        """Add the next client event."""
        if op.type == "invoke":
            name = freeze(op.key)
            key = self._keys.pop(name, None)  # the most recently used key comes last
            if key is None and type(name) is int and name < self._dropped_below:
                return
            key = self._keys[name] = key or _Key(self._model.init())
            self._name_of[op.process] = name
            key.operations[op.index] = op, None
            key.open[op.process] = op.index
            return
        if op.process not in self._name_of:
            return
        name = self._name_of.pop(op.process)
        key, self._changed[name] = self._keys[name], None
        invocation = key.open.pop(op.process)
        key.operations[invocation] = key.operations[invocation][0], op
        key.ended_count += 1
        if not key.open:
            key.quiet_at = op.index

    def broken_key(self) -> str | None:
        """Return a description of the first key that is no longer linearizable, or None."""
        changed, self._changed = self._changed, {}
        for name in changed:
            key = self._keys[name]
            if key.ended_count <= len(key.operations) * _NEW_SHARE:
                continue
            key.ended_count = 0
            calls = calls_of(key, self._model)
            if self._is_broken(key.state, calls):
                return "the history" if name is None else f"key {show(name)}"
            _forget(key, [call for call in calls if call.begin < key.quiet_at])
        for name in list(
            islice(self._keys, min(len(changed), max(0, len(self._keys) - _KEYS_MAX)))
        ):
            if type(name) is int and not self._keys[name].open:
                del self._keys[name]
                self._dropped_below = max(self._dropped_below, name + 1)
        return None

    def _is_broken(self, state: State, calls: Sequence[Call]) -> bool:
        if state != self._model.init():
            write = Op(process=NEMESIS, type="invoke", f="write")
            first = Call(number=0, begin=-2, end=-1, action=("write", state), invoke=write)
            calls = renumbered([first, *calls])
        return decide(calls, self._model, "auto", _UNLIMITED, STEPS_FIRST).verdict == INVALID


def _forget(key: _Key, past: Sequence[Call]) -> None:
    """Discard the calls from before the key was last quiet, if its state at that point is known."""
    ended = [call for call in past if not call.crashed]
    changes = [call for call in ended if call.action[0] not in OBSERVING]
    last_change_end = max((call.end for call in changes), default=-1)
    reads = [
        call for call in ended if call.action[0] == "read" and call.begin > last_change_end
    ]
    if reads:
        key.state = reads[-1].action[1]
    elif changes:
        *others, last = changes
        if last.action[0] == "append" or any(call.end > last.begin for call in others):
            return
        key.state = last.action[-1]
    crashed_begins = {call.begin for call in past if call.crashed}
    key.operations = {
        index: operation
        for index, operation in key.operations.items()
        if index > key.quiet_at or index in crashed_begins
    }
