"""The machines and interpreters on which Python programs can be simulated."""

from __future__ import annotations

import platform
import sys
import sysconfig
from typing import Final

from splitbrain.env.platforms import require_platform
from splitbrain.errors import CannotError, Unsupported

_NEWEST: Final = (3, 15)
"""A later version may have new functions that bypass the simulation, or switch threads elsewhere."""


def _machine_problem() -> str | None:
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        return "that requires Linux on x86-64"
    return None


def _interpreter_problem() -> str | None:
    major, minor = sys.version_info[:2]
    if sys.implementation.name != "cpython":
        found = sys.implementation.name
    elif (major, minor) > _NEWEST:
        found = f"{major}.{minor}"
    elif sysconfig.get_config_var("Py_GIL_DISABLED"):
        found = "a free-threaded build"
    else:
        return None
    return f"that requires CPython 3.11 to {_NEWEST[0]}.{_NEWEST[1]} with the GIL, not {found}"


def why_unsupported() -> str | None:
    """Return why Python programs cannot be simulated here, or None if they can."""
    return _machine_problem() or _interpreter_problem()


def require_support() -> None:
    """Check that Python programs can be simulated here.

    Raises:
        Unsupported: the machine cannot simulate them. pytest skips such a test.
        CannotError: the interpreter cannot simulate them. pytest fails such a test, so that an
            upgrade of Python does not disable it unnoticed.
    """
    require_platform("simulating Python programs")
    if problem := _machine_problem():
        raise Unsupported(f"cannot simulate Python programs here: {problem}. Use --on local.")
    if problem := _interpreter_problem():
        raise CannotError(
            f"cannot simulate Python programs here: {problem}. Use such a Python, or --on local."
        )
