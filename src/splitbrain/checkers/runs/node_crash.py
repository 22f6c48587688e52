"""Detect nodes that failed an assertion, or exited although no fault stopped them.

The harness records such an exit as a nemesis event with f ``node-crash``, type info, the node's
name in ``node``, and the value {"exit": status, "reason": text, "log": [last lines], "disk_error":
text}.

A node is right to exit when a fault makes its disk fail, because it must not continue as if its
data were safe.  Such an exit is expected if the fault was active on that node, and either the
node's last log lines name the error or its disk reports having returned it.  A node with damaged
data may exit with any message.

A node that was removed from the cluster may also exit.  The fault that removed it lists the
incarnations whose exits it expects.

If splitbrain's own launcher has logged that it failed, an unexpected exit makes the verdict unknown.

A power loss does not excuse an exit.  A node that exits on every restart after a power loss, and
never serves another operation, has lost everything that it acknowledged.  This is reported as a
single anomaly, with the log line that gives the reason.

A panic, a failed assertion or a sanitizer report in a node's log is recorded as a ``node-panic``
event with the same value.  If the node exits because of it, it becomes the reason for that crash.
Otherwise it is an anomaly only for a strict checker.  It is expected during any fault that makes the
node's disk fail or damages its data.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from splitbrain.checkers.bands import Band, fault_bands, value_of
from splitbrain.checkers.budget import Budget
from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.checkers.result_text import step, unknown
from splitbrain.checkers.statement import ROUTINE, Statement
from splitbrain.checkers.time_text import MILLISECONDS, when
from splitbrain.checkers.verdict import INVALID, VALID, Anomaly, Result, Step
from splitbrain.env import launchers
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op

DISK_ERROR_TEXTS: Mapping[str, str] = {
    "disk-error": "input/output error",
    "disk-full": "no space left on device",
}
"""Maps each disk fault to the operating system's message for the error that it causes."""

_DAMAGING_FAULTS = frozenset({"bit-flip", "truncate", "stale-block"})

_EXCUSING_FAULTS = _DAMAGING_FAULTS | DISK_ERROR_TEXTS.keys()

LAUNCHER_FAILED = "launcher-failed"
NODE_PANIC = "node-panic"
SUPERVISED_EXIT = "-- restarting after exit status"
"""Starts the log line for an exit of a service with ``restart=True``."""
LOG_LINES_MAX = 20
_START_MARKER = "-- start "
_SEVERE_WORDS = ("panic", "fatal", "corrupt", "error")
_JAVA_EXCEPTION = re.compile(
    r'(?:Caused by: |Exception in thread ".*?" |(?=javax?\.|org\.|com\.|io\.))'
    r"((?:\w+\.)+[\w$]*(?:Exception|Error)(?:: .*)?)$"
)
_FATAL_LEVEL = re.compile(
    r"""
      \d\ C\ \|\ (.*)                               # capnslog, as in etcd 3.4
    | \bF\d{4,8}\ [\d:.]+\ +\d+\ (.*)               # glog
    | (?:\b(?:FATAL|FTL|CRITICAL|CRIT)\b|\[(?:fatal|crit|critical|emerg)\]|\tfatal\t)[\]:\s]*(.*)
    | \blevel=(?:fatal|crit|critical)\ (.*)         # logfmt
    """,
    re.VERBOSE,
)
_FATAL_JSON = re.compile(r'"(?:level|severity|s)": ?"(?:fatal|critical|F)"', re.IGNORECASE)
_JSON_MESSAGE = re.compile(r'"(?:msg|message|error)": ?"((?:[^"\\]|\\.)*)"')
_GO_LOG = re.compile(r"\d{4}/\d\d/\d\d [\d:.]{8,} (?!\[|[A-Z]+\b)(.*)")
"""A line of Go's standard logger that has no level."""
_IDENTIFIERS = re.compile(r"\b[0-9a-f]{8,}\b|(?<!\w)/[^\s:]+")
"""IDs and paths, which differ between runs."""
_NOT_READY = "the database system is"
"""PostgreSQL's response to clients that connect while it is starting up or shutting down."""
_TRACEBACK = "Traceback (most recent call last)"
_SOURCE_LINE = re.compile(r'  File ".*", line \d+|^[\s\d.]*raise\b')
"""The lines of a Python traceback that can name an error without its message."""
_LINE_MAX = 300
_NOTICE_DELAY_NS = 3_000_000_000
"""How long it can take to notice an exit.  The fault may have ended by then."""
_EXIT_DELAY_NS = 10_000_000_000
"""How long a node can take to exit after it has logged a failure."""


