"""Formats a shrunk test as a readable pytest file."""

from __future__ import annotations

import math
import re
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.campaigns.shrink.spec import faults_of
from splitbrain.checkers.verdict import INVALID, UNKNOWN
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.contracts.spec import ScheduledFault, ScriptedOperation, TestSpec
from splitbrain.contracts.system import SystemUnderTest
from splitbrain.results.findings.confidence import CONFIDENCE, Counts, passes_needed
from splitbrain.results.findings.decision import ORIGINAL_PASSES
from splitbrain.results.findings.identity import Identity
from splitbrain.results.text import without_verdict
from splitbrain.runner.request import ARGUMENTS
from splitbrain.runner.schedule import schedule_of_rows
from splitbrain.runner.specify import with_checks

_WIDTH = 88
"""The default line length of ruff and black."""
_ARGUMENT_WIDTH = _WIDTH - 8


def file_name(kind: str) -> str:
    """Return the name of the test file for an anomaly kind.

    >>> file_name("lost-write")
    'test_no_lost_write.py'
    """
    return f"test_no_{re.sub(r'[^a-z0-9]+', '_', kind.lower())}.py"


def python_test(
    spec: TestSpec,
    system: SystemUnderTest,
    kind: str,
    verdict: str,
    *,
    rate: Counts | None = None,
    seeded: bool = True,
    is_invalid: bool = True,
    identity: Identity | None = None,
    original: TestSpec | None = None,
    passes: int = 0,
) -> str:
    """Return the source of a test that fails for as long as the system has the bug.

    Args:
        spec: a test that produces the anomaly.
        kind: the anomaly kind, from which the test's name is derived.
        verdict: the whole text of the verdict, which becomes the docstring.
        rate: how often the test has failed, which for a simulation counts only other seeds.
        seeded: whether the test uses the spec's seed, instead of a new one for each run.
        is_invalid: whether the verdict is invalid, instead of unknown.
        identity: the finding. Without it, any failure fails the test.
        original: the test from which ``spec`` was shrunk.
        passes: a fixed number of passes, for a test whose rate is unknown.
    """
    name = file_name(kind).removesuffix(".py")
    docstring = _docstring(without_verdict(verdict, INVALID if is_invalid else UNKNOWN))
    rate = rate or Counts()

    def call(test: TestSpec, comment: str, rule: Sequence[str]) -> list[str]:
        arguments = [f"{_literal(test.workload)},"]
        for field, names in msgspec.to_builtins(identity or {}).items():
            arguments += _names(field, list(names))
        arguments += [
            *rule,
            *_arguments(test, settings_of(test, system), seeded=seeded),
        ]
        indented = (f"        {line}" for line in arguments)
        return [f"    # {comment}", "    splitbrain_verify(", *indented, "    )"]

    runs = f"{passes_needed(rate)} {'further seeds' if spec.is_simulated else 'runs'}"
    lines = [f"def {name}(splitbrain_verify):", *docstring]
    comment = f"The bug is gone with {CONFIDENCE:.0%} confidence once {runs} have passed."
    rule = []
    if rate.tried:
        rule = [f"failure_rate=({rate.failed}, {rate.tried}),  # {rate} runs failed"]
    elif passes:
        comment, rule = "The failure rate of this test was not measured.", [f"passes={passes},"]
    lines += call(spec, comment, rule)
    if original is not None:
        comment = (
            "A change of timing can hide the bug from that test, so its original runs too."
        )
        lines += call(original, comment, [f"passes={ORIGINAL_PASSES},"])
    return "\n".join((*lines, ""))


def _names(field: str, names: list[str]) -> Iterable[str]:
    line = f"{field}={_literal(names)},"
    return [line] if len(line) <= _ARGUMENT_WIDTH else _table(field, names)


def _docstring(verdict: str) -> list[str]:
    """Format a verdict as a docstring, with its headline as the summary and its details below."""
    headline, *details = verdict.splitlines() or [""]
    headline = f"{headline[:1].upper()}{headline[1:].removesuffix('.')}."
    lines = textwrap.wrap(headline, _WIDTH - 10, break_long_words=False)
    if len(lines) == 1 and not details:
        return [f'    """{_docstring_line(lines[0])}"""']
    if details:
        lines.append("")
    for line in details:
        lines += textwrap.wrap(
            line, _WIDTH - 4, subsequent_indent="    ", break_long_words=False
        )
    lines = [*map(_docstring_line, lines)]
    return [f'    """{lines[0]}', *(f"    {line}".rstrip() for line in lines[1:]), '    """']


def _docstring_line(line: str) -> str:
    """Escape a line for a string in triple quotes. It can contain any text from a node's log."""
    if line.lstrip().startswith(">>>"):  # pytest --doctest-modules would execute it
        line = f"| {line}"
    escaped = "".join(repr(character)[1:-1] for character in line)
    return re.sub('"(?=")', r'\\"', escaped)


