"""Observes what becomes of a driver's error. This runs in the process of the tests."""

from __future__ import annotations

import asyncio
import contextlib
import dis
import inspect
import logging
import mmap
import re
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from types import FrameType, TracebackType
from typing import Any, Final
from urllib.parse import unquote_plus

from splitbrain.sweeps.suite.messages import Reaction
from splitbrain.sweeps.suite.project import Origin, Project

_CONNECTION_ERRORS: Final = (ConnectionError, EOFError)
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
_PHRASE: Final = re.compile(r"[A-Za-z]+(?: [A-Za-z]+){2,}")
_CONTAINERS: Final = (list, tuple, set, frozenset)
_CHILD_EXIT: Final = subprocess.Popen._handle_exitstatus.__code__  # type: ignore[attr-defined]


class Reactions:
    """A test may catch the error that has reached it, and then fail in another way."""

    def __init__(self, project: Project) -> None:
        self._project = project
        self._make_record = logging.getLogRecordFactory()
        logging.setLogRecordFactory(self._note_record)
        self._flags = mmap.mmap(-1, len(Reaction._fields))  # forked processes share them
        self._is_tracing = False
        self._has_fault = False
        self._later_frames: set[int] = set()
        """The IDs of the project's frames that have begun since the test continued."""
        self._has_later_server_error = False
        self._is_redirected = False
        self._responded_ns = 0
        self._first_error: BaseException | None = None
        self._catcher: int | None = None
        """The ID of the latest frame of the project that this error has reached, while that runs."""
        self._cleanups: set[int] = set()
        """The IDs of the frames that have begun while a caller was handling this error."""
        # Python 3.11 cannot begin to trace a thread that is already running.
        threading.settrace(self._trace_call)

    def so_far(self) -> Reaction:
        return Reaction._make(map(bool, self._flags[:]))._replace(
            responded_ns=self._responded_ns
        )

    def _has(self, field: str) -> bool:
        return bool(self._flags[Reaction._fields.index(field)])

    def _note(self, field: str, value: bool = True) -> None:
        self._flags[Reaction._fields.index(field)] = value

    def is_driver_error(self, error: BaseException) -> bool:
        """Whether an exception is, contains or was caused by that of a failed call."""
        causes = _with_causes(error, is_last=self._is_from_driver)
        return any(
            isinstance(cause, _CONNECTION_ERRORS) or self._is_from_driver(cause)
            for cause in causes
        )

    def is_report(self, error: BaseException) -> bool:
        """Whether it is a driver's error that has passed through the code which had the fault.

        A later call can fail on the broken connection, and its cause can be the swallowed error, as
        in Django. Without any exception of a driver, the project has closed the test's connection.
        """
        causes = _with_causes(error, is_last=self._is_from_driver)
        if not any(map(self._is_from_driver, causes)):
            return self.is_driver_error(error)
        return any(
            self._has_earlier_frame(cause.__traceback__)
            for cause in filter(self.is_driver_error, causes)
        )

    def _has_earlier_frame(self, trace: TracebackType | None) -> bool:
        """Whether a traceback includes project code that began before the test continued."""
        frames = traceback.walk_tb(trace)
        return self._includes_project(
            each for each in frames if id(each[0]) not in self._later_frames
        )

    def _is_from_driver(self, error: BaseException) -> bool:
        name = type(error).__module__
        file = getattr(sys.modules.get(name), "__file__", None)
        return file is not None and self._project.is_driver(name, file)

    def is_giving_up(self, error: BaseException) -> bool:
        """Whether the code that had the fault has reported it in its own way."""
        if isinstance(error, AssertionError):
            is_effect = self._has("has_reached_project") and not self._has_later_server_error
            return is_effect and bool(_SERVER_ERROR.match(str(error)))
        has_waited_in_vain = "Timeout" in type(error).__name__  # no fault delays a call
        if has_waited_in_vain or type(error) in _MISTAKES:
            return False
        return self._has_earlier_frame(error.__traceback__)

    def begin(self, *, has_fault: bool) -> None:
        """Call this again when the fault is injected. Earlier errors are not its effects."""
        self._flags[:] = bytes(len(self._flags))
        self._has_fault = has_fault
        self._later_frames.clear()
        self._cleanups.clear()
        self._has_later_server_error = False
        self._is_redirected = False
        self._responded_ns = 0
        self._first_error = self._catcher = None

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
            self._first_error = None  # its frames may keep a connection open
            sys.settrace(previous)

    def _trace_call(self, frame: FrameType, _event: str, _argument: object) -> Any:
        """A library that a test calls, such as a test client, acts for it. An event loop does not."""
        if not self._is_tracing:
            return None
        if frame.f_code is _CHILD_EXIT and frame.f_locals["sts"]:
            self._note_failed_child(frame)
        origin = self._origin(frame)
        is_called_by_test = (
            frame.f_back is not None and frame.f_back.f_trace == self._trace_test
        )
        if origin == "project" or (is_called_by_test and self._is_called_decorator(frame)):
            is_resumed = frame.f_trace is not None
            if self._has("has_test_continued") and not is_resumed:
                self._later_frames.add(id(frame))
            if self._first_error is not None and not is_resumed:
                self._note_beginning(frame)
            frame.f_trace_lines = False
            return self._trace_project
        if origin != "test":
            is_loop = frame.f_code.co_filename.startswith(_ASYNCIO)
            if is_loop or not is_called_by_test:
                return None
            frame.f_trace_lines = False
        return self._trace_test

    def _note_beginning(self, frame: FrameType) -> None:
        """Code that runs while the error propagates, such as a cleanup, does not swallow it."""
        handled = sys.exception()
        if handled is not None and self._stems_from_fault(handled):
            self._cleanups.add(id(frame))
        else:
            self._cleanups.discard(id(frame))

    def _stems_from_fault(self, error: BaseException) -> bool:
        causes = _with_causes(error, is_last=self._is_from_driver)
        return any(cause is self._first_error for cause in causes)

    def _is_called_decorator(self, frame: FrameType) -> bool:
        """A decorator of the function that a test calls handles errors on behalf of the project."""
        is_direct = frame.f_back is not None and self._origin(frame.f_back) == "test"
        return is_direct and self._project.is_decorator(frame)

    def _note_failed_child(self, innermost: FrameType) -> None:
        """A program's exit status takes the place of a driver's error."""
        for frame, _ in traceback.walk_stack(innermost):
            if self._origin(frame) == "project":
                self._note("has_reached_project")
                return
            if self._origin(frame) == "test":
                self._note("has_reached_test")
                return

    def _trace_project(self, frame: FrameType, event: str, argument: Any) -> Any:
        if event == "exception" and self.is_driver_error(argument[1]):
            self._note("has_reached_project")
            self._note_error(frame, argument[1])
        elif event == "return":
            self._note_response(frame, argument)
            if id(frame) == self._catcher:
                self._note_catcher_exit(frame, argument)
        return self._trace_project

    def _note_error(self, frame: FrameType, error: BaseException) -> None:
        """Follow the fault's own error, which the project may also keep and raise later."""
        if self._first_error is None:
            causes = _with_causes(error, is_last=self._is_from_driver)
            self._first_error = next(filter(self._is_from_driver, causes), error)
        if self._stems_from_fault(error) and id(frame) not in self._cleanups:
            self._catcher = id(frame)
            self._note("is_swallowed", False)
            self._note("has_returned_to_driver", False)

    def _note_catcher_exit(self, frame: FrameType, value: object) -> None:
        """Only the instruction distinguishes a return from an exception or a suspension."""
        instruction = dis.opname[frame.f_code.co_code[frame.f_lasti]]
        if instruction in ("YIELD_VALUE", "RESUME"):
            return
        self._catcher = None
        if instruction.startswith("RETURN_"):
            self._note("is_swallowed", not _is_failure(value))
        elif caller := frame.f_back:
            module, file = str(caller.f_globals.get("__name__")), caller.f_code.co_filename
            self._note("has_returned_to_driver", self._project.is_driver(module, file))

    def _trace_test(self, frame: FrameType, event: str, argument: Any) -> Any:
        if event == "line":
            is_pending = self._has_fault and not self._has("has_test_continued")
            if is_pending and not self._is_callback(frame):
                self._note("has_test_continued")
        elif event == "return":
            self._note_response(frame, argument)
        elif event == "exception":
            _, error, trace = argument
            if self.is_driver_error(error) and self._has_earlier_frame(trace):
                is_test = self._origin(frame) == "test" and not self._is_callback(frame)
                self._note("has_reached_test" if is_test else "has_left_project")
        return self._trace_test

    def _note_response(self, frame: FrameType, value: object) -> None:
        """Examine a value that a frame returns, if it goes to a test or to a library that it uses."""
        caller = frame.f_back
        is_for_test = caller is not None and caller.f_trace == self._trace_test
        status = _status_of(value) if is_for_test else None
        if status is None:
            return
        is_rejection = 400 <= status < 500
        if is_rejection and not self._has_fault:
            self._note("has_rejection")
        if not self._has("has_reached_project"):
            return
        if self._has("has_test_continued"):
            self._has_later_server_error |= status >= 500 and not self._has("has_server_error")
            return
        # The last response counts.
        self._note("has_server_error", status >= 500)
        self._note("has_success", status < 400)
        if self._has_fault:
            # After a redirect, the request with the fault has succeeded.
            self._note("has_rejection", is_rejection and not self._is_redirected)
            self._is_redirected |= 300 <= status < 400
            self._note("is_quoted", _has_message(value, self._first_error))
            if caller and self._origin(caller) == "test" and not self._is_callback(caller):
                self._note("has_test_continued")  # its line may make further requests
                self._responded_ns = time.monotonic_ns()

    def _is_callback(self, frame: FrameType) -> bool:
        return self._includes_project(traceback.walk_stack(frame))

    def _includes_project(self, frames: Iterable[tuple[FrameType, int]]) -> bool:
        return any(self._origin(frame) == "project" for frame, _ in frames)

    def _origin(self, frame: FrameType) -> Origin:
        return self._project.origin(frame.f_code.co_filename)