class NodeCrashChecker:
    """No node exited unexpectedly or failed an assertion.

    Args:
        strict: whether a logged failure is an anomaly even if the node did not exit.
    """

    def __init__(self, *, strict: bool = False) -> None:
        self._strict = strict

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        ends = [op for op in history if op.process == NEMESIS and op.f == NODE_CRASH]
        bands = [band for band in fault_bands(history) if band.fault in _EXCUSING_FAULTS]
        crashes = [op for op in ends if not any(_excuses(band, op) for band in bands)]
        if failure := next(_launcher_failures(crashes), None):
            return unknown(LAUNCHER_FAILED, failure)
        expected_counts = _by_node([op for op in ends if op not in crashes])
        stats: dict[str, Any] = {"foreseen": expected_counts} if expected_counts else {}
        summary = "no node crashed unexpectedly"
        if expected_counts:
            counts = ", ".join(f"{node} {count}" for node, count in expected_counts.items())
            summary += f"; exits caused by failing disks: {counts}"
        panics = [
            op
            for op in history
            if op.process == NEMESIS
            and op.f == NODE_PANIC
            and not any(_excuses(band, op) for band in bands)
        ]
        survived = [op for op in panics if not any(_led_to(op, end) for end in ends)]
        logged = tuple(map(_logged_anomaly, survived))
        if logged and not self._strict:
            stats["logged"] = [anomaly.explanation for anomaly in logged]
            summary += f"; {logged[0].explanation}"
        found = [*_anomalies(crashes, panics, history), *(logged if self._strict else ())]
        if not found:
            return Result(verdict=VALID, summary=summary, stats=stats, statement=ROUTINE)
        anomalies = tuple(sorted(found, key=lambda anomaly: anomaly.ops))
        more = f" (and {len(anomalies) - 1} more)" if len(anomalies) > 1 else ""
        return Result(
            verdict=INVALID,
            summary=anomalies[0].explanation + more,
            anomalies=anomalies,
            stats={"crashes": _by_node(crashes), **stats},
        )


def has_decisive_crash(events: Sequence[Op]) -> bool:
    """Whether the nemesis events of a running test contain a crash that no fault can excuse.

    A fault's targets are not known until it has been injected, so every node counts as a target.
    """
    history = History([replace(op, index=-1) for op in events])
    bands = [band for band in fault_bands(history) if band.fault in _EXCUSING_FAULTS]
    return any(
        op.f == NODE_CRASH
        and not any(
            _excuses(replace(band, value={**band.value, "targets": [op.node]}), op)
            for band in bands
        )
        for op in history
    )


def _launcher_failures(crashes: Sequence[Op]) -> Iterator[Statement]:
    for op in crashes:
        log = [str(line) for line in value_of(op).get("log") or ()]
        for line in lines_since_start(log):
            if error := line.partition(launchers.FAILED)[2]:
                yield Statement(
                    headline=f"splitbrain's launcher failed on {op.node} at {when(op)}",
                    details=(error[:_LINE_MAX],),
                )


def _by_node(ends: Sequence[Op]) -> dict[str, int]:
    return dict(sorted(Counter(op.node or "?" for op in ends).items()))


def start_line(number: int, program: str) -> str:
    """Return the log line that marks a node's start. Histories quote it, so its form is frozen."""
    return f"{_START_MARKER}{number} of {program}"


def lines_since_start(log: Sequence[str]) -> Sequence[str]:
    """Return the log lines written since the node last started.

    >>> lines_since_start(["1.0 -- start 1 of kv", "1.5 failed", "2.0 -- start 2 of kv", "2.1 on"])
    ['2.1 on']
    """
    start_lines = [i for i, line in enumerate(log) if _START_MARKER in line]
    return log[start_lines[-1] + 1 :] if start_lines else log


