"""``always`` and ``sometimes``, which a service can keep in its production code."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable

OUTPUT_VARIABLE = "ANTITHESIS_SDK_LOCAL_OUTPUT"
"""Names the file to which a real node writes its assertions, in the format of Antithesis's SDKs."""

_output = os.environ.get(OUTPUT_VARIABLE, "")
_written: set[tuple[str, str, bool]] = set()


def _write(function: str, name: str, is_true: bool) -> None:
    """Append the first true and the first false outcome of each assertion to the file."""
    outcome = function, name, is_true
    if outcome in _written:
        return
    _written.add(outcome)
    import json  # a simulated process must not import more than its program does

    caller = sys._getframe(2)
    assertion = {
        "message": str(name),
        "assert_type": function,
        "hit": True,
        "must_hit": function == "sometimes",
        "condition": is_true,
        "location": {"file": caller.f_code.co_filename, "begin_line": caller.f_lineno},
    }
    line = json.dumps({"antithesis_assert": assertion}) + "\n"
    try:
        with open(_output, "ab", buffering=0) as file:
            file.write(line.encode())
    except OSError as error:
        sys.stderr.write(f"splitbrain: cannot record {function}({name!r}): {error}\n")


report: Callable[[str, str, bool], None] | None = _write if _output else None
"""In a node of a test, receives the function's name, the assertion's name and its outcome."""


def always(condition: object, name: str) -> None:
    """State an invariant of your service. A test fails if it is ever false.

    The failure names the invariant, the node and the line. The service continues to run. Outside a
    test, this function does nothing.

    Args:
        condition: the value that must be true.
        name: a short name for the invariant, such as ``"commit-index-never-decreases"``.
    """
    if report is not None:
        report("always", name, bool(condition))


def sometimes(condition: object, name: str) -> None:
    """Mark a rare state of your service as a coverage point.

    A hunt lists the points at which the condition was never true. A simulated hunt also favors the
    run configurations in which it was. Outside a test, this function does nothing.

    Args:
        condition: whether the service is in that state now.
        name: a short name for the state, such as ``"log-truncated"``.
    """
    if report is not None:
        report("sometimes", name, bool(condition))
