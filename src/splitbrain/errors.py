"""splitbrain's exceptions, and functions that describe any exception in one line.

    SplitbrainError
    ├── RequestError        (exit 2)  the request is invalid, and the caller must correct it
    │   ├── UnknownName               no workload, fault, system or option has that name
    │   ├── MalformedFile             a file does not have the expected format
    │   ├── BadOperation              an operation in a history cannot be checked
    │   ├── PluginError               a file passed to --load contains an error
    │   └── NewerStore                a run directory was written by a newer version
    ├── CannotError         (exit 4)  the request is valid, but cannot run on this machine
    │   ├── Unsupported               the substrate does not support a fault or feature
    │   │   └── NotInstalled          a program or package that a system needs is missing
    │   ├── NodeFailed                a node did not start
    │   └── HostError                 a port is in use, a disk is full, or permission is denied
    └── HarnessError        (exit 4)  the harness or a plugin violated its contract
        └── ReplyTooDeep    (exit 2)  a client or node program printed too deeply nested JSON

    Definite                          raised by a client: the operation definitely did not happen
    └── Undecodable                   the system returned corrupt data, which is an anomaly
    Undetermined                      raised by a client: the operation's outcome is unknown
    NodeHalted                        raised in a node that has reached an armed fail point

The message of a ``SplitbrainError`` is one line that states what is wrong, where, and how to
correct it. The command line prints it unchanged and exits with ``exit_code``. Any other exception
that ends a command is described by ``report_unexpected``, and the exit code is 4.

This module imports only the standard library, because it must be able to report a broken
installation.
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
from typing import Any, Final, Self

# --- errors that end a command ------------------------------------------------------------------

_PLUGIN_TABLES = {
    "workload": "WORKLOADS",
    "system": "SYSTEMS",
    "fault": "NEMESES",
    "model": "MODELS",
    "option": "OPTIONS",
}
"""For each kind of plugin, the table in which a plugin file declares it."""


class SplitbrainError(Exception):
    """Base class of the errors that are reported to the user as one line.

    Args:
        setting: the setting that causes the error, as a drill file spells it, such as ``time-limit``.
        option: the option that causes the error. A drill reports the line of either one.
    """

    exit_code = 4
    setting = ""
    option = ""
    _predicate = ""

    def __init__(self, *args: object, setting: str = "", option: str = "") -> None:
        super().__init__(*args)
        # A plugin's subclass may have its own attributes with these names.
        if setting:
            self.setting = setting
        if option:
            self.option = option

    @classmethod
    def about(cls, subject: str, predicate: str) -> Self:
        """Create an error whose message can also be listed without its subject."""
        error = cls(f"{subject} {predicate}")
        error._predicate = predicate
        return error

    def without_subject(self) -> str:
        """Return the message for a list that already names what it is ``about``."""
        return self._predicate or str(self)

    @property
    def with_notes(self) -> str:
        """The message, followed by the exception's notes, such as the run directory."""
        return "\n".join(
            [str(self), *(f"    {note}" for note in getattr(self, "__notes__", ()))]
        )


class RequestError(SplitbrainError):
    """Raised when an argument, a setting or an input file is invalid. No test was started."""

    exit_code = 2


class UnknownName(RequestError):
    """A name is not in the catalog. The message suggests similar names.

    Pass ``loaded``, the plugin files that were loaded, if a plugin could define the name. Pass
    ``if_empty`` to explain why there are no ``known`` names. A ``suggestion`` replaces the
    similar names.
    """

    def __init__(
        self,
        kind: str,
        name: str,
        known: Iterable[str],
        *,
        loaded: Sequence[str] | None = None,
        if_empty: str = "none are available",
        suggestion: str = "",
    ) -> None:
        names = sorted(known)
        near_names = difflib.get_close_matches(name, names, n=3, cutoff=0.5)
        if suggestion:
            hint = f"did you mean {suggestion}?"
        elif near_names:
            hint = f"did you mean {' or '.join(near_names)}?"
        else:
            hint = f"choose from {', '.join(names)}" if names else if_empty
        is_misspelt = difflib.get_close_matches(name, names, n=1, cutoff=0.8)
        if loaded is not None and not is_misspelt:
            plugin_hint = f"{'' if suggestion or near_names else '.'} If a plugin defines it, "
            if not loaded:
                hint += f"{plugin_hint}load the plugin with --load FILE.py"
            elif kind in _PLUGIN_TABLES:
                hint += f"{plugin_hint}add it to the plugin's {_PLUGIN_TABLES[kind]} table"
        super().__init__(f"unknown {kind} {name!r}; {hint}")
        self.kind = kind
        self.name = name
        self.near = tuple(near_names)


class MalformedFile(RequestError):
    """A file's content is not in the expected format."""

    def __init__(self, path: object, line: int | None, problem: str) -> None:
        location = str(path) if line is None else f"{path}:{line}"
        super().__init__(f"{location}: {problem}")
        self.path = str(path)
        self.line = line
        self.problem = problem


