"""What all hunts of a directory have found and reached: for its page, and for ``list places``."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path, PurePath
from urllib.parse import quote

from splitbrain.campaigns.drill.matrix import Catalogs
from splitbrain.campaigns.hunt.findings import Knowledge, Tally, by_cause, is_violation
from splitbrain.campaigns.hunt.records import Records
from splitbrain.campaigns.hunt.tasks import command_of
from splitbrain.contracts.system import with_defaults
from splitbrain.errors import HostError
from splitbrain.results.hunt_page import Campaign, ListedFinding, hunt_page
from splitbrain.results.hunts import Finding, PlaceCoverage
from splitbrain.results.runs import write_bytes
from splitbrain.runner.catalog import Catalog

_COMMANDS_MAX = 10
"""So many of the rarest places get the command of a run that reached them."""
_GENERATOR = b'<meta name="generator" content="splitbrain'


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
