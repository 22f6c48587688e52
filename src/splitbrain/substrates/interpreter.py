"""Checks that this Python installation can start and supervise helper processes."""

from __future__ import annotations

import os
import sys

from splitbrain.env.platforms import is_linux
from splitbrain.substrates.tools.syscalls import pidfd_open


def interpreter_problem() -> str:
    """Return what is wrong with this Python installation and the remedy, or an empty string."""
    if not os.access(sys.executable, os.X_OK):
        return (
            f"this user cannot execute {os.path.realpath(sys.executable)}. Install splitbrain "
            "with a Python that this user can access"
        )
    if not is_linux():
        return ""
    try:
        os.close(pidfd_open(os.getpid()))
    except OSError as error:
        return (
            f"the system call pidfd_open failed ({error.strerror}). Use Linux 5.3 or newer, "
            "outside any sandbox that forbids this call"
        )
    return ""
