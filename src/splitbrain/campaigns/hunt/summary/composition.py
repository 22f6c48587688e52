"""Composes the verdict of a hunt.

    INVALID: 1 finding in 14 runs
      finding    etcd-lost-write: lost write on key 3
      cause      needs a partition of the leader: 9 of 10 runs failed, and 0 of 10 on a follower
      tested     14 runs of 3 workloads on etcd, with 120 faults of 9 kinds (2 min 0 s, seed 1)
      untested   12 workloads and 7 kinds of fault, because the time ran out
      next       after you fix the bug: splitbrain verify etcd-lost-write
                 to test more: raise --minutes (--verbose lists what is untested)
      report     store/hunt/index.html

The headline follows the exit code: 0 is valid, 1 is invalid, and any other is unknown.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from splitbrain.campaigns.hunt.outcomes.findings import HARNESS
from splitbrain.campaigns.hunt.request import HuntRequest, HuntResult
from splitbrain.campaigns.hunt.summary.doubts import doubt_entries, undecided_reasons
from splitbrain.campaigns.hunt.summary.findings import brief_findings, full_findings, next_steps
from splitbrain.campaigns.hunt.summary.scope import (
    coverage_entries,
    tested_entries,
    unmet_entries,
    unreached,
    untested_entries,
)
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID
from splitbrain.contracts.settings import duration_text
from splitbrain.env.native_crash import CLIENT_PROGRAM_ADVICE
from splitbrain.results.hunt_entries import entry_of
from splitbrain.results.hunt_text import CLIENT_CRASHED, undecided_text
from splitbrain.results.hunts import Finding, HuntOutput, Lead
from splitbrain.results.text import and_list, one_line_command, plural, with_verdict
from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out, paragraph, select

_LINES_MAX: Final = 25
"""The findings get what the other lines of the brief form leave of this many."""
_NAMES_MAX: Final = 2
_LEADS_MAX: Final = 2


def verdict_lines(
    request: HuntRequest,
    result: HuntResult,
    output: HuntOutput,
    form: Form,
    *,
    coverage: Mapping[str, int],
    unmet: Sequence[str],
) -> list[str]:
    """Return the headline and the lines below it.

    Args:
        coverage: the number of runs of all hunts that reached each coverage point.
        unmet: the assertions of the nodes that no run has met.
    """
    steps = _next_steps(request, result, output, form)
    entries = [
        *_error_entries(result),
        *_lead_entries(output),
        *_earlier_entries(result, form),
        *tested_entries(output),
        *_effort_entries(result),
        *untested_entries(output, _ending(request, result)),
        *coverage_entries(coverage, Form.FULL if result.findings else Form.BOTH),
        *unmet_entries(unmet),
        *doubt_entries(result),
        *(Entry("" if number else Label.NEXT, text) for number, text in enumerate(steps)),
        Entry(Label.REPORT, _report(result)),
    ]
    if form is Form.FULL:
        findings = list(full_findings(result.findings))
    else:
        findings = brief_findings(result.findings, _LINES_MAX - 1 - len(select(entries, form)))
    return [_headline(result), *lay_out([*findings, *entries], form)]


def _headline(result: HuntResult) -> str:
    runs = plural(result.own.runs, "run")
    new = "new " if result.known_findings else ""
    findings = f"{plural(len(result.findings), f'{new}finding')} in {runs}"
    if result.exit_code == 1:
        return with_verdict(findings, INVALID)
    if result.unsupported or result.lost_scheduler:
        return with_verdict(f"an error stopped the hunt after {runs}", UNKNOWN)
    if any(finding.cause.checker == HARNESS for finding in result.findings):
        return with_verdict(
            f"a test ended with an error instead of a verdict ({findings})", UNKNOWN
        )
    if result.findings:
        return with_verdict(f"the system did not recover or respond ({findings})", UNKNOWN)
    if not result.saved:
        return with_verdict("the results of the hunt could not be saved", UNKNOWN)
    if result.doubt:
        return with_verdict(result.doubt, UNKNOWN)
    return with_verdict(f"no {new}bug was found in {runs}; a longer hunt may find one", VALID)


def _error_entries(result: HuntResult) -> Iterator[Entry]:
    for line in result.unsupported.splitlines():
        yield Entry(Label.DETAIL, line)
    if result.lost_scheduler:
        yield Entry(Label.DETAIL, "the connection to the Dask scheduler was lost")


def _leads(output: HuntOutput) -> list[Lead]:
    return [lead for tally in output.sequences.values() for lead in tally.leads]


def _lead_entries(output: HuntOutput) -> Iterator[Entry]:
    for number, lead in enumerate(_leads(output)):
        form = Form.BOTH if number < _LEADS_MAX else Form.FULL
        yield from paragraph(Label.LEAD, lead.text, form)
    if unlisted := _leads(output)[_LEADS_MAX:]:
        yield Entry("", f"and {len(unlisted):,} more, which --verbose lists", Form.BRIEF)


def _earlier_entries(result: HuntResult, form: Form) -> Iterator[Entry]:
    """Yield the findings that do not affect the verdict."""
    if known := result.known_findings:
        text = f"{plural(len(known), 'known finding')}, which the verdict ignores"
        yield from paragraph(Label.FOUND, f"{text}: {_names(known, form)}")
    if gone := [finding for finding in result.own.findings.values() if finding.gone]:
        text = f"{plural(len(gone), 'earlier finding')}, which no longer occurred"
        yield from paragraph(Label.CHECKED, f"{text}: {_names(gone, form)}")


def _names(findings: Sequence[Finding], form: Form) -> str:
    names = [finding.key for finding in findings]
    if form is Form.BRIEF and len(names) > _NAMES_MAX:
        names = [names[0], f"{len(names) - 1:,} more"]
    return and_list(names)


def _effort_entries(result: HuntResult) -> Iterator[Entry]:
    """Continue the ``tested`` lines of the full form."""
    totals = {"this hunt": result.own}
    if result.total.runs > result.own.runs:
        totals["all hunts in this directory"] = result.total
    for name, total in totals.items():
        test_time, cpu_time = map(duration_text, (total.simulated_s, total.processor_s))
        times = f"{test_time} of test time, {cpu_time} of CPU time"
        yield Entry("", f"{name}: {plural(total.runs, 'run')} ({times})", Form.FULL)


def _has_stopped_at_first(request: HuntRequest, result: HuntResult) -> bool:
    return request.first and bool(result.findings)


def _ending(request: HuntRequest, result: HuntResult) -> str:
    if result.unsupported or result.lost_scheduler:
        return "the hunt stopped"
    if result.interrupted:
        return "the hunt was interrupted"
    if _has_stopped_at_first(request, result):
        return "--first ended the hunt"
    return "the time ran out"


def _next_steps(
    request: HuntRequest, result: HuntResult, output: HuntOutput, form: Form
) -> Iterator[str]:
    yield from _steps_for_findings(request, result.findings, form)
    for lead in _leads(output)[:1]:
        yield f"to repeat the first lead, which may be harmless: {one_line_command(lead.command)}"
    if result.unsupported or result.lost_scheduler:
        yield "fix the error, and hunt again"
        return
    if not result.saved:
        yield f"make sure that {request.directory} can be written, and hunt again"
    if not result.findings:
        yield from _remedies(request, result)
    if result.interrupted:
        more = "hunt again, and let it finish"
    elif _has_stopped_at_first(request, result):
        more = "omit --first"
    else:
        more = "raise --minutes"
    if unreached(output) or result.no_faults or not result.own.runs:
        has_hint = form is Form.BRIEF and unreached(output)
        yield f"to test more: {more}{' (--verbose lists what is untested)' if has_hint else ''}"


def _steps_for_findings(
    request: HuntRequest, findings: Sequence[Finding], form: Form
) -> Iterator[str]:
    if form is Form.BRIEF and len(findings) > 1:
        yield from next_steps(findings[0], request.directory, "the first bug")
        return
    for finding in findings:
        name = finding.key if len(findings) > 1 else "the bug"
        yield from next_steps(finding, request.directory, name)
        if finding.test:
            yield f"to keep a pytest test for {name}: copy {finding.test}"


def _remedies(request: HuntRequest, result: HuntResult) -> Iterator[str]:
    """Yield how to resolve what keeps a hunt without findings from being valid."""
    if result.unconfirmed and (command := result.unconfirmed[0].short_command):
        yield f"to repeat the failed run: {one_line_command(command)}"
    elif result.obstacles and undecided_reasons(result)[0] != CLIENT_CRASHED:
        yield undecided_text(undecided_reasons(result)[0])[1]
    if result.client_crashes:
        yield CLIENT_PROGRAM_ADVICE
    if result.unsettled:
        entry = entry_of(result.unsettled[0], request.directory)
        yield f"to decide whether it is fixed: {entry.verify_command or 'hunt again'}"


def _report(result: HuntResult) -> str:
    """Return the hunt's page, or else the report of the most harmful finding."""
    if result.page is not None:
        return str(result.page)
    directories = [finding.directory for finding in result.findings if finding.directory]
    return f"{directories[0]}/report.html" if directories else ""
