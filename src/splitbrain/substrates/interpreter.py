"""Checks that this Python installation can start and supervise helper processes."""

from __future__ import annotations

import os
import sys


def interpreter_problem() -> str:
    """Return what is wrong with this Python installation and the remedy, or an empty string."""
    if sys.platform != "linux":
        return "this machine does not run Linux. Use --on sim or --on docker instead"
    if not os.access(sys.executable, os.X_OK):
        return (
            f"this user cannot execute {os.path.realpath(sys.executable)}. Install splitbrain "
            "with a Python that this user can access"
        )
    if not hasattr(os, "pidfd_open"):
        return (
            "this Python was built without os.pidfd_open, as conda's builds are. Install "
            "splitbrain with your distribution's Python"
        )
    return ""
