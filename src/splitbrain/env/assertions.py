"""``always`` and ``sometimes``, which a service can keep in its production code."""

from __future__ import annotations

from collections.abc import Callable

report: Callable[[str, str, bool], None] | None = None
"""In a simulated process, receives the function's name, the assertion's name and its outcome."""


def always(condition: object, name: str) -> None:
    """State an invariant of your service. A simulated test fails if it is ever false.

    The failure names the invariant, the node and the line. The service continues to run. Outside a
    simulated Python program, this function does nothing.

    Args:
        condition: the value that must be true.
        name: a short name for the invariant, such as ``"commit-index-never-decreases"``.
    """
    if report is not None:
        report("always", name, bool(condition))


def sometimes(condition: object, name: str) -> None:
    """Mark a rare state of your service as a coverage point.

    A hunt favors the run configurations in which the condition was true, and its page lists the
    points at which it never was. Outside a simulated Python program, this function does nothing.

    Args:
        condition: whether the service is in that state now.
        name: a short name for the state, such as ``"log-truncated"``.
    """
    if report is not None:
        report("sometimes", name, bool(condition))
