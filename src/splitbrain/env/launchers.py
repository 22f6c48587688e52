"""How a *launcher*, the code of splitbrain that starts a server on a node, reports its own failure.

The node exits in either case. The launcher therefore logs a line that starts with ``FAILED``, and the
run is unknown instead of invalid. This module is copied to nodes, so it must use only the standard
library of Python 3.9.
"""

from __future__ import annotations

import sys
from types import TracebackType

FAILED = "-- splitbrain's launcher failed: "
"""Histories quote this text, so it is frozen."""

SHELL_TRAP = f"""trap 'code=$?; [ $code = 0 ] || echo "$failed$code"' EXIT
failed="{FAILED}its script exited with status \""""
"""The start of a shell script that execs a server. ``trap - EXIT`` blames an exit on the server."""


def report_failure(
    kind: type[BaseException], error: BaseException, traceback: TracebackType | None
) -> None:
    """Log an uncaught exception. A launcher installs this function as ``sys.excepthook``."""
    sys.__excepthook__(kind, error, traceback)
    message = str(error).partition("\n")[0]
    sys.stderr.write(f"{FAILED}{kind.__name__}: {message}\n")