def keeps_damaged_data(band: Band, node: str | None) -> bool:
    """Whether a fault damaged a node's data, and never restored it."""
    return (
        band.fault in _DAMAGING_FAULTS
        and node in (band.value.get("targets") or ())
        and not (band.value.get("parameters") or {}).get("alone", True)
    )


def _led_to(panic: Op, end: Op) -> bool:
    """Whether a node exited soon after it had logged a failure."""
    return (
        _process_of(panic) == _process_of(end) and end.time_ns - panic.time_ns <= _EXIT_DELAY_NS
    )


def _process_of(event: Op) -> tuple[str | None, object]:
    return event.node, value_of(event).get("incarnation")


def _excuses(band: Band, end: Op) -> bool:
    """Return whether a fault explains the exit, by failing the node's disk or damaging its data."""
    until_ns = end.time_ns if band.end_ns is None else band.end_ns + _NOTICE_DELAY_NS
    if keeps_damaged_data(band, end.node):
        until_ns = end.time_ns
    is_target = end.node in (band.value.get("targets") or ())
    if not is_target or not band.begin_ns <= end.time_ns <= until_ns:
        return False
    if band.fault in _DAMAGING_FAULTS or end.f == NODE_PANIC:
        return True
    value = value_of(end)
    log = [str(line) for line in value.get("log") or ()]
    errors = (str(value.get(name) or "") for name in ("reason", "disk_error"))
    output = "\n".join([*errors, *lines_since_start(log)])
    return DISK_ERROR_TEXTS[band.fault] in output.lower()


def _anomalies(
    crashes: Sequence[Op], panics: Sequence[Op], history: History
) -> Iterator[Anomaly]:
    """Yield an anomaly for each crash, but only one for a node that cannot restart."""
    losses = [band for band in fault_bands(history) if band.fault == "power"]
    kills = [band for band in fault_bands(history) if band.fault == "kill"] if losses else []
    served_ns = {op.node: op.time_ns for op in history if op.type == "ok"} if losses else {}
    dead_nodes = set()
    for op in crashes:
        if op.node in dead_nodes:
            continue
        panic = next((each for each in panics if _led_to(each, op)), None)
        for band in losses:
            is_target = op.node in (band.value.get("targets") or ())
            restarted_ns = op.time_ns if band.end_ns is None else band.end_ns
            if (
                is_target
                and band.begin_ns <= op.time_ns
                and served_ns.get(op.node, 0) < restarted_ns
            ):
                dead_nodes.add(op.node)
                was_killed_since = any(
                    op.node in (kill.value.get("targets") or ())
                    for kill in kills
                    if band.begin_ns < kill.begin_ns <= op.time_ns
                )
                yield _anomaly(op, panic, None if was_killed_since else band.begin_ns)
                break
        else:
            anomaly = _anomaly(op, panic)
            earlier = [each for each in panics if _process_of(each) == _process_of(op)]
            if earlier and panic is None:  # a node with several processes can be slow to exit
                logged = _logged_anomaly(earlier[-1])
                anomaly = replace(anomaly, steps=(*logged.steps, *anomaly.steps))
            yield anomaly


def _logged_anomaly(op: Op) -> Anomaly:
    value = value_of(op)
    reason = str(value.get("reason") or "no reason given")
    log = [str(line) for line in value.get("log") or ()]
    return Anomaly(
        kind=NODE_CRASH,
        explanation=f"node {op.node} logged a failure at {when(op)}: {reason}",
        ops=(op.index,),
        picture={"node": op.node, "time_ns": op.time_ns, "log": log, "logged": True},
        steps=(step(op, f"{op.node} logged: {reason}"),),
        hint_lines=("if this line is harmless, exempt it with the option expected-log",),
        crash_signature=reason,
    )


