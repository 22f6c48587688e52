"""The hunt directory, which holds the accumulated results and the runs of the findings.

    store/hunt/hunt.json     findings, coverage points, and the configurations behind them
    store/hunt/index.html    the same information as an HTML page
    store/hunt/runs/         run directories with reports, as in any results directory

Several hunts can share a directory. Each one merges its results into ``hunt.json`` under a lock and
replaces the file atomically.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.outcomes.code_coverage import CodeCoverage, location_of
from splitbrain.campaigns.hunt.outcomes.findings import (
    HuntTotals,
    Tally,
    by_key,
    is_violation,
    open_findings,
)
from splitbrain.campaigns.hunt.workers.tasks import command_of
from splitbrain.contracts.instrumented import instruments_of
from splitbrain.env.nesting import decode_record
from splitbrain.env.removal import remove_directory
from splitbrain.errors import HostError, MalformedFile, NewerStore
from splitbrain.results.findings.lookup import HUNT_FILE, decode_findings, run_directory
from splitbrain.results.hunt_entries import entry_of
from splitbrain.results.hunt_page import (
    Campaign,
    ListedCode,
    ListedFile,
    ListedFinding,
    ListedPoint,
    hunt_page,
)
from splitbrain.results.hunts import FailedRun, Finding, PlaceCoverage
from splitbrain.results.json_encoding import encode_json
from splitbrain.results.legacy.hunts import upgrade_specs
from splitbrain.results.legacy.specs import CURRENT_NAMES
from splitbrain.results.provenance import current_build
from splitbrain.results.runs import locked, write_bytes
from splitbrain.results.verdict_layout import Entry
from splitbrain.runner.catalog import Catalog

FORMAT = 1
"""The format version of ``hunt.json``. Readers reject newer versions."""
_COMMANDS_MAX = 10
"""How many of the rarest coverage points are listed with a command that reaches them."""
_RARE_SHARE = 0.25
"""Code is rarely reached if at most this fraction of the runs reached it."""
_GENERATOR = b'<meta name="generator" content="splitbrain'


class Records:
    """Reads and updates a hunt directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.file = directory / HUNT_FILE
        self.page = directory / "index.html"
        self.runs = directory / "runs"

    def read(self) -> HuntTotals:
        """Return the stored results, which are empty if the file does not exist.

        Raises:
            MalformedFile: the file is corrupt.
            NewerStore: the file was written by a newer version.
            HostError: the file cannot be read.
        """
        try:
            data = self.file.read_bytes()
        except FileNotFoundError:
            return HuntTotals()
        except OSError as error:
            raise HostError(f"cannot read {self.file}: {error.strerror}") from error
        try:
            raw = decode_record(data, dict[str, Any])
            format_ = msgspec.convert(raw.get("format"), int)
            if format_ > FORMAT:
                raise NewerStore(
                    f"{self.file} was written by a newer version of splitbrain (format "
                    f"{format_}; this version reads up to {FORMAT}). Upgrade splitbrain, or "
                    "use a different --directory"
                )
            total = msgspec.convert(
                upgrade_specs({**raw, "findings": {}}), HuntTotals, str_keys=True
            )
            findings = by_key(decode_findings(data, self.directory))
        except msgspec.MsgspecError as error:
            problem = (
                f"not a valid hunt record: {error}. Fix the file, or use a different "
                "--directory"
            )
            raise MalformedFile(self.file, None, problem) from error
        return msgspec.structs.replace(total, findings=findings)

    def add(self, new_knowledge: HuntTotals) -> HuntTotals:
        """Merge new results into the file, and return the combined results of all hunts.

        Raises:
            MalformedFile, NewerStore: the file is no longer readable. It is left unchanged.
            HostError: the file cannot be written.
        """
        try:
            self.directory.mkdir(parents=True, exist_ok=True)
            with locked(self.directory):
                total = self.read() + new_knowledge
                record = {"format": FORMAT, CURRENT_NAMES: True, **msgspec.to_builtins(total)}
                record["recorded_by"] = current_build()
                write_bytes(self.file, encode_json(record) + b"\n")
        except OSError as error:
            raise HostError(f"cannot write {self.file}: {error.strerror}") from error
        return total

    def discard(self, run: Path) -> None:
        """Delete a run directory, and the ``latest`` link if it points there."""
        remove_directory(run, ignore_errors=True)
        with contextlib.suppress(OSError):
            if not (self.runs / "latest").exists():
                (self.runs / "latest").unlink()


# --- the page -----------------------------------------------------------------------------------


