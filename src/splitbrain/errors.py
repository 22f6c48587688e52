"""The exceptions of splitbrain, and functions that describe any exception in one line.

    SplitbrainError
    ├── RequestError        (exit 2)  the request is malformed, and the caller has to correct it
    │   ├── UnknownName               there is no workload, fault, system ... of that name
    │   ├── MalformedFile             a file does not have the expected format
    │   ├── BadOperation              an operation of a history cannot be checked
    │   ├── PluginError               a file given by --load has a mistake
    │   └── NewerStore                a run directory was written by a newer version
    ├── CannotError         (exit 4)  the request is well-formed, but impossible here
    │   ├── Unsupported               the substrate does not support a fault or feature
    │   │   └── NotInstalled          a program or package that a system needs is missing
    │   ├── NodeFailed                a node did not start
    │   └── HostError                 a port is taken, a disk is full, a permission is missing
    └── HarnessError        (exit 4)  the harness or a plugin broke its contract
        └── ReplyTooDeep    (exit 2)  a client or node program printed JSON that is nested too deeply

    Definite                          raised by a client: the operation certainly did not happen
    └── Undecodable                   it also returned stored data that is not a value: an anomaly
    Undetermined                      raised by a client: the operation may have happened, or still may
    NodeHalted                        raised in a node that has reached an armed fail point

The message of a ``SplitbrainError`` is one line that states what is wrong, where, and how to correct
it.  The command line prints it unchanged and exits with ``exit_code``.  Any other exception that ends a
command is described by ``report_unexpected``, and the exit code is 4.

This module imports only the standard library, because it also has to report a broken installation.
"""

from __future__ import annotations

import contextlib
import difflib
import os
import re
import sys
import traceback
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

# --- errors that end a command ------------------------------------------------------------------

_PLUGIN_TABLES = {
    "workload": "WORKLOADS",
    "system": "SYSTEMS",
    "fault": "NEMESES",
    "model": "MODELS",
    "option": "OPTIONS",
}
"""The tables in which a plugin file declares its entries, by kind."""


class SplitbrainError(Exception):
    """Base of all errors that are reported to the user as one line."""

    exit_code = 4

    @property
    def with_notes(self) -> str:
        """The message, with what was noted on the error, such as the run directory."""
        return "\n".join(
            [str(self), *(f"    {note}" for note in getattr(self, "__notes__", ()))]
        )


class RequestError(SplitbrainError):
    """The request is malformed; nothing was started."""

    exit_code = 2


class UnknownName(RequestError):
    """A name that is not in the catalog, with the most similar ones that are.

    ``loaded`` is for names that a plugin may define: the plugin files that were loaded.
    """

    def __init__(
        self, kind: str, name: str, known: Iterable[str], *, loaded: Sequence[str] | None = None
    ) -> None:
        names = sorted(known)
        near_names = difflib.get_close_matches(name, names, n=3, cutoff=0.5)
        hint = (
            f"did you mean {' or '.join(near_names)}?"
            if near_names
            else f"known: {', '.join(names)}"
        )
        is_misspelt = difflib.get_close_matches(name, names, n=1, cutoff=0.8)
        if loaded is not None and not is_misspelt:
            plugin_hint = f"{'' if near_names else '.'} If it is your own, "
            if not loaded:
                hint += f"{plugin_hint}name its file: --load FILE.py"
            elif kind in _PLUGIN_TABLES:
                hint += f"{plugin_hint}{_PLUGIN_TABLES[kind]} of its file has to name it"
        super().__init__(f"unknown {kind} {name!r}; {hint}")
        self.kind = kind
        self.name = name
        self.near = tuple(near_names)


class MalformedFile(RequestError):
    """A file whose content is not in the expected format."""

    def __init__(self, path: object, line: int | None, problem: str) -> None:
        location = str(path) if line is None else f"{path}:{line}"
        super().__init__(f"{location}: {problem}")
        self.path = str(path)
        self.line = line
        self.problem = problem