def _arguments(spec: TestSpec, settings: Mapping[str, Any], *, seeded: bool) -> Iterable[str]:
    """Yield the source lines of the arguments that differ from their defaults."""
    for name, value in settings.items():
        has_other_default = name == "time_limit" and spec.traits.delays.restart_s > 0
        if value != ARGUMENTS[name] or has_other_default:
            is_single = isinstance(value, tuple) and len(value) == 1
            yield f"{name}={_literal(value[0] if is_single else value)},"
    if seeded:
        yield f"seed={spec.seed},"
    if spec.schedule:
        yield "# start (seconds), end (seconds), fault, nodes, parameters"
        yield from _table("faults", _fault_rows(spec.schedule))
    if spec.operations:
        columns = "time (seconds), worker, operation, key, value"
        if any(operation.index >= 0 for operation in spec.operations):
            columns += ", index"
        yield f"# {columns}"
        yield from _table("operations", map(_operation_row, spec.operations))


def settings_of(spec: TestSpec, system: SystemUnderTest) -> Mapping[str, Any]:
    """Return the ``splitbrain.run`` arguments for a spec, except its script and seed."""
    added_nodes = instruments_of(system).further_nodes(spec)
    default_options = with_checks(msgspec.structs.replace(spec, options={}), system).options
    default_options = {**default_options, **spec.file_options}  # a changed file takes effect
    return {
        "system": spec.system,
        "on": spec.substrate,
        "nodes": len(spec.nodes) - len(added_nodes),
        "topology": spec.topology or None,
        "concurrency": spec.concurrency,
        "rate": spec.rate_hz,
        "time_limit": spec.time_limit_s,
        "sequences": spec.sequences,
        "nemesis": ",".join(spec.nemesis) or "none",
        "nemesis_interval": spec.nemesis_interval_s,
        "bugs": spec.bugs,
        "options": {
            name: value
            for name, value in spec.options.items()
            if name not in default_options or default_options[name] != value
        },
        "load": tuple(map(_portable_path, spec.load)),
    }


def _portable_path(path: str) -> str:
    """Make a path relative to the working directory, unless it is outside that directory."""
    resolved, directory = Path(path).resolve(), Path.cwd()
    return str(
        resolved.relative_to(directory) if resolved.is_relative_to(directory) else resolved
    )


def _fault_rows(schedule: Sequence[ScheduledFault]) -> Iterable[Any]:
    """Return one row per fault, or schedule file entries if rows cannot express the faults."""
    rows = []
    for start, *stops in faults_of(schedule):
        row: list[Any] = [_seconds(start.time_ns), None, start.f.partition("-")[2]]
        if stops:
            row[1] = _seconds(stops[0].time_ns)
        if start.targets:
            row.append(start.targets[0] if len(start.targets) == 1 else list(start.targets))
        if start.parameters:
            row.append(dict(start.parameters))
        rows.append(tuple(row))
    if schedule_of_rows(rows).faults == tuple(schedule):
        return rows
    return [msgspec.to_builtins(fault) for fault in schedule]


def _operation_row(operation: ScriptedOperation) -> tuple[Any, ...]:
    row: list[Any] = [_seconds(operation.time_ns), operation.worker, operation.f]
    row += [operation.key, operation.value, None if operation.index < 0 else operation.index]
    while row[-1] is None:
        row.pop()
    return tuple(row)


def _seconds(time_ns: int) -> float:
    return time_ns / 1e9


def _table(name: str, rows: Iterable[Any]) -> Iterable[str]:
    yield f"{name}=["
    for row in rows:
        text = _literal(row)
        yield f"    {text}," + ("  # noqa: E501" if len(text) > _ARGUMENT_WIDTH - 5 else "")
    yield "],"


def _literal(value: Any) -> str:
    """Format a value as Python source, preferring double quotes as formatters do.

    >>> print(_literal({"a": (1, None, "it's")}))
    {"a": (1, None, "it's")}
    """
    if isinstance(value, str):
        text = repr(value)
        return f'"{text[1:-1]}"' if text[0] == "'" and '"' not in text else text
    if isinstance(value, Mapping):
        items = (f"{_literal(key)}: {_literal(item)}" for key, item in value.items())
        return f"{{{', '.join(items)}}}"
    if isinstance(value, tuple):
        inner = ", ".join(map(_literal, value))
        return f"({inner},)" if len(value) == 1 else f"({inner})"
    if isinstance(value, list):
        return f"[{', '.join(map(_literal, value))}]"
    if isinstance(value, float) and not math.isfinite(value):
        return f'float("{value}")'
    return repr(value)