def _has_message(response: object, error: BaseException | None) -> bool:
    """Whether the body of a response quotes the longest phrase of an error, perhaps in a URL."""
    phrase = max(_PHRASE.findall(str(error).partition("\n")[0]), key=len, default="")
    if not phrase:
        return False
    for value in getattr(response, "__dict__", {}).values():
        for part in value if type(value) is list else (value,):
            if type(part) is bytes and phrase in unquote_plus(part.decode("latin-1")):
                return True
    return False


def _is_failure(value: object) -> bool:
    """Whether a function has returned a value that can report an error to its caller."""
    if value is False or issubclass(type(value), BaseException):
        return True
    return (_status_of(value) or 0) >= 400


def _status_of(value: object) -> int | None:
    """Only the attributes of a response are read, because any other property may make a call."""
    if inspect.getattr_static(value, "status_code", None) is not None:
        names = ["status_code"]
    else:
        names = ["status", "code"] if "Response" in type(value).__name__ else []
    for name in names:
        with contextlib.suppress(Exception):  # the response may be incomplete
            if 100 <= (status := getattr(value, name)) <= 599:
                return int(status)
    return None


def _with_causes(
    error: BaseException, is_last: Callable[[BaseException], bool]
) -> list[BaseException]:
    found = [error]
    for each in found:
        for other in () if is_last(each) else _related(each):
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
