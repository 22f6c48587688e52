"""The directory of hunts: what they know, in ``hunt.json``, and the runs of their findings.

    store/hunt/hunt.json     places, and the worlds that reached them; findings
    store/hunt/index.html    the same as a page
    store/hunt/runs/         run directories with reports, as in any store

Several hunts may share it.  Each adds what it has learnt to what is there, under a lock, and
replaces the file atomically.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path, PurePath
from typing import Any
from urllib.parse import quote

import msgspec

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.findings import Knowledge, Tally, by_cause, is_violation
from splitbrain.campaigns.hunt.tasks import command_of
from splitbrain.contracts.system import with_defaults
from splitbrain.env.nesting import decode_record
from splitbrain.errors import HostError, MalformedFile, NewerStore
from splitbrain.results.hunt_page import Campaign, ListedFinding, hunt_page
from splitbrain.results.hunts import Finding, PlaceCoverage
from splitbrain.results.runs import locked, write_bytes
from splitbrain.runner.catalog import Catalog

FORMAT = 1
"""Version of ``hunt.json``; a reader refuses a newer one."""
_COMMANDS_MAX = 10
"""So many of the rarest places get the command of a run that reached them."""
_GENERATOR = b'<meta name="generator" content="splitbrain'


class Records:
    """The directory, as one hunt uses it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.file = directory / "hunt.json"
        self.page = directory / "index.html"
        self.runs = directory / "runs"

    def read(self) -> Knowledge:
        """The stored knowledge; empty if there is no file.

        Raises:
            MalformedFile: it is damaged.
            NewerStore: a newer version wrote it.
            HostError: it cannot be read.
        """
        try:
            data = self.file.read_bytes()
        except FileNotFoundError:
            return Knowledge()
        except OSError as error:
            raise HostError(f"cannot read {self.file}: {error.strerror}") from error
        try:
            raw = decode_record(data, dict[str, Any])
            format_ = msgspec.convert(raw.get("format"), int)
            if format_ > FORMAT:
                raise NewerStore(
                    f"{self.file}: written by a newer splitbrain (format {format_}, this one reads "
                    f"up to {FORMAT}); upgrade splitbrain, or give another --directory"
                )
            return msgspec.convert(raw, Knowledge)
        except msgspec.MsgspecError as error:
            problem = f"not a record of hunts: {error}; mend it, or give another --directory"
            raise MalformedFile(self.file, None, problem) from error

    def add(self, new_knowledge: Knowledge) -> Knowledge:
        """Add what a hunt has learnt since its last call; returns the knowledge of all hunts.

        Raises:
            MalformedFile, NewerStore: the file has been damaged meanwhile; it stays as it is.
            HostError: it cannot be written.
        """
        try:
            self.directory.mkdir(parents=True, exist_ok=True)
            with locked(self.directory):
                total = self.read() + new_knowledge
                record = {"format": FORMAT, **msgspec.to_builtins(total)}
                write_bytes(self.file, msgspec.json.encode(record) + b"\n")
        except OSError as error:
            raise HostError(f"cannot write {self.file}: {error.strerror}") from error
        return total


# --- the page -----------------------------------------------------------------------------------


def coverage(knowledge: Knowledge, catalog: Catalog) -> Sequence[PlaceCoverage]:
    """The places of the systems that these hunts have simulated."""
    systems = [with_defaults(make()) for make in catalog.systems.values()]
    return [
        PlaceCoverage(
            name=name,
            description=place.description,
            prevented=place.prevented,
            runs=knowledge.places.get(name, Tally()).runs,
        )
        for system in systems
        if system.places.keys() & knowledge.places
        for name, place in system.places.items()
    ]


def write_page(
    records: Records, knowledge: Knowledge, catalog: Catalog, catalogs: Catalogs
) -> None:
    """Write the page of the directory.

    Raises:
        HostError: it cannot be written, or somebody else's page is there.
    """
    try:
        is_foreign = records.page.exists() and _GENERATOR not in records.page.read_bytes()
    except OSError as error:
        raise HostError(f"cannot read {records.page}: {error.strerror}") from error
    if is_foreign:
        raise HostError(f"{records.page} was not written by splitbrain, and stays as it is")

    def listed(findings: Sequence[Finding]) -> Sequence[ListedFinding]:
        return [ListedFinding(finding, _report_url(finding, records)) for finding in findings]

    findings = knowledge.findings.values()
    failing = [finding for finding in findings if not finding.gone]
    rarest = sorted(knowledge.places.items(), key=lambda item: item[1].runs)[:_COMMANDS_MAX]
    campaign = Campaign(
        runs=knowledge.runs,
        simulated_s=knowledge.simulated_s,
        processor_s=knowledge.processor_s,
        undecided={reason: tally.runs for reason, tally in knowledge.undecided.items()},
        causes=[listed(cause) for cause in by_cause(failing)],
        has_violation=any(is_violation(finding.cause) for finding in failing),
        gone=listed([finding for finding in findings if finding.gone]),
        places=coverage(knowledge, catalog),
        commands={
            name: command_of(tally.worlds[-1], catalogs)
            for name, tally in rarest
            if tally.worlds
        },
    )
    write_bytes(records.page, hunt_page(campaign).encode())


def _report_url(finding: Finding, records: Records) -> str:
    """Relative to the page; the directory may have been moved since the run, as CI does with caches."""
    parts = PurePath(finding.directory).parts
    for start in reversed(range(len(parts))):
        report = Path(*parts[start:], "report.html")
        if parts[start] == records.runs.name and (records.directory / report).is_file():
            return quote(report.as_posix())
    return ""
