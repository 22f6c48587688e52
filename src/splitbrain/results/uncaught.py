"""Uncaught exceptions of a run: bugs of clients, faults and background tasks that spare the history.

After such an exception an operation has an unknown outcome, or a fault is missing, and the run goes on.
No checker can object to that, so the verdict may be *valid*.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from splitbrain.checkers.unhandled import error_class, is_mistake
from splitbrain.contracts.testbed import UNCAUGHT
from splitbrain.history.op import Op


def uncaught_exceptions(
    history: Iterable[Op], events: Iterable[Mapping[str, Any]]
) -> list[str]:
    """A line for each, the earliest first; errors of the network and of drivers are none.

    >>> ops = [
    ...     Op(time_ns=1, process=0, type="info", f="read", error="TimeoutError"),
    ...     Op(time_ns=3, process=1, type="info", f="read", error="KeyError: 'value'"),
    ... ]
    >>> uncaught_exceptions(ops, [{"time_ns": 2, "kind": UNCAUGHT, "text": "IndexError in gc.round"}])
    ['IndexError in gc.round', "KeyError: 'value' in the operation read"]
    """
    in_operations = [
        (op.time_ns, f"{op.error} in the operation {op.f}")
        for op in history
        if op.error and is_mistake(error_class(op.error) or "")
    ]
    return [text for _, text in sorted([*in_operations, *background_exceptions(events)])]


def background_exceptions(events: Iterable[Mapping[str, Any]]) -> list[tuple[int, str]]:
    """Time and text of the exceptions outside of operations, which only a simulation records."""
    return [
        (event["time_ns"], str(event.get("text")))
        for event in events
        if event.get("kind") == UNCAUGHT and isinstance(event.get("time_ns"), int)
    ]
