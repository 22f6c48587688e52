"""Stops in ``pdb`` at the next line of the user's code, in whichever thread runs it.

The debugger's input and output go through the simulator, which has the terminal. The process is
held meanwhile, so virtual time does not pass. The other side is ``substrates.sim.python.debugging``.
"""

from __future__ import annotations

import contextlib
import io
import os
import sys
from collections.abc import Iterator
from types import CodeType, FrameType, ModuleType
from typing import Any, Final

from greenlet import getcurrent

from splitbrain.guest import channel, coverage, scheduler
from splitbrain.guest.scheduler import state

_OWN_FILES: Final = f"{os.path.dirname(__file__)}/"
_CACHES: Final = (
    ("linecache", "cache"),
    ("re", "_cache"),
    ("re", "_cache2"),
    ("sys", "path_importer_cache"),
)

_private_modules: Final[dict[str, ModuleType]] = {}
_originals: Final[dict[str, str]] = {}
"""The user's own path for each source file that was copied to the node."""


class _Terminal(io.TextIOBase):
    """The terminal of ``splitbrain replay``. Output is sent with the next request."""

    def __init__(self) -> None:
        self._output: list[str] = []

    def write(self, text: str) -> int:
        self._output.append(text)
        return len(text)

    def readline(self, size: int = -1) -> str:  # type: ignore[override]
        return str(self.request("read"))

    def request(self, action: str) -> Any:
        """Exchange a message without sending the program's effects, whose timing must not change."""
        output, self._output = "".join(self._output), []
        pending = channel.effects[:]
        channel.effects.clear()
        answer = scheduler.call("debugger", action, output)
        channel.effects[:0] = pending
        return answer


@contextlib.contextmanager
def _private_caches() -> Iterator[None]:
    """Hide the modules, source lines and patterns that the debugger loads from the program.

    Finding them cached would save the program some calls, and each call can stall a thread.
    """
    caches = [vars(sys.modules[module]).get(name, {}) for module, name in _CACHES]
    copies = [dict(cache) for cache in caches]
    modules = set(sys.modules)
    sys.modules.update(_private_modules | sys.modules)
    try:
        yield
    finally:
        for name in sys.modules.keys() - modules:
            _private_modules[name] = sys.modules.pop(name)
        for cache, copy in zip(caches, copies, strict=True):
            cache.clear()
            cache.update(copy)


@contextlib.contextmanager
def _frozen(terminal: _Terminal) -> Iterator[None]:
    """Run the debugger's code without affecting the program's clock or its thread schedule."""
    saved = state.now_ns, state.calls, state.can_switch, state.is_frozen
    streams, random_state = (sys.stdin, sys.stdout, sys.stderr), scheduler.random.getstate()
    state.can_switch, state.is_frozen = False, True
    sys.stdin = sys.stdout = sys.stderr = terminal
    try:
        with _private_caches():
            yield
    finally:
        sys.stdin, sys.stdout, sys.stderr = streams
        scheduler.random.setstate(random_state)
        state.now_ns, state.calls, state.can_switch, state.is_frozen = saved


def _is_own(frame: FrameType) -> bool:
    return frame.f_code.co_filename.startswith(_OWN_FILES)


def _is_users(frame: FrameType) -> bool:
    return coverage.is_user_file(frame.f_code.co_filename, frame.f_globals.get("__name__", ""))


def _trace_everywhere(function: Any) -> None:
    """Trace new calls, and the calls that are in progress in any thread."""
    tops = [sys._getframe(), *(thread.gr_frame for thread in scheduler.threads.values())]
    sys.settrace(function)
    frame: FrameType | None
    for frame in tops:
        while frame is not None:
            if not _is_own(frame):
                frame.f_trace = function
                _instrument(frame.f_code)
            frame = frame.f_back


def _instrument(code: CodeType) -> None:
    """Enable tracing in code that a suspended thread is executing.

    Since Python 3.12, ``settrace`` instruments only the running stack and future calls. Changing
    the local events of a code object also brings its other instrumentation up to date.
    """
    monitoring = getattr(sys, "monitoring", None)
    if monitoring is not None and monitoring.get_tool(monitoring.DEBUGGER_ID) is None:
        tool = monitoring.DEBUGGER_ID
        monitoring.use_tool_id(tool, "splitbrain")
        monitoring.set_local_events(tool, code, monitoring.events.PY_START)
        monitoring.set_local_events(tool, code, monitoring.events.NO_EVENTS)
        monitoring.free_tool_id(tool)


def _new_debugger(terminal: _Terminal) -> Any:
    """Import ``pdb``, which most processes never need, and create a debugger."""
    import pdb

    class Debugger(pdb.Pdb):
        """Steps within one thread, and hides the frames of the simulation."""

        thread: Any = None

        def canonic(self, filename: str) -> str:
            """Return the name under which a file is displayed, and its breakpoints are stored."""
            path = super().canonic(filename)
            return _originals.get(path, path)

        def stop_here(self, frame: FrameType) -> bool:
            return (
                getcurrent() is self.thread and not _is_own(frame) and super().stop_here(frame)
            )

        def get_stack(self, f: Any, t: Any) -> tuple[list[tuple[FrameType, int]], int]:
            stack = [entry for entry in super().get_stack(f, t)[0] if not _is_own(entry[0])]
            return stack, len(stack) - 1

        def interaction(self, frame: FrameType | None, traceback: Any) -> None:
            self.thread = getcurrent()
            with _frozen(terminal):
                super().interaction(frame, None)
                terminal.request("write")

        def set_quit(self) -> None:
            terminal.request("quit")

        def do_run(self, arg: str) -> None:
            """The debugger cannot restart a simulated node. Start the replay again instead."""
            self.error("cannot restart a simulated node. Start the replay again instead.")

        do_restart = do_run

    stream: Any = terminal
    return Debugger(stdin=stream, stdout=stream, nosigint=True, readrc=False)


def _wait_for_users_code(frame: FrameType, event: str, _: Any) -> Any:
    if not _is_users(frame):
        return None
    if event != "line":
        return _wait_for_users_code
    terminal = _Terminal()
    with _frozen(terminal):
        debugger = _new_debugger(terminal)
        debugger.reset()
    bottom = frame
    while bottom.f_back is not None:
        bottom = bottom.f_back
    debugger.botframe, debugger.thread = bottom, getcurrent()
    debugger.set_step()
    _trace_everywhere(debugger.trace_dispatch)
    return debugger.trace_dispatch(frame, event, None)


def stop_at_next_line(originals: dict[str, str]) -> None:
    """Enter the debugger when any thread reaches a line of the user's code."""
    _originals.update(originals)
    _trace_everywhere(_wait_for_users_code)