def _anomaly(op: Op, panic: Op | None, lost_power_ns: int | None = None) -> Anomaly:
    """Describe an exit, and quote its most likely reason.

    That is a logged panic, or else the last message with a fatal level, the last Java exception or
    the last line, among the last ``LOG_LINES_MAX`` lines.
    """
    value = value_of(op)
    reason = str(value.get("reason") or "no reason given")
    log = [str(line) for line in value.get("log") or ()][-LOG_LINES_MAX:]
    status = value.get("exit")
    status_text = "" if status is None else f" (exit status {status})"
    fatal = fatal_line(lines_since_start(log))
    signature = ""
    last_lines: tuple[Step, ...] = ()
    if panic is not None:  # a long stack trace pushes the message out of the log's last lines
        status_text = f" ({reason.replace(': ', ', ')})"
        reason = fatal = str(value_of(panic).get("reason"))
        log = [str(line) for line in value_of(panic).get("log") or ()]
    elif reason.startswith(("exit code ", "signal SIGABRT")):
        lines = [line.strip() for line in lines_since_start(log) if line.strip()]
        if message := _exit_message(lines, reason):
            status_text = f" ({reason})"
            reason = fatal = message
            signature = _IDENTIFIERS.sub("#", message)
        elif exceptions := list(filter(None, map(_JAVA_EXCEPTION.match, lines))):
            cause = exceptions[-1][1][:_LINE_MAX]
            last_lines = (step(op, f"its last logged exception was: {cause}"),)
            signature = _IDENTIFIERS.sub("#", cause)
        elif lines and lost_power_ns is None and _TRACEBACK not in "".join(lines):
            last_lines = (step(op, f"its last log line was: {lines[-1][:_LINE_MAX]}"),)
    if lost_power_ns is None:
        event, time = "crashed", when(op)
    else:
        event, time = (
            "failed to restart after a power loss",
            MILLISECONDS.seconds(lost_power_ns),
        )
        reason = fatal or reason
    return Anomaly(
        kind=NODE_CRASH,
        explanation=f"node {op.node} {event} at {time}{status_text}: {reason}",
        ops=(op.index,),
        picture={"node": op.node, "time_ns": op.time_ns, "exit": status, "log": log},
        steps=(step(op, f"{op.node} {event}{status_text}: {reason}"), *last_lines),
        crash_signature=signature or reason,
    )


def _exit_message(log: Sequence[str], status: str) -> str:
    """Return the last message with a fatal level, or "".

    Go's ``log.Fatal`` prints no level, but its line is the last one before exit code 1.
    """
    for line in reversed(log):
        if _FATAL_JSON.search(line):
            return (": ".join(_JSON_MESSAGE.findall(line)) or line)[:_LINE_MAX]
        if (match := _FATAL_LEVEL.search(line)) and _NOT_READY not in line:
            return "".join(match.groups(""))[:_LINE_MAX]
    match = _GO_LOG.search(log[-1]) if log and status == "exit code 1" else None
    return match[1][:_LINE_MAX] if match else ""


def fatal_line(log: Sequence[str]) -> str:
    """Return the log line that most likely explains why the program exited, or "" if none does.

    >>> fatal_line(["FATAL: the database system is starting up", "PANIC: no checkpoint", "shut down"])
    'PANIC: no checkpoint'
    >>> fatal_line(['  File "db.py", line 9, in load', "    raise Panic(text)", "Panic: bad log"])
    'Panic: bad log'
    """
    messages = [line for line in log if not _SOURCE_LINE.search(line)]
    for word in _SEVERE_WORDS:
        for line in messages:
            if word in line.lower() and _NOT_READY not in line:
                return line.strip()[:_LINE_MAX]
    return ""


def last_relevant_line(log: Sequence[str]) -> str:
    """Return the last error in a log since its program started, or else the last line.

    >>> last_relevant_line(["error: retrying", "error: no such table", "Bye"])
    'error: no such table'
    >>> last_relevant_line(["error: old", "2.0 -- start 2 of kv", "waiting for the lock", ""])
    'waiting for the lock'
    """
    lines = [line.strip() for line in reversed(lines_since_start(log)) if line.strip()]
    return fatal_line(lines) or next(iter(lines), "")[:_LINE_MAX]


CHECKERS = {"node-crash": NodeCrashChecker}
