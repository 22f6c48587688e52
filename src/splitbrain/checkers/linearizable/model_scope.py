"""The scope of a linearizability checker, which depends on its model."""

from __future__ import annotations

from typing import Any

from splitbrain.checkers.linearizable.model import Register
from splitbrain.checkers.scope import CheckerScope, Split, is_split_by_key


def scope_by_model(checker: Any) -> CheckerScope:
    """Return the scope of a ``LinearizableChecker``.

    Every prefix of a linearizable history is linearizable, because its open operations may take
    effect or not.
    """
    model = checker.model
    split: Split = "whole"
    if checker.order is None and not checker.witness:  # these apply to the history as a whole
        if type(model) is Register:
            split = "register"
        elif is_split_by_key(getattr(model, "inner", model)):
            split = "key"
    registers = model if model.family == "register" else None
    return CheckerScope(split=split, prefixes=True, registers=registers)
