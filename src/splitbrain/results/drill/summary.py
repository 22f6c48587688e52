r"""``summary.md``: the results of a drill for a CI job's page.

The summary starts with the counts. It then lists each unexpected result with its seed, its verdict
and the command that repeats it, followed by the other scenarios in a collapsed section. GitHub
ignores a summary larger than 1 MiB, so rows are omitted if necessary, passing ones first, and a
note reports the omission.

Verdicts contain values from systems that may be broken or malicious. Every character with a meaning
in Markdown or HTML is therefore written as a numeric entity, which no parser treats as markup, and
links and user mentions are broken up.

    >>> escape("*k* | <b> @me")
    '&#42;k&#42; &#124; &#60;b&#62; @<!-- -->me'

**GitHub's step summary** is a file to which every tool in a step appends. A drill replaces its own
section of that file after each scenario, and preserves the text before and after it. The section is
delimited by two comments with the drill's ID, so two drills in the same step each have their own.

Unlike the other outputs, this file is written in place instead of being replaced by a rename.
Otherwise a shell that has it open for appending (``... | tee -a "$GITHUB_STEP_SUMMARY"``) would
keep writing to the deleted file. A lock serializes writes from several drills, and GitHub's runner
reads the file at the end of the step.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Sequence
from pathlib import Path

from splitbrain.errors import HostError
from splitbrain.results.drill.cases import (
    FIGURES,
    Case,
    cases_of,
    counts_line,
    faults_text,
    figure_text,
    headline,
    is_in_shard,
    long_time,
    outcome,
    report_of,
    symbol,
    worst_figure,
)
from splitbrain.results.drill.record import DrillRecord, ScenarioRecord
from splitbrain.results.text import count, join_lines, plural, shorten, split_details, visible

LIMIT_BYTES = 1_000_000
"""A little less than the 1 MiB that GitHub accepts for the summary of a step."""

_SENTENCE_LENGTH = 600
_COMMAND_LENGTH = 2_000
_SPECIAL = re.compile(r"[\\`*_{}\[\]<>|~$&#!\"'^=]")
_REFERENCE = re.compile(r"@|(?<=:)(?=//)|(?<=www)(?=\.)", re.IGNORECASE)
_NOT_AS_EXPECTED = ("failed", "error", "unknown")


def escape(text: str) -> str:
    """Collapse text to one line, and escape it so that Markdown and HTML show it literally."""
    text = " ".join(visible(text).split())
    text = _SPECIAL.sub(lambda match: f"&#{ord(match.group())};", text)
    return _REFERENCE.sub(lambda match: f"{match.group()}<!-- -->", text)


def summary(record: DrillRecord, limit_bytes: int = LIMIT_BYTES) -> str:
    """Return at most ``limit_bytes`` of UTF-8 Markdown; empty if not even the counts fit."""
    scenarios = [scenario for scenario in record.scenarios if is_in_shard(scenario)]
    unexpected = [
        scenario
        for status in _NOT_AS_EXPECTED
        for scenario in scenarios
        if scenario.status == status
    ]
    unexpected_rows = [
        _unexpected_row(record, scenario, case)
        for scenario in unexpected
        for case in cases_of(scenario)
        if case.status in _NOT_AS_EXPECTED
    ]
    other_rows = [
        _other_row(scenario)
        for scenario in scenarios
        if scenario.status not in _NOT_AS_EXPECTED
    ]
    heading = _head(record)
    free_bytes = limit_bytes - len(heading.encode()) - _RESERVED_BYTES
    shown_unexpected, free_bytes = _fitting_rows(unexpected_rows, free_bytes)
    shown_others, _ = _fitting_rows(other_rows, free_bytes)
    tables = [
        *_unexpected_lines(shown_unexpected, len(unexpected_rows)),
        *_other_lines(shown_others, len(other_rows)),
    ]
    texts = ("\n".join([heading, *tables]), heading)
    return next((text for text in texts if len(text.encode()) <= limit_bytes), "")


_RESERVED_BYTES = 2_000
"""Bytes reserved for table headers and for the notes about omitted rows."""


def _fitting_rows(rows: Sequence[str], free_bytes: int) -> tuple[list[str], int]:
    """The first rows that fit, and the number of bytes that are still free."""
    fitting = []
    for row in rows:
        if len(row.encode()) + 1 > free_bytes:
            break
        free_bytes -= len(row.encode()) + 1
        fitting.append(row)
    return fitting, free_bytes


def _head(record: DrillRecord) -> str:
    shard = f" (shard {escape(record.shard)})" if record.shard else ""
    name = f"{symbol(outcome(record))} drill {escape(record.name)}{shard}"
    lines = [f"## {name}: {escape(headline(record))}", "", counts_line(record)]
    if not record.finished:
        lines += ["", "_The drill has not finished._"]
    if record.command:
        lines += ["", f"To rerun: {_code(record.command)}"]
    return "\n".join(lines) + "\n"


def _table(head: str, rows: Sequence[str]) -> list[str]:
    columns = head.count("|") - 1
    return [head, "|" + "---|" * columns, *rows, ""] if rows else []


def _unexpected_lines(rows: Sequence[str], total: int) -> list[str]:
    if not total:
        return []
    lines = ["### Unexpected results", ""]
    lines += _table("| | scenario | seed | result | command to rerun |", rows)
    if total > len(rows):
        left_out = plural(total - len(rows), "more run")
        note = f"Omitted {left_out} with unexpected results to keep this summary short."
        lines += [f"{note} See index.html.", ""]
    return lines


def _other_lines(rows: Sequence[str], total: int) -> list[str]:
    if not total:
        return []
    names = " | ".join(name.removesuffix("_s").replace("_", " ") for name in FIGURES)
    lines = ["<details>", f"<summary>{plural(total, 'other scenario')}</summary>", ""]
    lines += _table(f"| | scenario | expected | faults | runs | {names} | duration |", rows)
    if total > len(rows):
        left_out = count(total - len(rows))
        lines += [f"Omitted {left_out} more to keep this summary short. See index.html.", ""]
    return [*lines, "</details>", ""]


def _unexpected_row(record: DrillRecord, scenario: ScenarioRecord, case: Case) -> str:
    run = case.run
    message = escape(shorten(join_lines(visible(case.message)), _SENTENCE_LENGTH))
    kind_text = f" ({escape(case.kind)})" if case.status != "failed" and case.kind else ""
    report = report_of(record, run) if run else ""
    bugs = f"<br>bugs: {escape(', '.join(scenario.bugs))}" if scenario.bugs else ""
    return _row(
        f"{symbol(case.status)} {case.status}{kind_text}",
        escape(scenario.name) + bugs,
        str(run.seed) if run else "",
        message + _details_html(case.details) + (f"<br>report: {_code(report)}" if report else ""),
        _code(run.again) if run and run.again else "",
    )  # fmt: skip


def _details_html(details: Sequence[str]) -> str:
    """Format the evidence and totals of a verdict as further lines of a table cell."""
    evidence, totals = split_details(details)
    width = max((len(label) for label, _ in evidence), default=0)
    # The labels are padded code spans, so they line up while the text after them can wrap.
    lines = [
        f"<code>{escape(label)}{'&nbsp;' * (width - len(label))}</code> "
        + escape(shorten(text, _SENTENCE_LENGTH))
        for label, text in evidence
    ]
    lines += [escape(shorten(totals, _SENTENCE_LENGTH))] if totals else []
    return "".join(f"<br>{line}" for line in lines)


def _other_row(scenario: ScenarioRecord) -> str:
    status = f"{symbol(scenario.status)} {scenario.status}"
    figures = ((name, worst_figure(scenario, name)) for name in FIGURES)
    return _row(
        status + (f": {escape(scenario.why)}" if scenario.why else ""),
        escape(scenario.name),
        scenario.expect,
        escape(faults_text(scenario.nemesis)),
        str(len(scenario.runs)),
        *("" if value is None else figure_text(name, value) for name, value in figures),
        long_time(scenario.seconds),
    )


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def _code(text: str) -> str:
    """Format text as HTML ``<code>``, because a table would split a code span at ``|``."""
    return f"<code>{escape(shorten(text, _COMMAND_LENGTH))}</code>"


# --- GitHub's step summary -----------------------------------------------------------------------


def write_step_summary(record: DrillRecord, path: Path) -> None:
    """Write the drill's section to the step summary, replacing its previous version.

    Raises:
        HostError: the file cannot be written.
    """
    import fcntl  # Windows does not have it

    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        with os.fdopen(descriptor, "r+b", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            content = insert_section(file.read(), record)
            written = 0
            while written < len(content):
                written += os.pwrite(file.fileno(), content[written:], written)
            file.truncate(len(content))
    except OSError as error:
        raise HostError(
            f"cannot write the GitHub Actions step summary {path}: {error.strerror}"
        ) from error


def insert_section(
    content: bytes, record: DrillRecord, limit_bytes: int = LIMIT_BYTES
) -> bytes:
    """Return ``content`` with the drill's section, shortened to fit within the limit.

    If the rest of the file leaves no room, the section is omitted.
    """
    begin, end = _section_markers(record)
    before, found_begin, rest = content.partition(begin)
    _, found_end, after = rest.partition(end)
    if found_begin and not found_end:
        after = b""  # a killed writer left a partial section, which runs to the end
    if before and not before.endswith(b"\n"):
        before += b"\n"
    overhead = len(before) + len(begin) + len(end) + len(after) + 2
    text = summary(record, max(limit_bytes - overhead, 0)).encode()
    if not text:
        return before + after
    return b"".join([before, begin, b"\n", text, end, after or b"\n"])


def _section_markers(record: DrillRecord) -> tuple[bytes, bytes]:
    """Return the comments around a drill's section. A hash is used, as a name may hold ``-->``."""
    directory = str(Path(record.directory).absolute()) if record.directory else ""
    identity = f"{record.name}\0{directory}\0{record.started}"
    name = hashlib.sha256(identity.encode(errors="replace")).hexdigest()[:16]
    return (
        f"<!-- splitbrain drill {name} -->".encode(),
        f"<!-- end of drill {name} -->".encode(),
    )
