"""Observes what becomes of a driver's error. This runs in the process of the tests."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import mmap
import re
import sys
import threading
import traceback
from collections.abc import Iterable, Iterator
from types import CodeType, FrameType
from typing import Any, Final

from splitbrain.campaigns.sweep.suite.messages import Reaction
from splitbrain.campaigns.sweep.suite.project import Origin, Project

_CONNECTION_ERRORS: Final = (ConnectionError, EOFError)
"""No fault delays a call, so a ``TimeoutError`` shows that the code has waited in vain."""
_ASYNCIO: Final = asyncio.__path__[0]
_MISTAKES: Final = (
    AttributeError,
    IndexError,
    KeyError,
    NameError,
    TypeError,
    UnboundLocalError,
)
"""Such an exception is a bug, even if it occurs while a driver's error is being handled."""
_SERVER_ERROR: Final = re.compile(r"(?=.*\b50[0-4]\b).*\b(20[0-4]|30[1-8])\b")
"""Matches the first line of an assertion that compares such an HTTP status with a successful one."""
_CONTAINERS: Final = (list, tuple, set, frozenset)


class Reactions:
    """A test may catch the error that has reached it, and then fail in another way."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._make_record = logging.getLogRecordFactory()
        logging.setLogRecordFactory(self._note_record)
        self._flags = mmap.mmap(-1, len(Reaction._fields))  # forked processes share them
        self._is_tracing = False
        self._catcher: tuple[int, CodeType] | None = None
        """Identifies a frame, because a reference would keep its variables alive."""
        # Python 3.11 cannot begin to trace a thread that is already running.
        threading.settrace(self._trace_call)

    def so_far(self) -> Reaction:
        return Reaction(*map(bool, self._flags[:]))

    def _note(self, field: str) -> None:
        self._flags[Reaction._fields.index(field)] = True

    def is_driver_error(self, error: BaseException) -> bool:
        """Whether an exception is, contains or was caused by that of a failed call."""
        for cause in _with_causes(error):
            if isinstance(cause, _CONNECTION_ERRORS):
                return True
            name = type(cause).__module__
            file = getattr(sys.modules.get(name), "__file__", None)
            if file and self._project.is_driver(name, file):
                return True
        return False

    def is_giving_up(self, error: BaseException) -> bool:
        """Whether the code that caught a driver's error has reported it in its own way."""
        if isinstance(error, AssertionError):
            return self.so_far().has_reached_project and bool(_SERVER_ERROR.match(str(error)))
        frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
        is_from_catcher = any((id(frame), frame.f_code) == self._catcher for frame in frames)
        return is_from_catcher and type(error) not in _MISTAKES

    def begin(self) -> None:
        """Call this when the fault is injected. Earlier errors are not its effects."""
        self._flags[:] = bytes(len(self._flags))
        self._catcher = None

    def _note_record(self, *arguments: Any, **keywords: Any) -> logging.LogRecord:
        record = self._make_record(*arguments, **keywords)
        error = sys.exception()
        if error and record.levelno >= logging.WARNING and self.is_driver_error(error):
            self._note("is_logged")
        return record

    @contextlib.contextmanager
    def tracing(self) -> Iterator[None]:
        """Trace exceptions, also in the threads of fixtures."""
        previous = sys.gettrace()
        sys.settrace(self._trace_call)
        self._is_tracing = True
        try:
            yield
        finally:
            self._is_tracing = False
            sys.settrace(previous)

    def _trace_call(self, frame: FrameType, _event: str, _argument: object) -> Any:
        """A library that a test calls, such as a test client, acts for it. An event loop does not."""
        if not self._is_tracing:
            return None
        origin = self._origin(frame)
        if origin == "project":
            frame.f_trace_lines = False
            return self._trace_project
        if origin != "test":
            is_called_by_test = frame.f_back and frame.f_back.f_trace == self._trace_test
            is_loop = frame.f_code.co_filename.startswith(_ASYNCIO)
            if is_loop or not is_called_by_test:
                return None
        frame.f_trace_lines = False
        return self._trace_test

    def _trace_project(self, frame: FrameType, event: str, argument: Any) -> Any:
        if event == "exception" and self.is_driver_error(argument[1]):
            self._note("has_reached_project")
            self._catcher = id(frame), frame.f_code
        return self._trace_project

    def _trace_test(self, frame: FrameType, event: str, argument: Any) -> Any:
        if event != "exception" or not self.is_driver_error(argument[1]):
            return self._trace_test
        if self._includes_project(traceback.walk_tb(argument[2])):
            is_callback = self._includes_project(traceback.walk_stack(frame))
            is_test = self._origin(frame) == "test" and not is_callback
            self._note("has_reached_test" if is_test else "has_left_project")
        return self._trace_test

    def _includes_project(self, frames: Iterable[tuple[FrameType, int]]) -> bool:
        return any(self._origin(frame) == "project" for frame, _ in frames)

    def _origin(self, frame: FrameType) -> Origin:
        return self._project.origin(frame.f_code.co_filename)


def _with_causes(error: BaseException) -> list[BaseException]:
    found = [error]
    for each in found:
        for other in _related(each):
            if isinstance(other, BaseException) and not any(other is old for old in found):
                found.append(other)
    return found


def _related(error: BaseException) -> Iterator[object]:
    """A project's own exception may keep its causes in an argument or an attribute."""
    yield error.__cause__
    if type(error) not in _MISTAKES:
        yield error.__context__
    for value in (*error.args, *vars(error).values()):
        yield from value if type(value) in _CONTAINERS else (value,)
