"""Chooses how to split a history, from the scopes that its checkers have declared.

One split must suit every checker. Otherwise a checker would miss the anomalies whose operations lie
in different parts, so the history is checked as a whole instead.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.scope import Split, scope_of
from splitbrain.checkers.split.keys import KeyCheck
from splitbrain.checkers.split.objects import IdCheck, ObjectCheck, ResultCheck
from splitbrain.checkers.split.parts import SplitCheck
from splitbrain.checkers.split.rounds import RoundCheck
from splitbrain.checkers.verdict import Checker
from splitbrain.history.excerpt import Unsplittable

_FOR_ONE_CHECKER: Final[Mapping[Split, type[SplitCheck]]] = {
    "register": KeyCheck,
    "result": ResultCheck,
    "unique-result": IdCheck,
}


def kind_for(checkers: Mapping[str, Checker], options: Mapping[str, Any]) -> type[SplitCheck]:
    """Return the check for these checkers, or raise Unsplittable."""
    if options.keys() & {"order", "witness"}:
        raise Unsplittable("--order and --witness need all of it")
    splits = [scope_of(checker).split for checker in checkers.values()]
    for name, split in zip(checkers, splits, strict=True):
        if split == "whole":
            raise Unsplittable(f"the checker {name} needs all of it at once")
    if len(splits) == 1 and splits[0] in _FOR_ONE_CHECKER:
        return _FOR_ONE_CHECKER[splits[0]]
    if splits and splits[0] == "round" and RoundCheck.supports(checkers, options):
        return RoundCheck
    if splits and set(splits) <= {"key", "register"}:
        return ObjectCheck
    raise Unsplittable("its checkers have no parts in common")