class BadOperation(RequestError):
    """An operation of a history that cannot be checked; ``op`` is its event."""

    def __init__(self, op: Any, problem: str) -> None:
        super().__init__(f"event {op.index}: {problem}")
        self.op = op
        self.problem = problem


class PluginError(RequestError):
    """A plugin file given by ``--load`` has a mistake; the message names the file and line."""

    def __init__(self, path: object, line: int | None, problem: str) -> None:
        location = str(path) if line is None else f"{path}:{line}"
        super().__init__(f"{location}: {problem}")
        self.path = str(path)
        self.line = line


class NewerStore(RequestError):
    """A run directory whose format is newer than this program."""


class CannotError(SplitbrainError):
    """The request is well-formed, but cannot be done here."""


class Unsupported(CannotError):
    """The substrate does not support something; the message states what would make it possible."""


class NotInstalled(Unsupported):
    """A program or package that a system needs is missing; the message has the command to install it.

    If ``System.validate`` raises this, a drill skips the scenario and continues with the others.
    """


class NodeFailed(CannotError):
    """A node did not start, or ended before it was ready; contains the end of its log."""

    def __init__(self, node: str, problem: str, log_tail: Sequence[str] = ()) -> None:
        tail = "".join(f"\n    {line}" for line in log_tail)
        super().__init__(f"node {node}: {problem}{tail}")
        self.node = node
        self.log_tail = tuple(log_tail)


class HostError(CannotError):
    """A resource of this machine is unavailable, such as a port, disk space or a permission."""


class HarnessError(SplitbrainError):
    """The harness or a plugin broke its contract; the history so far is kept."""


class ReplyTooDeep(HarnessError):
    """A program's JSON is nested too deeply.  The run ends, with the exit code of malformed input."""

    exit_code = 2


# --- outcomes of operations and nodes -----------------------------------------------------------


class _Untold:
    """The type of ``UNTOLD``, which is false, so that ``error.observed or ...`` works."""

    __slots__ = ()

    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return "UNTOLD"

    def __reduce__(self) -> str:
        return "UNTOLD"


UNTOLD: Final = _Untold()
"""The value of ``Definite.observed`` if a refusal said nothing about the state.

None would mean that there was no value.
"""


class Definite(Exception):
    """Raised by a client: the operation certainly did not and will not happen (-> ``fail``).

    ``code`` is a short fixed identifier such as ``cas-mismatch`` or ``no-leader``; a workload lists
    the codes that count as answers.  ``observed`` is the value that the refusal reported, or None if
    it reported that there is none.  Without it, a ``cas-mismatch`` says only that the value was
    another one.
    """

    def __init__(self, code: str, detail: str = "", *, observed: object = UNTOLD) -> None:
        super().__init__(f"{code}: {detail}" if detail else code)
        self.code = code
        self.detail = detail
        # For other refusals it has always been None by default, and callers may rely on that.
        self.observed = None if observed is UNTOLD and code != "cas-mismatch" else observed


class Undecodable(Definite):
    r"""Raised by a client if the system returned stored data that cannot be a value.

    Examples are bytes that are not JSON, or a number where clients write lists only.  This is no
    outage: the system answered with data that no client has written, so each case is reported as an
    anomaly, with the data as ``seen``.  Raise it only for reads, or for comparisons that changed
    nothing, as the operation counts as failed.

    >>> Undecodable(b'[1, 2', key="x")
    Undecodable('undecodable: key x holds [1, 2')
    >>> Undecodable(b"\xff").ext
    {'undecodable': {'seen': '0xff'}}
    """

    SEEN_MAX: Final = 200

    def __init__(self, seen: object, *, key: str = "") -> None:
        self.seen = _value_text(seen, self.SEEN_MAX)
        self.key = key
        super().__init__("undecodable", f"{f'key {key} holds ' if key else ''}{self.seen}")

    @property
    def ext(self) -> dict[str, Any]:
        """The entry for ``ext`` of the operation in the history."""
        details = {"seen": self.seen, **({"key": self.key} if self.key else {})}
        return {"undecodable": details}