class BadOperation(RequestError):
    """An operation in a history cannot be checked. ``op`` is the offending event."""

    def __init__(self, op: Any, problem: str) -> None:
        super().__init__(f"event {op.index}: {problem}")
        self.op = op
        self.problem = problem


class PluginError(RequestError):
    """A plugin file passed to ``--load`` contains an error. The message names the file and line."""

    def __init__(self, path: object, line: int | None, problem: str) -> None:
        location = str(path) if line is None else f"{path}:{line}"
        super().__init__(f"{location}: {problem}")
        self.path = str(path)
        self.line = line


class NewerStore(RequestError):
    """A run directory uses a format that is newer than this version of splitbrain."""


class CannotError(SplitbrainError):
    """Raised when the settings are valid, but the test or command cannot run on this machine."""


class Unsupported(CannotError):
    """Raised when the substrate or system does not support a requested fault or feature."""


class NotInstalled(Unsupported):
    """A program or package that a system needs is missing. The message shows how to install it.

    If a system's ``validate`` raises this, a drill skips the scenario and continues with the others.
    """


class NodeFailed(CannotError):
    """A node failed to start, or exited before it was ready. Includes the end of its log."""

    def __init__(self, node: str, problem: str, log_tail: Sequence[str] = ()) -> None:
        tail = "".join(f"\n    {line}" for line in log_tail)
        super().__init__(f"node {node}: {problem}{tail}")
        self.node = node
        self.log_tail = tuple(log_tail)


class HostError(CannotError):
    """A resource on this machine is unavailable, such as a port, disk space or a permission."""


class HarnessError(SplitbrainError):
    """Raised when splitbrain or a plugin malfunctions. The history recorded so far is kept."""


class ReplyTooDeep(HarnessError):
    """A program printed too deeply nested JSON. The run ends as it would for malformed input."""

    exit_code = 2


# --- outcomes of operations and nodes -----------------------------------------------------------


class _NotReported:
    """The type of ``NOT_REPORTED``. It is falsy, so that ``error.observed or ...`` works."""

    __slots__ = ()

    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return "NOT_REPORTED"

    def __reduce__(self) -> str:
        return "NOT_REPORTED"


NOT_REPORTED: Final = _NotReported()
"""The value of ``Definite.observed`` when the system did not report the current value.

This differs from None, which means that the system reported the value as absent.
"""


class Definite(Exception):
    """Raised by a client when the operation did not and will not take effect (``fail``).

    ``code`` is a short fixed identifier such as ``cas-mismatch`` or ``no-leader``. Codes that are
    listed in the workload's ``answers`` attribute count as normal results rather than errors.

    If a compare-and-set fails and the system reports the key's current value, pass that value as
    ``observed`` (None if the key has no value). Without ``observed``, the checker can conclude from
    a ``cas-mismatch`` only that the key did not have the expected value.
    """

    def __init__(self, code: str, detail: str = "", *, observed: object = NOT_REPORTED) -> None:
        super().__init__(f"{code}: {detail}" if detail else code)
        self.code = code
        self.detail = detail
        # For other codes the default is None, which callers may rely on.
        self.observed = (
            None if observed is NOT_REPORTED and code != "cas-mismatch" else observed
        )


class Undecodable(Definite):
    r"""Raised by a client when the system returns stored data that is not a valid value.

    For example, a read may return bytes that are not JSON, or a number where a list is expected. No
    client wrote such data, so each ``Undecodable`` is reported as an anomaly that quotes the data
    (``seen``). The operation is recorded as having had no effect. Raise this exception only for a
    read, or for a compare-and-set that changed nothing.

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
        """The data to store in the operation's ``ext`` field in the history."""
        details = {"seen": self.seen, **({"key": self.key} if self.key else {})}
        return {"undecodable": details}


def _value_text(value: object, length_max: int) -> str:
    """Format bytes as text if printable and in hex otherwise, and other values with ``repr``."""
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
    """Raised by a client when the operation may have taken effect, or still might (``info``)."""

    def __init__(self, code: str, detail: str = "") -> None:
        super().__init__(f"{code}: {detail}" if detail else code)
        self.code = code
        self.detail = detail


class NodeHalted(SystemExit):
    """Stops a node at an armed fail point, as if it were killed. This does not count as a crash.

    It does not derive from ``Exception``, so that the node's error handlers do not catch it.
    """


# --- locating a bug in the user's code ----------------------------------------------------------

_PACKAGE_DIRECTORY = str(Path(__file__).parent)
_STANDARD_LIBRARY = str(Path(os.__file__).parent) + os.sep
_INSTALLED_PACKAGE = re.compile(r"[/\\](?:site|dist)-packages[/\\]")
_ENVIRONMENT_ERRORS = (OSError, EOFError, MemoryError, UnicodeDecodeError)
_GENERIC_ERRORS = (Exception, RuntimeError, AssertionError)
"""Clients also raise these for unexpected responses, so they do not prove a bug in the client."""
_DB_API_MISTAKES = frozenset({"ProgrammingError", "DataError", "NotSupportedError"})
"""The PEP 249 exceptions that indicate an error in the SQL statement itself."""
_MISTAKE_LENGTH_MAX = 400


