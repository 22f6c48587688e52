"""Seeded bugs of the bundled cluster: each is a subclass of the class that it breaks.

The correct code contains no switch for them.  To add a bug, add its file to this folder: the module's
docstring describes it, and its class says what reveals it and overrides the method that it breaks.

    >>> from splitbrain.cluster.raft.core import Raft
    >>> with_bugs(Raft, ()).__name__, with_bugs(Raft, ("local-leader-read", "cas-retry")).__name__
    ('Raft', 'LocalLeaderRead')
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from pkgutil import iter_modules
from typing import TYPE_CHECKING, TypeVar

from splitbrain.errors import UnknownName

if TYPE_CHECKING:  # a node without bugs loads none
    from splitbrain.cluster.bugs.base import SeededBug


C = TypeVar("C")


@cache
def all_bugs() -> Mapping[str, Sequence[type[SeededBug]]]:
    """The classes of each bug, by its name; the first one describes it."""
    bugs: dict[str, list[type[SeededBug]]] = {}
    for file in iter_modules(__path__):
        module = import_module(f"{__name__}.{file.name}")
        for value in vars(module).values():
            is_defined_here = getattr(value, "__module__", "") == module.__name__
            if is_defined_here and getattr(value, "name", ""):
                bugs.setdefault(value.name, []).append(value)
    return bugs


def with_bugs(correct: type[C], bugs: Sequence[str]) -> type[C]:
    """``correct`` with those of ``bugs`` that are its subclasses, in the order of ``bugs``.

    Raises:
        UnknownName: there is no such bug.
    """
    bug_classes: list[type[C]] = []
    for name in dict.fromkeys(bugs):
        if name not in all_bugs():
            raise UnknownName("bug", name, all_bugs())
        bug_classes += [bug for bug in all_bugs()[name] if issubclass(bug, correct)]
    if len(bug_classes) <= 1:
        return bug_classes[0] if bug_classes else correct
    return type("And".join(bug.__name__ for bug in bug_classes), tuple(bug_classes), {})