def _value_text(value: object, length_max: int) -> str:
    """Printable bytes as text, others in hexadecimal digits; any other value as its ``repr``."""
    if isinstance(value, bytes | bytearray | memoryview):
        data = bytes(value)
        try:
            text = data.decode()
        except UnicodeDecodeError:
            text = ""
        text = text if text.isprintable() and text else f"0x{data.hex()}"
    else:
        text = repr(value)
    return (
        text if len(text) <= length_max else f"{text[:length_max]}... ({len(text)} characters)"
    )


class Undetermined(Exception):
    """Raised by a client: the operation may have happened, or may happen yet (-> ``info``)."""

    def __init__(self, code: str, detail: str = "") -> None:
        super().__init__(f"{code}: {detail}" if detail else code)
        self.code = code
        self.detail = detail


class NodeHalted(SystemExit):
    """A node has reached an armed fail point, and ends there as if killed; this is not a crash.

    It is not an ``Exception``, so that no handler in the node treats it as an error.
    """


# --- locating a mistake in the user's code ------------------------------------------------------

_PACKAGE_DIRECTORY = str(Path(__file__).parent)
_STANDARD_LIBRARY = str(Path(os.__file__).parent) + os.sep
_INSTALLED_PACKAGE = re.compile(r"[/\\](?:site|dist)-packages[/\\]")
_ENVIRONMENT_ERRORS = (OSError, EOFError, MemoryError, UnicodeDecodeError)
_GENERIC_ERRORS = (Exception, RuntimeError, AssertionError)
"""Clients raise these also because of an unexpected response, so they do not prove a mistake."""
_DB_API_MISTAKES = frozenset({"ProgrammingError", "DataError", "NotSupportedError"})
"""Names of PEP 249 for errors that the author of a statement has made."""
_MISTAKE_LENGTH_MAX = 400


def describe_origin(thing: object) -> str:
    """The name of an object's class (or of a function), with file and line if it is not splitbrain's.

    For a wrapper of splitbrain, which has the wrapped object as ``inner``, the innermost object counts.

    >>> from splitbrain.history.op import Op
    >>> describe_origin(Op(process=0, type="invoke", f="read"))
    'Op'
    """
    import inspect

    while type(thing).__module__.startswith("splitbrain.") and hasattr(thing, "inner"):
        thing = thing.inner
    if inspect.isclass(thing) or inspect.isfunction(thing) or inspect.ismethod(thing):
        definition: Any = thing
    else:
        definition = type(thing)
    name = getattr(definition, "__qualname__", repr(definition))
    module = sys.modules.get(getattr(definition, "__module__", ""))
    file = getattr(module, "__file__", None)
    if file is None or file.startswith(_PACKAGE_DIRECTORY):
        return name
    try:
        return f"{name} ({file}:{inspect.getsourcelines(definition)[1]})"
    except (OSError, TypeError):  # its source cannot be read
        return f"{name} ({file})"


def error_with_origin(error: BaseException) -> str:
    """``KeyError: 'valeu' in client.invoke``: with the module and function that raised it."""
    text = f"{type(error).__name__}: {error}".removesuffix(": ")
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is None:
        return text
    code = trace.tb_frame.f_code
    return f"{text} in {Path(code.co_filename).stem}.{code.co_name}"


def mistake_in(exc: BaseException) -> str | None:
    """``file.py:18: KeyError: 'valeu'`` if the exception shows a mistake in a user's file, else None.

    If a client raised ``Definite`` or ``Undetermined`` because of another exception, that one counts,
    unless the client raised ``from None``.  Classes that are not built in are named with their module.
    """
    while isinstance(exc, Definite | Undetermined):
        cause = exc.__cause__ or (None if exc.__suppress_context__ else exc.__context__)
        if cause is None:
            return None
        exc = cause
    kind = type(exc)
    is_builtin = kind.__module__ == "builtins" and kind not in _GENERIC_ERRORS
    if isinstance(exc, _ENVIRONMENT_ERRORS) or not (
        is_builtin or any(base.__name__ in _DB_API_MISTAKES for base in kind.__mro__)
    ):
        return None
    location = _user_location(exc)
    text = " ".join(str(exc).split())
    name = kind.__name__ if is_builtin else f"{kind.__module__}.{kind.__name__}"
    return None if location is None else f"{location}: {name}: {text}"[:_MISTAKE_LENGTH_MAX]


