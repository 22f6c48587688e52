"""Group the unexpected exceptions of clients by class, with a count and an example for each.

A client reports a failure or an unknown outcome with a short code, such as ``no-leader`` or
``timeout``.  Any other exception makes the operation ``info``, and the history records the
exception's class:

    error                            class                 bug in the test?
    timeout: no answer               - (expected)
    ConnectionResetError: by peer    ConnectionResetError  no, an unclassified network error
    KeyError: 'value'                KeyError              yes, in the client
    no-client: KeyError: 'port'      KeyError              yes
    no-client: Definite: refused     - (expected)

A code such as ``SlowDown`` looks like a class, so its completion has the field ``declared``.

Each unexpected exception leaves the other checkers with an indeterminate operation, so they are
worth investigating.  An exception that Python raises for a programming error means that the *test*
is broken, not the system.

``stats`` is {"unhandled": [{"class", "count", "example", "op", "harness"}], "harness_problems": n},
with the most frequent class first.  ``op`` is the index of the first completion with that class,
and ``n`` is the number of operations that failed because of bugs in the test.  The verdict is
always valid, unless the option ``unhandled`` of ``check`` is ``fail``.
"""

from __future__ import annotations

import builtins
import re
from collections.abc import Mapping
from typing import Any, Final

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.result_text import because, counted, step
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.verdict import INVALID, VALID, Anomaly, CheckSettings, Result
from splitbrain.history.excerpt import overview_of
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

MISTAKE: Final = "mistake"
"""The ``ext`` field that describes an error caused by a plugin's bug, with its file and line."""
DECLARED: Final = "declared"
"""The ``ext`` field that marks an error as a client's own code, although it looks like a class."""

EXAMPLE_MAX: Final = 300
_CODE: Final = re.compile(r"[a-z0-9][a-z0-9-]*")
_CLASS: Final = re.compile(r"[A-Za-z_][\w.]*")
_EXPECTED_CLASSES: Final = frozenset({"Definite", "Undetermined"})
_ENVIRONMENT_ERRORS: Final = (OSError, EOFError, TimeoutError, MemoryError, UnicodeDecodeError)
"""Built-in exceptions that are caused by the environment, not by a bug."""


class UnhandledChecker:
    """Groups the unexpected exceptions of clients by class."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        groups: dict[str, list[Op]] = {}
        for op in history:
            failed = op.process != NEMESIS and op.type in ("fail", "info")
            name = exception_class(op) if failed else None
            if name is not None:
                groups.setdefault(name, []).append(op)
        rows: list[dict[str, Any]] = [
            {
                "class": name,
                "count": len(ops),
                "example": str((ops[0].ext or {}).get(MISTAKE) or ops[0].error)[:EXAMPLE_MAX],
                "op": ops[0].index,
                "harness": is_mistake(name) or MISTAKE in (ops[0].ext or {}),
            }
            for name, ops in groups.items()
        ]
        if overview := overview_of(history):
            for row in rows:
                counts = overview.counts.items()
                total = sum(
                    n for category, n in counts if error_class(category.error) == row["class"]
                )
                row["count"] = max(row["count"], total)
        rows.sort(key=lambda group: (-group["count"], group["class"]))
        mistakes = sum(group["count"] for group in rows if group["harness"])
        stats = {"unhandled": rows, "harness_problems": mistakes}
        summary = "no unexpected errors"
        if rows:
            total = sum(row["count"] for row in rows)
            summary = f"{counted(total, 'unexpected error')}, most often {rows[0]['class']}"
        if mistakes:
            summary += f"; {mistakes} caused by bugs in the test itself"
        is_failure = rows and CheckSettings.of(options).unhandled == "fail"
        return Result.of(
            INVALID if is_failure else VALID,
            Statement(headline=summary, is_routine=True),
            anomalies=tuple(_anomaly(row, groups[row["class"]][0]) for row in rows)
            if is_failure
            else (),
            stats=stats,
        )


def exception_class(op: Op) -> str | None:
    """Return the class of the unexpected exception that ended an operation, if there was one."""
    is_declared = op.ext is not None and op.ext.get(DECLARED) is True
    return error_class(op.error) if op.error and not is_declared else None


def error_class(error: str) -> str | None:
    """Return the exception class named in an error, or None if the error is an expected code.

    >>> error_class("KeyError: 'value'"), error_class("no-leader: by n1")
    ('KeyError', None)
    >>> error_class("no-client: psycopg.OperationalError: refused")
    'psycopg.OperationalError'
    """
    code, _, rest = error.partition(":")
    code = code.strip()
    if code == "no-client":
        return error_class(rest.strip()) if rest.strip() else None
    if not code or _CODE.fullmatch(code) or code in _EXPECTED_CLASSES:
        return None
    return code if _CLASS.fullmatch(code) else "other"


def is_mistake(name: str) -> bool:
    """Return whether Python raises this exception class for programming errors.

    >>> is_mistake("KeyError"), is_mistake("ConnectionResetError"), is_mistake("RpcError")
    (True, False, False)
    """
    kind = getattr(builtins, name, None)
    return (
        isinstance(kind, type)
        and issubclass(kind, Exception)
        and not issubclass(kind, _ENVIRONMENT_ERRORS)
    )


def _anomaly(group: Mapping[str, Any], first: Op) -> Anomaly:
    text = (
        f"the client does not handle {group['class']}, which was raised "
        f"{counted(group['count'], 'time')}"
    )
    return Anomaly(
        kind="unhandled-error",
        explanation=f"{text}. The first error was: {group['example']}",
        ops=(group["op"],),
        steps=(
            step(first, f"process {first.process}'s {first.f} raised {group['example']}"),
            because(text),
        ),
    )


CHECKERS = {"unhandled": UnhandledChecker}