def coverage(knowledge: HuntTotals, catalog: Catalog) -> Sequence[PlaceCoverage]:
    """List the coverage points of the systems that the hunts have simulated."""
    systems = [make() for make in catalog.systems.values()]
    return [
        PlaceCoverage(
            name=name,
            description=point.description,
            prevented=point.prevented,
            runs=knowledge.places.get(name, Tally()).runs,
        )
        for system in systems
        if instruments_of(system).places.keys() & knowledge.places
        for name, point in instruments_of(system).places.items()
    ]


def write_page(
    records: Records,
    knowledge: HuntTotals,
    catalog: Catalog,
    catalogs: Catalogs,
    left_out: Mapping[str, Mapping[str, str]] | None = None,
    doubt: str = "",
    known: Collection[str] = (),
    limits: Sequence[Entry] = (),
) -> None:
    """Write the directory's HTML page. The last four arguments are the latest hunt's.

    Raises:
        HostError: the page cannot be written, or would overwrite a file that splitbrain did not
            create.
    """
    try:
        is_foreign = records.page.exists() and _GENERATOR not in records.page.read_bytes()
    except OSError as error:
        raise HostError(f"cannot read {records.page}: {error.strerror}") from error
    if is_foreign:
        raise HostError(
            f"cannot write the hunt's report: {records.page} already exists and was not "
            "created by splitbrain, so it is not overwritten"
        )

    def listed(findings: Sequence[Finding]) -> Sequence[ListedFinding]:
        return [
            ListedFinding(
                finding,
                entry_of(finding, records.directory, is_known=finding.key in known),
                _report_url(finding, records),
                [(run, _report_url(run, records)) for run in finding.examples],
            )
            for finding in findings
        ]

    findings = knowledge.findings.values()
    failing = sorted(open_findings(knowledge), key=lambda finding: finding.key in known)
    rarest = sorted(knowledge.places.items(), key=lambda item: item[1].runs)[:_COMMANDS_MAX]
    campaign = Campaign(
        runs=knowledge.runs,
        simulated_s=knowledge.simulated_s,
        processor_s=knowledge.processor_s,
        undecided={reason: tally.runs for reason, tally in knowledge.undecided.items()},
        findings=listed(failing),
        has_violation=any(
            is_violation(each.cause) for each in failing if each.key not in known
        ),
        undecided_commands={
            reason: command_of(tally.configurations[-1], catalogs)
            for reason, tally in knowledge.undecided.items()
            if tally.configurations
        },
        gone=listed([finding for finding in findings if finding.gone]),
        places=coverage(knowledge, catalog),
        faults=knowledge.faults,
        tried=knowledge.tried,
        sequences=knowledge.sequences,
        left_out=left_out or {},
        doubt=doubt,
        limits=limits,
        code=[_listed_code(*item, catalogs) for item in sorted(knowledge.code.items())],
        commands={
            name: command_of(tally.configurations[-1], catalogs)
            for name, tally in rarest
            if tally.configurations
        },
    )
    write_bytes(records.page, hunt_page(campaign).encode())


def _listed_code(system: str, code: CodeCoverage, catalogs: Catalogs) -> ListedCode:
    """List the code of a program that no run reached, and the code that the fewest runs reached."""
    points = {
        name: ListedPoint(name, location_of(name)[1], text, file.runs.get(name, 0))
        for file in code.files.values()
        for name, text in file.points.items()
    }
    files = [
        ListedFile(
            path,
            len(file.points),
            sorted(
                (points[name] for name in file.points if name not in file.runs),
                key=lambda point: (point.line, point.name),
            ),
        )
        for path, file in sorted(code.files.items())
    ]
    rarest = sorted(code.rarest_points().items(), key=lambda item: item[1])[:_COMMANDS_MAX]
    # Every run reaches the start of a file, whose counts begin again when it is edited.
    file_runs = {path: max(file.runs.values(), default=0) for path, file in code.files.items()}
    file_runs[""] = max(file_runs.values(), default=0)
    commands = [
        (points[name], command_of(code.configurations[seed], catalogs))
        for seed, (runs, name) in rarest
        if name in points and runs <= _RARE_SHARE * file_runs[location_of(name)[0]]
    ]
    return ListedCode(system, files, commands)


def _report_url(run: Finding | FailedRun, records: Records) -> str:
    """Return the report's URL relative to the page, even if the directory has been moved."""
    directory = run_directory(run.directory, records.directory)
    if directory is None or not (report := directory / "report.html").is_file():
        return ""
    return quote(report.relative_to(records.directory).as_posix())