def _user_location(exc: BaseException) -> str | None:
    """The innermost line in a user's file; else the definition of the user's class that was called."""
    location, frames, trace = None, [], exc.__traceback__
    while trace is not None:
        frames.append(trace.tb_frame)
        file = trace.tb_frame.f_code.co_filename
        if is_user_file(file):
            location = f"{Path(file).name}:{trace.tb_lineno}"
        trace = trace.tb_next
    if location is not None:
        return location
    objects: Iterable[object] = ()
    if isinstance(exc, AttributeError):
        objects = (exc.obj,)
    elif isinstance(exc, TypeError) and " argument" in str(exc):  # of a method or its session
        objects = (value for frame in reversed(frames) for value in frame.f_locals.values())
    classes = dict.fromkeys(type(getattr(value, "__self__", value)) for value in objects)
    return next((location for class_ in classes if (location := _class_location(class_))), None)


def _class_location(class_: type) -> str | None:
    """``client.py:8`` for a class in a user's file, else None."""
    import inspect

    file = getattr(sys.modules.get(class_.__module__), "__file__", None)
    if file is None or not is_user_file(file):
        return None
    try:
        return f"{Path(file).name}:{inspect.getsourcelines(class_)[1]}"
    except (OSError, TypeError):  # its source cannot be read
        return None


def is_user_file(file: str) -> bool:
    """Whether a file belongs neither to splitbrain, nor to Python, nor to an installed package."""
    return not file.startswith(
        (_PACKAGE_DIRECTORY + os.sep, _STANDARD_LIBRARY, "<")
    ) and not _INSTALLED_PACKAGE.search(file)


# --- unexpected exceptions ----------------------------------------------------------------------

TRACEBACK = "SPLITBRAIN_TRACEBACK"
"""If this environment variable is set, tracebacks go to stderr instead of errors.log."""
_LOG_BYTES = 1 << 20


def report_unexpected(error: BaseException) -> str:
    """Save the traceback of an unexpected exception, and describe the exception in one line."""
    frames = traceback.extract_tb(error.__traceback__)
    location = f" at {frames[-1].filename}:{frames[-1].lineno}" if frames else ""
    message = " ".join(str(error).split())
    kind = type(error).__name__
    return (
        f"unforeseen {kind}{location}: {message}; {_remedy(error)} ({_save_traceback(error)})"
    )


def _remedy(error: BaseException) -> str:
    if isinstance(error, ImportError):
        return "something is not installed as it should be: python -m pip check tells more"
    if isinstance(error, MemoryError):
        return "the machine's memory did not suffice: fewer operations need less"
    if isinstance(error, OSError):
        return "this machine did not let it be done, which is no verdict"
    if isinstance(error, SystemExit):
        return "a plug-in wanted to end the program, which is no verdict: let it raise an error"
    return "this is a mistake of splitbrain or of a plug-in, not a verdict"


def _save_traceback(error: BaseException) -> str:
    """Print the traceback or write it to the log; return a text that says where it is."""
    if os.environ.get(TRACEBACK):
        with contextlib.suppress(OSError):
            traceback.print_exception(error)
        return "its traceback stands above"
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    log = Path(state, "splitbrain", "errors.log")
    try:
        log.parent.mkdir(parents=True, exist_ok=True)
        is_full = log.exists() and log.stat().st_size > _LOG_BYTES
        with log.open("w" if is_full else "a", encoding="utf-8", errors="replace") as file:
            file.write(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ} {sys.argv}\n")
            traceback.print_exception(error, file=file)
    except OSError:
        return f"{TRACEBACK}=1 shows its traceback"
    return f"traceback at the end of {log}"
