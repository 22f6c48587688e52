"""Recognizes panics, failed assertions and sanitizer reports in the output of a program.

Every pattern describes the exact format in which a runtime or a server reports a failure, starting
at the beginning of the line. A log line that only quotes such a word, as in a logged query, does not
match. Ordinary errors and stack traces do not match either, because faults cause them in correct
programs.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from splitbrain.errors import RequestError

_MESSAGE_MAX = 300
_DISTINCT_MAX = 10
_COLORS = re.compile(r"\x1b\[[\d;]*m")
_NUMBERS = re.compile(r"0x[0-9a-f]+|\d+")
_STAMP = r"[\d/:.+TZ -]*"
_MONGODB = r'\{"t":\{[^}]*\},\s*"s":"[FE]",[^{]*"msg":'
_ATTRIBUTES = r'(?:,"attr"(:.*)\})?'
_FORMATS: Sequence[tuple[str, str]] = (
    # Go: the runtime, a panic that net/http has recovered from, zap and logrus
    ("panic: ", r"(panic: .*)"),
    ("fatal error: ", r"(fatal error: .*)"),
    ("DATA RACE", r"WARNING: (DATA RACE)$"),
    ("panic serving", rf"{_STAMP}http2?: (panic) serving \S+(: .*)"),
    ('panic"', r'\{"level":"d?(panic)",.*?"msg"(:"(?:[^"\\]|\\.)*")'),
    ("level=panic", r'(?:time="[^"]*" )?level=(panic msg=.*)'),
    # Rust
    ("panicked at ", r"thread '.*?'(?: \(\d+\))? (panicked at .*)"),
    # C and C++: glibc, musl, libstdc++ and glog
    ("Assertion ", r"(?:\S+: )?(\S+:\d+: .*Assertion [`'].*' failed)\.$"),
    ("Assertion ", r"(Assertion failed: .*)"),
    ("terminate called ", r"(terminate called .*)"),
    ("stack smashing", r"\*\*\* (stack smashing detected)"),
    ("Check failed: ", r"F\d{4,8} [\d:.]+ +\d+ (\S+\] Check failed: .*)"),
    # Sanitizers. Leaks are not failures, because servers often do not free memory before they exit.
    ("Sanitizer", r"==\d+== ?ERROR: ((?!Leak)\w+Sanitizer: .*?)(?: (?:on|at pc) .*)?$"),
    ("Sanitizer", r"(?:==\d+==)?WARNING: ((?:Thread|Memory)Sanitizer: .*?)(?: \(pid=\d+\))?$"),
    ("runtime error: ", r"(\S+:\d+:\d+: runtime error: .*)"),
    # Java and Python
    (
        "AssertionError",
        r'(?:Exception in thread ".*?" |Caused by: )?(java\.lang\.AssertionError(?:: .*)?)$',
    ),
    ("AssertionError", r"(AssertionError(?:: .*)?)$"),
    # PostgreSQL survives the crash of a backend. The first ":  " of a line ends its severity.
    ("PANIC:  ", r"(?!\s)(?:(?!:  ).)*?\b(PANIC:  .*)"),
    ("TRAP: ", r"(TRAP: (?:failed Assert|\w+)\(.*)"),
    (
        "terminated by signal ",
        r"(?!\s)(?:(?!:  ).)*?\bLOG:  (.* was terminated by signal (?:4|6|7|8|11): .*)",
    ),
    # MongoDB
    ('"s":"F"', rf'{_MONGODB}"((?:Invariant failure|Fatal assertion)[^"]*)"{_ATTRIBUTES}'),
    ("Tripwire", rf'{_MONGODB}"(Tripwire assertion)"{_ATTRIBUTES}'),
    (" F ", r"\S+ F +\S+ +\[[^\]]*\] ((?:Invariant failure|Fatal [Aa]ssertion).*)"),
    # Redis and Valkey survive the crash of a child process.
    ("is not true", r"\d+:[A-Z] [\w :.]+ # ==> (\S+:\d+ '.*' is not true)"),
    ("crashed by signal", r"\d+:[A-Z] [\w :.]+ # (\w+ \S+ crashed by signal: \d+)"),
    # MySQL and MariaDB
    ("Assertion failure", r"(?:[^'\"]* )?\[?InnoDB[\]:] (Assertion failure(?::| in file) .*)"),
    (" got signal ", rf"{_STAMP}(?:UTC -|\[ERROR\]) \S*?(\w+ got signal (?:4|7|8|11)) ;$"),
)
"""For each format, a text that the line contains, and a pattern whose groups form the message."""


class LogFailures:
    """The failures that are looked for in the logs of one test.

    >>> failures = LogFailures((), ["removed from the cluster"])
    >>> failures.message("panic: index out of range")
    'panic: index out of range'
    >>> failures.message("panic: removed from the cluster"), failures.message("SET panic: 1")
    ('', '')

    Args:
        further: regular expressions for other lines that report a failure.
        expected: regular expressions for lines that are not failures. They take priority.

    Raises:
        RequestError: a regular expression is malformed.
    """

    def __init__(self, further: Iterable[str] = (), *expected: Iterable[str]) -> None:
        self._further = _compiled(further)
        self._expected = [pattern for group in expected for pattern in _compiled(group)]

    def message(self, line: str, next_line: str = "") -> str:
        """Return the failure that a line reports, without the line's prefix, or ""."""
        message = _known_message(line)
        if message.startswith("panicked at ") and message.endswith(":"):
            line, message = f"{line} {next_line}", f"{message} {next_line}"
        if not message:
            matches = (pattern.search(line) for pattern in self._further)
            message = next((line[match.start() :] for match in matches if match), "")
        if message and any(pattern.search(line) for pattern in self._expected):
            return ""
        return " ".join(message.split())[:_MESSAGE_MAX]

    def may_be_in(self, text: str) -> bool:
        """Whether many lines may contain a failure. This is much faster than ``message``."""
        return bool(self._further) or any(word in text for word in _WORDS)


class DistinctFailures:
    """The first few failures of one incarnation of a node that differ in more than numbers."""

    def __init__(self) -> None:
        self._seen: set[str] = set()

    @property
    def is_full(self) -> bool:
        return len(self._seen) >= _DISTINCT_MAX

    def add(self, message: str) -> bool:
        """Return whether the failure is to be reported."""
        template = _NUMBERS.sub("#", message)
        if self.is_full or template in self._seen:
            return False
        self._seen.add(template)
        return True


def without_colors(text: str) -> str:
    return _COLORS.sub("", text)


_WORDS = frozenset(word for word, _ in _FORMATS)


def _known_message(line: str) -> str:
    for word, pattern in _FORMATS:
        if word in line and (match := re.match(pattern, line)):
            return "".join(match.groups(""))
    return ""


def _compiled(patterns: Iterable[str]) -> tuple[re.Pattern[str], ...]:
    try:
        return tuple(map(re.compile, [patterns] if isinstance(patterns, str) else patterns))
    except re.error as error:
        raise RequestError(
            f"invalid regular expression {error.pattern!r} for log lines: {error.msg}. Check the "
            "option expected-log, and the system's expected_log_lines and failure_log_lines"
        ) from None
