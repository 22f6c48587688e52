"""The seeded bugs of minitikv. Each bug is a subclass of the class that it breaks.

The correct code contains no switches for them. To add a bug, add a module to this package. The
module's docstring describes the bug. Its class declares the run that reproduces the bug and
overrides the method that it breaks.

    >>> from splitbrain.cluster.raft.core import Raft
    >>> with_bugs(Raft, ()).__name__, with_bugs(Raft, ("local-leader-read", "cas-retry")).__name__
    ('Raft', 'LocalLeaderRead')
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from importlib import import_module
from pkgutil import iter_modules
from typing import TYPE_CHECKING, TypeVar

from splitbrain.errors import UnknownName

if TYPE_CHECKING:  # a node without seeded bugs does not import them
    from splitbrain.cluster.bugs.base import SeededBug


C = TypeVar("C")


@cache
def all_bugs() -> dict[str, Sequence[type[SeededBug]]]:
    """Return the classes of each bug, keyed by bug name. The first class describes the bug."""
    bugs: dict[str, list[type[SeededBug]]] = {}
    for file in iter_modules(__path__):
        module = import_module(f"{__name__}.{file.name}")
        for value in vars(module).values():
            is_defined_here = getattr(value, "__module__", "") == module.__name__
            if is_defined_here and getattr(value, "name", ""):
                bugs.setdefault(value.name, []).append(value)
    return dict(bugs)


def with_bugs(correct: type[C], bugs: Sequence[str]) -> type[C]:
    """Return the class ``correct`` combined with the ``bugs`` that subclass it, in the given order.

    Raises:
        UnknownName: a bug name is unknown.
    """
    bug_classes: list[type[C]] = []
    for name in dict.fromkeys(bugs):
        if name not in all_bugs():
            raise UnknownName("bug", name, all_bugs())
        bug_classes += [bug for bug in all_bugs()[name] if issubclass(bug, correct)]
    if len(bug_classes) <= 1:
        return bug_classes[0] if bug_classes else correct
    return type("And".join(bug.__name__ for bug in bug_classes), tuple(bug_classes), {})
