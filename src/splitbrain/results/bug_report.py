"""Formats ``summary.md``, the part of a run's archive that can be pasted into a bug report.

Text from logs, servers and users is either in a code block or escaped, so it cannot become markup.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from splitbrain.contracts.postmortem import NODE_RECORDS, POSTMORTEM, NodeRecord
from splitbrain.results.bands import Application, bands_of, describe
from splitbrain.results.drill.summary import escape
from splitbrain.results.findings.damage import Damage
from splitbrain.results.findings.identity import Identity
from splitbrain.results.findings.record import FindingRecord
from splitbrain.results.leaders import with_leaders
from splitbrain.results.merged_log import MERGED_LOG
from splitbrain.results.runs import StoredRun
from splitbrain.results.text import and_list, clock, count, plural, shorten, visible
from splitbrain.results.verdict_layout import Entry, Form, Label, lay_out
from splitbrain.results.verdict_text import anomaly_text, verdict_text

_STEPS_MAX: Final = 40
_OMITTED_MAX: Final = 3
_LINE_MAX: Final = 1000
_LABEL: Final = re.compile(r"  ([a-z]+) |\S")
_PRECEDING_FAULTS: Final = (Label.FAULT, "nearby", "sequence")
"""The last two labels occur in the stored verdicts of splitbrain 0.3."""
_NOT_KEPT: Final = (
    "The run has no configuration or data of its nodes. They are not kept for existing servers, "
    "for a valid run, or by earlier versions of splitbrain."
)
_CONTENTS: Final = {
    MERGED_LOG: "the logs of all nodes and the faults, in order of time",
    "logs/": "the unchanged log of each node",
    "report.html": "the report, with a timeline and the operations of each anomaly",
    "history.jsonl": "every operation of the clients, and its result",
    NODE_RECORDS: "the command line of each node, and the names of its environment variables",
    f"{POSTMORTEM}/nodes/": "the configuration files of each node, and its final data",
    f"{POSTMORTEM}/plugins/": "the system file or the plugins, without any files that they use",
}


class BugReport(msgspec.Struct, frozen=True, kw_only=True):
    """The facts in a summary.

    Attributes:
        run: a run that has a result.
        name: the directory to which the archive unpacks.
        damages: the run's findings, in the order of its verdict.
        subject: the one that the report is about, if there is any.
        records: what repetitions have shown about them.
        nodes: what the run has kept of each node.
        files: the size of each file in the archive, by its path in the directory.
    """

    run: StoredRun
    name: str
    damages: Sequence[Damage] = ()
    subject: Damage | None = None
    records: Sequence[FindingRecord] = ()
    nodes: Mapping[str, NodeRecord] = {}
    files: Mapping[str, int] = {}


def summary(report: BugReport) -> str:
    run = report.run
    bands = with_leaders(bands_of(run.history, run.faults), run.events, run.spec.nodes)
    verdict = _with_cause(_verdict_lines(report, bands), _record_of(report))
    sections = {
        "Versions": _versions(run),
        "Configuration": _configuration(report),
        "Faults": _steps(run, bands),
        "Reproduction": _reproduction(report),
        "Contents of the archive": _contents(report),
    }
    lines = [f"# {escape(f'{run.spec.system}: {verdict[0]}')}", "", *_block(verdict), ""]
    lines += _finding(report)
    for title, body in sections.items():
        lines += ["", f"## {title}", "", *body]
    return "\n".join(lines) + "\n"


def _block(lines: Sequence[str]) -> list[str]:
    """Return a code block whose fence is longer than any run of backticks in it."""
    text = [shorten(visible(line), _LINE_MAX) for each in lines for line in each.splitlines()]
    longest = max(map(len, re.findall("`+", "\n".join(text))), default=0)
    fence = "`" * max(3, longest + 1)
    return [f"{fence}text", *text, fence]


def _verdict_lines(report: BugReport, bands: Sequence[Application]) -> list[str]:
    """Return the run's verdict, unless that describes another finding."""
    run, subject = report.run, report.subject
    assert run.result is not None
    if subject is not None and subject.kinds and subject != report.damages[0]:
        text = anomaly_text(subject.kinds[0].example, run.history, bands, run.spec.nodes)
    elif run.result.sentence:
        return [run.result.sentence, *run.result.details]
    else:
        text = verdict_text(run.result, run.history, run.spec, run.faults, run.events)
    return [text.sentence, *text.details]


def _record_of(report: BugReport) -> FindingRecord | None:
    if report.subject is None:
        return None
    identity = Identity.of(report.subject)
    return next((each for each in report.records if each.identity.overlaps(identity)), None)


def _with_cause(verdict: list[str], record: FindingRecord | None) -> list[str]:
    """Replace the faults that merely preceded the anomaly by an established cause."""
    if not (record and record.diagnosis and record.diagnosis.established):
        return verdict
    (cause,) = lay_out([Entry(Label.CAUSE, record.diagnosis.statement)], Form.FULL)
    lines, label = verdict[:1], ""
    for line in verdict[1:]:
        if match := _LABEL.match(line):  # other lines continue the previous one
            label = match[1] or ""
        if label not in _PRECEDING_FAULTS:
            lines.append(line)
        elif cause not in lines:
            lines.append(cause)
    return lines


