"""Connects the debugger of a simulated node to the terminal. See ``splitbrain.guest.debugger``.

A breakpoint is not part of the spec, because it does not change the test.
"""

from __future__ import annotations

import contextlib
import re
import sys
from collections.abc import Iterator
from contextvars import ContextVar
from decimal import Decimal
from importlib import import_module
from typing import Final

from splitbrain.errors import CannotError, RequestError

_SYNTAX: Final = re.compile(r"(.+)@(\d{1,9}(?:\.\d{1,9})?) ?s?", re.ASCII)
_LOG_ROUNDING_NS: Final = 500
"""Logs round times to microseconds, so a line can be this much earlier than its printed time."""

_active: Final[ContextVar[Breakpoint | None]] = ContextVar("breakpoint", default=None)


class DebuggerQuit(CannotError):
    """The user left the debugger without finishing the run."""


class Breakpoint:
    """A node, and the time from which it stops at the next line of the user's code.

    Args:
        text: the node and the seconds since the test began, such as ``n1@3.07``.

    Attributes:
        stopped_ns: when the debugger last stopped the node, or None if it never has.

    Raises:
        RequestError: the text is malformed.
    """

    def __init__(self, text: str) -> None:
        match = _SYNTAX.fullmatch(text)
        if match is None:
            raise RequestError(
                f"invalid value {text!r} for --pdb. Specify a node and the seconds since the "
                "test began, such as n1@3.07."
            )
        self.node: str = match[1]
        self.time_ns = int(Decimal(match[2]).scaleb(9))
        self.stopped_ns: int | None = None

    @contextlib.contextmanager
    def activated(self) -> Iterator[None]:
        """Apply the breakpoint to the simulations that start inside the block."""
        token = _active.set(self)
        try:
            yield
        finally:
            _active.reset(token)

    def is_due(self, time_ns: int) -> bool:
        """Return whether the node must stop if it runs at this time."""
        return self.stopped_ns is None and time_ns >= self.time_ns - _LOG_ROUNDING_NS

    def exchange(self, time_ns: int, action: str, output: str) -> str:
        """Print the debugger's output. For ``read``, return a line of input, or "" at its end."""
        if self.stopped_ns is None and sys.stdin.isatty():
            with contextlib.suppress(ImportError):
                import_module("readline")  # gives input() line editing and a history
        if time_ns != self.stopped_ns:
            self.stopped_ns = time_ns
            sys.stdout.write(f"node {self.node} stopped at {time_ns / 1e9:.6f} s\n")
        lines, newline, prompt = (
            output.rpartition("\n") if action == "read" else (output, "", "")
        )
        sys.stdout.write(lines + newline)
        sys.stdout.flush()
        try:
            return input(prompt) + "\n" if action == "read" else ""
        except EOFError:
            return ""


def breakpoint_on(node: str) -> Breakpoint | None:
    """Return the active breakpoint if it is on ``node``."""
    active = _active.get()
    return active if active is not None and active.node == node else None