def describe_origin(thing: object) -> str:
    """Return the name of a function or an object's class, with its location if it is user code.

    splitbrain's own wrappers, which keep the wrapped object in ``inner``, are unwrapped first.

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
    except (OSError, TypeError):  # the source is not available
        return f"{name} ({file})"


def error_with_origin(error: BaseException) -> str:
    """Describe an error and where it was raised: ``KeyError: 'valeu' in client.invoke``."""
    text = f"{type(error).__name__}: {error}".removesuffix(": ")
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None:
        trace = trace.tb_next
    if trace is None:
        return text
    code = trace.tb_frame.f_code
    return f"{text} in {Path(code.co_filename).stem}.{code.co_name}"


def mistake_in(exc: BaseException) -> str | None:
    """Return ``file.py:18: KeyError: 'valeu'`` if a bug in user code caused the exception, else None.

    If a client raised ``Definite`` or ``Undetermined`` while handling another exception, the
    original exception is examined, unless the client used ``from None``. Exception classes that are
    not built in are qualified with their module.
    """
    if "remote_mistake" in vars(exc):  # determined in the simulated process that raised it
        mistake: str | None = vars(exc)["remote_mistake"]
        return mistake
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
    """Return the innermost line of user code, or else the location of the user class involved."""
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
    # A call with the wrong arguments
    elif isinstance(exc, TypeError) and " argument" in str(exc):
        objects = (value for frame in reversed(frames) for value in frame.f_locals.values())
    classes = dict.fromkeys(type(getattr(value, "__self__", value)) for value in objects)
    return next((location for class_ in classes if (location := _class_location(class_))), None)


def _class_location(class_: type) -> str | None:
    """Return ``client.py:8`` for a class defined in a user's file, or None for other classes."""
    import inspect

    file = getattr(sys.modules.get(class_.__module__), "__file__", None)
    if file is None or not is_user_file(file):
        return None
    try:
        return f"{Path(file).name}:{inspect.getsourcelines(class_)[1]}"
    except (OSError, TypeError):  # the source is not available
        return None


def is_user_file(file: str) -> bool:
    """Return whether a file is outside splitbrain, the standard library and installed packages."""
    return not file.startswith(
        (_PACKAGE_DIRECTORY + os.sep, _STANDARD_LIBRARY, "<")
    ) and not _INSTALLED_PACKAGE.search(file)


# --- unexpected exceptions ----------------------------------------------------------------------

TRACEBACK = "SPLITBRAIN_TRACEBACK"
"""If this environment variable is set, tracebacks go to stderr instead of errors.log."""
_LOG_BYTES = 1 << 20


STATE_HOME = "SPLITBRAIN_STATE_DIRECTORY"
"""The variable that has ``state_home`` in a sandbox, whose home directory may be another."""


def state_home() -> Path:
    """Return ``$XDG_STATE_HOME/splitbrain``. The variable defaults to ``~/.local/state``."""
    parent = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    return Path(os.environ.get(STATE_HOME) or Path(parent, "splitbrain"))


def report_unexpected(error: BaseException) -> str:
    """Save the traceback of an unexpected exception, and describe the exception in one line."""
    frames = traceback.extract_tb(error.__traceback__)
    location = f" at {frames[-1].filename}:{frames[-1].lineno}" if frames else ""
    message = " ".join(str(error).split())
    kind = type(error).__name__
    return (
        f"unexpected {kind}{location}: {message}; {_remedy(error)} ({_save_traceback(error)})"
    )


def _remedy(error: BaseException) -> str:
    if isinstance(error, ImportError):
        return "the installation may be broken; run python -m pip check"
    if isinstance(error, MemoryError):
        return (
            "the machine ran out of memory, so no verdict was produced; try a test with "
            "fewer operations"
        )
    if isinstance(error, OSError):
        return "a system call failed, so no verdict was produced"
    if isinstance(error, SystemExit):
        return (
            "a plugin called sys.exit(), so no verdict was produced; raise an exception instead"
        )
    return "this is a bug in splitbrain or in a plugin, and no verdict was produced"


def _save_traceback(error: BaseException) -> str:
    """Print the traceback or append it to the log. Return a phrase that says where to find it."""
    if os.environ.get(TRACEBACK):
        with contextlib.suppress(OSError):
            traceback.print_exception(error)
        return "see the traceback above"
    from splitbrain.masking import mask

    log = state_home() / "errors.log"
    try:
        log.parent.mkdir(parents=True, exist_ok=True)
        is_full = log.exists() and log.stat().st_size > _LOG_BYTES
        with log.open("w" if is_full else "a", encoding="utf-8", errors="replace") as file:
            file.write(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ} {mask(sys.argv)}\n")
            file.writelines(mask(traceback.format_exception(error)))
    except OSError:
        return f"set {TRACEBACK}=1 to see the traceback"
    return f"see the traceback at the end of {log}"
