"""The model of a key-value store whose puts are conditional on a version, as in MIT's 6.5840."""

from __future__ import annotations

from typing import Any, cast

from splitbrain.checkers.linearizable.checker import file_checker
from splitbrain.checkers.linearizable.model import (
    Action,
    State,
    is_acknowledgement,
    require_no_argument,
    succeeded,
    unusable,
)
from splitbrain.checkers.linearizable.sequential_object import ANY, BundledObject
from splitbrain.checkers.result_text import show
from splitbrain.history.conditions import MAYBE, NO_KEY, REPLIES, VERSIONED_KV, WRONG_VERSION
from splitbrain.history.failed_cas import is_mismatch
from splitbrain.history.history import History
from splitbrain.history.op import Op


class VersionedKv(BundledObject):
    """One value and version per key. A put requires the current version, and increments it.

    The state is ``(value, version)``, and an absent key has version 0. In an action, the version
    None matches any version.
    """

    name = VERSIONED_KV
    functions = ("get", "put", "read", "write")
    observing = ("get", "read")
    initial = (None, 0)

    def __init__(self) -> None:  # without the option --initial
        super().__init__()

    def action(self, invoke: Op, completion: Op | None) -> Action | None:
        if completion is not None and is_mismatch(completion) and invoke.f in ("put", "write"):
            return invoke.f, self._entry(invoke), WRONG_VERSION
        if super().action(invoke, completion) is None:
            return None
        if completion is None or completion.type != "ok":
            return invoke.f, self._entry(invoke), ANY
        if invoke.f in self.observing:
            is_absent = completion.value is None
            return invoke.f, None, self.initial if is_absent else self._entry(completion)
        reply = completion.value if completion.value in REPLIES else "OK"
        return invoke.f, self._entry(invoke), reply

    def _entry(self, op: Op) -> tuple[Any, int | None]:
        entry = op.value
        is_entry = isinstance(entry, dict) and entry.keys() == {"value", "version"}
        if not is_entry or type(entry["version"]) not in (int, type(None)):
            remedy = (
                'expected a map such as {"value": "a", "version": 1}. If the version is a '
                "separate field, add --field version=FIELD"
            )
            raise unusable(op, self.name, remedy)
        return self.as_value(entry["value"]), entry["version"]

    def step(self, state: State, action: Action) -> State | None:
        f, argument, result = action
        value, version = cast(tuple[Any, int], state)
        if f in self.observing:
            return state if result in (state, (value, None)) else None
        new_value, expected = argument
        if expected in (None, version):
            return None if result in (WRONG_VERSION, NO_KEY) else (new_value, version + 1)
        is_declined = result in (WRONG_VERSION, MAYBE) or (result == NO_KEY and version == 0)
        return state if is_declined else None

    def describe(self, action: Action) -> str:
        f, argument, result = action
        value, version = result if f in self.observing else argument
        entry = show(value) if version is None else f"{show(value)} at version {version}"
        if f in self.observing:
            return f"{f} -> {entry}"
        return f"{f} {entry}" if result is ANY else f"{f} {entry} -> {result}"

    def observes(self, action: Action) -> bool:
        return action[2] not in (ANY, MAYBE)

    def for_file(self, history: History) -> VersionedKv:
        for invoke, end in succeeded(history):
            if invoke.f in self.observing:
                require_no_argument(invoke, end, self.name)
            elif end.value not in REPLIES and not is_acknowledgement(invoke, end):
                raise unusable(
                    end, self.name, f"a put must return OK, {', '.join(REPLIES)} or nil"
                )
        return self


FILE_MODELS = {VERSIONED_KV: file_checker(VersionedKv, VersionedKv.__doc__)}