def _finding(report: BugReport) -> Iterator[str]:
    rate = cause = "not measured"
    if record := _record_of(report):
        rate = f"{record.rate} repeated runs" if record.rate.tried else rate
        cause = record.diagnosis.statement if record.diagnosis else cause
    yield f"- Failure rate: {rate}"
    yield f"- Cause: {escape(cause)}"
    if others := [each.symptoms[0] for each in report.damages if each != report.subject]:
        yield f"- Other findings in this run: {escape(', '.join(others))}"


def _versions(run: StoredRun) -> Iterator[str]:
    yield f"- Server: {escape(run.server or f'{run.spec.system} (version not recorded)')}"
    yield f"- splitbrain: {escape(str(run.recorded_by or 'not recorded'))}"
    if run.ci is not None and run.ci.commit:
        yield f"- Commit of the CI job: {escape(run.ci.commit)}"


def _configuration(report: BugReport) -> Iterator[str]:
    spec = report.run.spec
    yield escape(
        f"The workload {spec.workload} ran for up to {spec.time_limit_s:g} s with "
        f"{plural(spec.concurrency, 'client')} on {plural(len(spec.nodes), 'node')} "
        f"(substrate {spec.substrate}, seed {spec.seed})."
    )
    lines = [f"option {name}={value}" for name, value in sorted(spec.options.items())]
    lines += [f"seeded bug {bug}" for bug in spec.bugs]
    for node, record in list(report.nodes.items())[:1]:
        # A launch script has many lines, and is in nodes.json.
        words = ("SCRIPT" if "\n" in word else word for word in record.commands[-1].argv)
        lines.append(f"{node}: {shlex.join(words) or 'the default command of its image'}")
    if lines:
        yield from ("", *_block(lines))


def _steps(run: StoredRun, bands: Sequence[Application]) -> Iterator[str]:
    steps = []
    for band in bands:
        if band.has_struck:
            text = describe(band, run.spec.nodes) + band.leader_clause
            if band.end_ns is not None and not band.single:
                text += f"; healed at {clock(band.end_ns)}"
            if band.error is not None:
                text += f"; this failed: {shorten(band.error, 200)}"
            steps.append(f"At {clock(band.start_ns)}, {text}.")
    for number, step in enumerate(steps[:_STEPS_MAX], start=1):
        yield f"{number}. {escape(step)}"
    if len(steps) > _STEPS_MAX:
        yield from ("", f"The other {len(steps) - _STEPS_MAX} are in `faults.jsonl`.")
    if not steps:
        yield "No fault was injected."


def _reproduction(report: BugReport) -> Iterator[str]:
    spec, directory = report.run.spec, f"./{report.name}"
    commands = [shlex.join(("splitbrain", "run", directory))]
    if report.subject is not None:
        is_first = report.subject == report.damages[0]
        kind = () if is_first else ("--kind", report.subject.symptoms[0])
        commands.append(shlex.join(("splitbrain", "verify", directory, *kind)))
    yield "After you unpack the archive, `run` repeats the test once."
    if report.subject is not None:
        yield "`verify` repeats it until it can state whether the bug is present."
    if not spec.is_simulated:
        yield "Add `-o binaries=DIR` to test another build."
    yield from ("", *_block(commands))


def _contents(report: BugReport) -> Iterator[str]:
    for path, description in _CONTENTS.items():
        if sizes := [size for name, size in report.files.items() if name.startswith(path)]:
            yield f"- `{path}` ({count(-(-sum(sizes) // 1000))} kB): {description}"
    yield "- `spec.json`, `result.json` and other files of the run, which splitbrain reads"
    for sentence in omissions(report):
        yield from ("", escape(sentence))
    yield ""
    yield "The logs, data, configuration and plugins may contain private data."


def omissions(report: BugReport) -> list[str]:
    """Return sentences about the configuration and the data that the archive does not have."""
    if report.run.spec.is_simulated:
        return []
    if not report.nodes:
        return [_NOT_KEPT]
    nodes_by_text: dict[str, list[str]] = {}
    for node, record in report.nodes.items():
        for reason in dict.fromkeys(record.omitted.values()):
            paths = [path for path, each in record.omitted.items() if each == reason]
            names = ["all remaining files" if path == "." else path for path in paths]
            if len(names) > _OMITTED_MAX:
                names[_OMITTED_MAX:] = [plural(len(names) - _OMITTED_MAX, "other file")]
            nodes_by_text.setdefault(f"{and_list(names)} ({reason})", []).append(node)
        for name in record.large_config:
            nodes_by_text.setdefault(f"{name} (too large for a configuration file)", []).append(
                node
            )
    return [
        f"Not kept from {and_list(nodes)}: {text}." for text, nodes in nodes_by_text.items()
    ]
