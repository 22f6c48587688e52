"""The pages of a sweep and of one attempt.

``overview`` summarizes an attempt, ``diagram`` lays out its sequence diagram, and ``table`` builds
the table of calls against faults. A page is self-contained, and needs JavaScript only for its Copy
button.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec.structs import asdict, replace

from splitbrain.results.attempt_calls import (
    AttemptComparison,
    calls_of,
    compare,
    has_startup,
    is_startup_struck,
)
from splitbrain.results.attempts import call_evidence
from splitbrain.results.baselines import (
    UNREADABLE,
    Baseline,
    Reader,
    baseline_of,
    serial_baseline_of,
)
from splitbrain.results.report.template import page_assets, resource, templates_of
from splitbrain.results.report.verdict_rows import Opening, Row, opening_of, rows_of
from splitbrain.results.runs import StoredRun, is_at_work, read_run, write_bytes
from splitbrain.results.stored_result import StoredResult
from splitbrain.results.stored_sweeps import (
    attempt_result,
    read_sweep,
    repeat_command,
    sweep_of,
    sweep_result,
)
from splitbrain.results.sweep_page.diagram import diagram_of
from splitbrain.results.sweep_page.overview import background_of, overview_of
from splitbrain.results.sweep_page.table import site_columns, site_rows, table_of
from splitbrain.results.sweeps import Lead, SweepRecord, attempt_directory
from splitbrain.results.text import shorten, span
from splitbrain.results.verdict_layout import Label

_HERE: Final = "splitbrain.results.sweep_page"
_PAGE: Final = "report.html"
_LOGS_MAX: Final = 30
_LOG_LINE_MAX: Final = 500
_EVIDENCE_MAX: Final = 5


def write_sweep_page(directory: Path, output: Path | None = None) -> Path:
    """Write the page of a sweep, by default into its directory, and return its path."""
    link = partial(_stored_link, directory) if output is None else lambda _: ""
    path = output or directory / _PAGE
    write_bytes(path, sweep_page(directory, link).encode())
    return path


def _stored_link(directory: Path, number: int) -> str:
    page = attempt_directory(directory, number) / _PAGE
    return page.relative_to(directory).as_posix() if page.is_file() else ""


def write_attempt_page(directory: Path, output: Path | None = None) -> Path:
    """Write the page of an attempt, by default into its directory, and return its path."""
    sweep = sweep_of(directory)
    path = output or directory / _PAGE
    has_link = sweep is not None and output is None and (sweep / _PAGE).is_file()
    links = {"Sweep": f"../../{_PAGE}"} if has_link else {}
    record = None if sweep is None else read_sweep(sweep)
    write_bytes(path, attempt_page(read_run(directory), record, links).encode())
    return path


def sweep_page(
    directory: Path,
    link: Callable[[int], str],
    links: Mapping[str, str] = {},
    read: Reader = read_run,
) -> str:
    """Render the page of a sweep, whether it has finished or not.

    Args:
        link: returns the URL of an attempt's page, or "" if it has none.
        links: the URLs for the page's header, by label.
        read: reads the directory of an attempt.
    """
    record = read_sweep(directory)
    shown: dict[str, Any] = {}
    number: int | str | None = record.failure
    path = None if record.failure is None else attempt_directory(directory, record.failure)
    if path is None and record.leads and record.leads[0].run:
        path = directory / record.leads[0].run
        number = record.leads[0].run.removeprefix("runs/")
    if path is not None:
        try:
            shown = _attempt_context(read(path), record, directory, read)
        except UNREADABLE as error:
            shown = {"problem": f"Attempt {number} cannot be shown: {error}"}
    result = sweep_result(record, directory)
    word = "running" if is_at_work(directory) else "no verdict"
    return _render(
        result,
        word=record.verdict or word,
        subject="sweep",
        name=record.name,
        command=record.repeat_command,
        links=links,
        recorded_by=record.recorded_by,
        number=number,
        leads=record.leads,
        record=record,
        table=table_of(record),
        sites=site_rows(record),
        site_columns=site_columns(record),
        link=lambda number: "#attempt" if number == record.failure else link(number),
        **shown,
    )


def attempt_page(
    run: StoredRun,
    record: SweepRecord | None,
    links: Mapping[str, str],
    read: Reader = read_run,
) -> str:
    """Render the page of an attempt. ``record`` describes its sweep, if that is known."""
    result = attempt_result(run)
    name = run.path.resolve().name
    return _render(
        result,
        word=result.verdict,
        subject=f"attempt {name}",
        name=record.name if record else "a sweep",
        command=repeat_command(record, name) if record else "",
        links=links,
        recorded_by=run.recorded_by,
        number=name,
        **_attempt_context(run, record, run.path.resolve().parent.parent, read),
    )


def _attempt_context(
    run: StoredRun, record: SweepRecord | None, sweep: Path, read: Reader
) -> dict[str, Any]:
    calls = calls_of(run)
    baseline: Baseline | None = None
    is_control = run.path.resolve().parent.name == "controls"
    name = run.path.resolve().name
    if record is not None and is_control:
        baseline = serial_baseline_of(record, sweep, f"controls/{name}", read)
    if record is not None and (is_control or not _is_passed_recording(record, name)):
        baseline = baseline or baseline_of(record, sweep, calls, read)
    comparison = compare(calls, baseline.calls) if baseline else AttemptComparison()
    logs = [
        (node, [shorten(line, _LOG_LINE_MAX) for line in lines])
        for node, lines in run.log_tails.items()
        if lines
    ]
    is_startup_uncompared = (
        baseline is not None and is_startup_struck(calls) and not has_startup(baseline.calls)
    )
    return {
        "baseline": baseline,
        "is_startup_uncompared": is_startup_uncompared,
        "is_unchanged": baseline is not None and not comparison.marks,
        "overview": overview_of(calls, comparison),
        "diagram": diagram_of(run, calls, comparison),
        "call_lines": call_evidence([asdict(call) for call in calls]),
        "background": background_of(calls),
        "logs": logs[:_LOGS_MAX],
    }


def _is_passed_recording(record: SweepRecord, name: str) -> bool:
    return any(
        (str(attempt.number), attempt.purpose, attempt.result) == (name, "recording", "passed")
        for attempt in record.attempts
    )


def _opening(details: Sequence[str], context: Mapping[str, Any]) -> Opening:
    """Leave room on the first screen for the overview of the calls, or for the card of a lead."""
    leads = context.get("leads", ())
    rows = _without_lead_steps(rows_of(details), leads)
    record: SweepRecord | None = context.get("record")
    if record is None or record.failure is not None:
        calls = {_words(row.text) for row in rows_of(context.get("call_lines", ()))}
        return opening_of(rows, _EVIDENCE_MAX, partial(_is_in_overview, calls))
    if leads or record.findings:  # each has a card
        rows = [row for row in rows if row.section not in (Label.LEAD, Label.FINDING)]
    if not any(row.label == Label.TESTED for row in rows):
        rows = list(map(_as_scope, rows))
    opening = opening_of(rows)
    if not leads:
        return opening
    # The lead's own command comes first, so the other steps follow its card.
    warnings = [row for row in opening.steps if row.section == Label.WARNING]
    steps = [row for row in opening.steps if row.section == Label.NEXT]
    return replace(opening, steps=warnings, scope=[*steps, *opening.scope])


def _is_in_overview(calls: Collection[str], row: Row) -> bool:
    """The lines of earlier versions had no label, so their first column is taken for one."""
    is_call = _words(row.text) in calls or _words(f"{row.label} {row.text}") in calls
    return is_call and row.section != Label.FAULT


def _words(text: str) -> str:
    return " ".join(text.split())


def _without_lead_steps(rows: Sequence[Row], leads: Sequence[Lead]) -> list[Row]:
    """Remove the next steps that the cards of the leads have."""
    texts = [text for lead in leads for text in (lead.repeat_command, lead.check_usage) if text]
    endings = (*texts, "(--dismiss)")
    kept = []
    is_on_card = False
    for row in rows:
        if row.label:
            is_on_card = row.label == Label.NEXT and row.text.endswith(endings)
        if not is_on_card:
            kept.append(row)
    return kept


def _as_scope(row: Row) -> Row:
    """Earlier versions used many labels for what a sweep without a failure had tested."""
    return row if row.is_limit else replace(row, section=Label.TESTED)


def split_at_call(cause: str, record: SweepRecord) -> tuple[str, str, str]:
    """Partition the cause of a lead at the call that it names, so that the call is set as code."""
    names = (f"{call.caller} -> {call.callee} {call.shape}" for call in record.calls)
    name = max((name for name in names if name in cause), key=len, default="")
    return cause.partition(name) if name else (cause, "", "")


def _render(result: StoredResult, **context: Any) -> str:
    assets = page_assets(
        resource("report.css") + resource("sweep.css", _HERE),
        resource("copy.js") + resource("commands.js"),
    )
    defaults = {"diagram": None, "logs": (), "problem": "", "table": None, "leads": ()}
    opening = _opening(result.details, context)
    template = templates_of(_HERE, (shorten, span, split_at_call)).get_template("sweep.html.j2")
    return template.render(
        {**defaults, **assets, **context, "result": result, "opening": opening}
    )
