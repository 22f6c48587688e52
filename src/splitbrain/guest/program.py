"""Runs a program in the main thread, as the ``python`` command would."""

from __future__ import annotations

import atexit
import builtins
import os
import sys
from types import ModuleType, TracebackType
from typing import Any, Final

from splitbrain.guest import companion, coverage, descriptors, escapes, file_objects, scheduler
from splitbrain.guest.descriptors import Description, PipeReader
from splitbrain.guest.patching import replace

_STARTUP_S: Final = (0.02, 0.2)
"""The range of the time that the interpreter takes to start."""


class _Log(Description):
    """Standard output or standard error. Each line is sent to the node's log."""

    file_type = descriptors.PipeWriter.file_type

    def __init__(self) -> None:
        super().__init__()
        self._rest = b""

    def events(self) -> int:
        return 4  # POLLOUT

    def write(self, data: bytes) -> int:
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            scheduler.offer("log", "log", line)
        return len(data)

    def close(self) -> None:
        if self._rest:
            self.write(b"\n")


def open_standard_streams() -> None:
    """Replace the standard streams with an empty input and the log. Output is line-buffered."""
    for fd, description in enumerate((PipeReader(), _Log(), _Log())):
        descriptors.open_descriptor(description, fd)
    for fd, name in enumerate(("stdin", "stdout", "stderr")):
        errors = "backslashreplace" if name == "stderr" else "strict"
        stream = file_objects.open_file(
            fd, "w" if fd else "r", 1, "utf-8", errors, closefd=False
        )
        replace(sys, **{name: stream, f"__{name}__": stream})


def _execute(kind: str, target: str, arguments: list[str]) -> None:
    main = sys.modules["__main__"] = ModuleType("__main__")
    replace(main, __builtins__=builtins)
    if kind == "module":
        import runpy

        sys.argv = ["-m", *arguments]
        sys.path.insert(0, os.getcwd())
        vars(runpy)["_run_module_as_main"](target)
    elif kind == "code":
        sys.argv = ["-c", *arguments]
        sys.path.insert(0, "")
        exec(compile(target, "<string>", "exec", dont_inherit=True), vars(main))  # noqa: S102
    else:
        sys.argv = [target, *arguments]
        sys.path.insert(0, os.path.dirname(target))
        replace(main, __file__=target)
        with open(target, "rb") as file:
            code = coverage.compile_file(target, "", file.read())
        exec(code, vars(main))  # noqa: S102


def _visible_frames(error: BaseException) -> TracebackType | None:
    """Return an exception's traceback without the frames that real Python would not show.

    A simulated system call is hidden only if it raised OSError. Other errors may be its own bugs.
    """
    hidden = f"{os.path.dirname(__file__)}/" if isinstance(error, OSError) else __file__
    entries, entry = [], error.__traceback__
    while entry is not None:
        if not entry.tb_frame.f_code.co_filename.startswith(hidden):
            entries.append(entry)
        entry = entry.tb_next
    visible = None
    for entry in reversed(entries):
        entry.tb_next, visible = visible, entry
    return visible


def _report(error: BaseException) -> str:
    """Print an uncaught exception's traceback, and return a summary of one line."""
    import traceback

    frames = _visible_frames(error)
    sys.excepthook(type(error), error.with_traceback(frames), frames)
    stack = traceback.extract_tb(frames)
    location = ""
    if stack:
        last = next(
            (frame for frame in stack[::-1] if coverage.is_user_file(frame.filename)), stack[-1]
        )
        location = f" ({os.path.basename(last.filename)}:{last.lineno} in {last.name})"
    text = " ".join(str(error).split())
    return f"{type(error).__name__}{': ' + text if text else ''}{location}"


def run(kind: str, target: str, arguments: list[str]) -> None:
    """Run a ``script``, a ``module`` or ``code``, and then end the process."""
    import threading

    shortest, longest = _STARTUP_S
    delay_s = shortest + (longest - shortest) * scheduler.random.random()
    scheduler.wait((), scheduler.deadline_after(delay_s))
    has_companion = companion.start()
    status: Any = 0
    reason = ""
    try:
        _execute(kind, target, arguments)
    except SystemExit as request:
        status = request.code or 0
        if not isinstance(status, int):
            sys.stderr.write(f"{status}\n")
            status = 1
    except BaseException as error:  # noqa: BLE001 - reported as CPython does
        status, reason = 1, _report(error)
    vars(threading)["_shutdown"]()
    atexit._run_exitfuncs()
    file_objects.flush_all()
    if has_companion:
        companion.drain()
    for fd in (1, 2):
        if isinstance(log := descriptors.table.get(fd), _Log):
            log.close()
    escapes.exit_process(status, reason)
