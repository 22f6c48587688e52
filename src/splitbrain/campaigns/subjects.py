"""Finds the failed run and the finding that an argument of ``shrink`` or ``verify`` names."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import msgspec

from splitbrain.campaigns.replay import stored_catalog, stored_run
from splitbrain.checkers.verdict import Result
from splitbrain.errors import RequestError
from splitbrain.results.findings.damage import Damage, damages_of
from splitbrain.results.findings.identity import Identity, is_crash
from splitbrain.results.findings.lookup import (
    hunt_finding,
    merged_findings,
    read_findings,
    run_directory,
)
from splitbrain.results.findings.record import FindingRecord, read_records, record_of
from splitbrain.results.hunts import Finding
from splitbrain.results.runs import StoredRun
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.checking.evaluation import stored_verdict


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """One finding of a stored run.

    Attributes:
        result: the run's verdict.
        damage: the finding's anomalies in that run.
        record: its identity, and what earlier repetitions have shown.
    """

    run: StoredRun
    catalog: Catalog
    result: Result
    damage: Damage
    record: FindingRecord


def locate(finding: str, store: Path, kind: str = "") -> tuple[Path, str]:
    """Return the directory that ``finding`` names, and the kind of its anomaly or "".

    Args:
        finding: a directory, or a hunt's finding. See ``hunt_finding``.
        kind: the kind that the user has chosen.
    """
    located = hunt_finding(finding, store)
    if located is None:
        path = Path(finding)
        if path.name == "latest" and path.is_symlink():  # further runs move this link
            path = path.parent / path.readlink()
        return path, kind
    hunt, found = located
    directory = run_directory(found.directory, hunt)
    if directory is None:
        raise RequestError(
            f"the finding {found.key} has no run in {hunt / 'runs'}. To create one, run: "
            f"{found.command}"
        )
    return directory, kind or found.symptom


def merged_into(finding: str, store: Path) -> list[Finding]:
    """Return the findings that were merged into the one that an argument names."""
    located = hunt_finding(finding, store)
    return merged_findings(located[1], read_findings(located[0])) if located else []


def subject_of(directory: Path, load: Sequence[str] = (), kind: str = "") -> Subject:
    """Return the finding of a run that has this kind of anomaly, or else its most harmful one.

    Raises:
        RequestError: the directory does not contain a failed run, or the run has no such anomaly.
    """
    catalog = stored_catalog(directory, load)
    run = stored_run(directory)
    result = stored_verdict(run, catalog)
    damages = damages_of(result, run.history)
    if not damages:
        raise RequestError(
            f"{directory}: the verdict is {result.verdict}, so the run has no finding. Name a "
            "run that is invalid, or whose cluster did not recover"
        )
    damage = next((each for each in damages if not kind or kind in each.names), None)
    for record in read_records(directory):  # a shrunk run may have another of its symptoms
        if damage is None and kind in (*record.identity.symptoms, *record.identity.effects):
            similar = [each for each in damages if is_crash(each.symptoms[0]) == is_crash(kind)]
            damage = record.identity.find(similar)
    if damage is None:
        names = dict.fromkeys(name.partition(":")[0] for d in damages for name in d.symptoms)
        raise RequestError(
            f"{directory}: the run has no anomaly of the kind {kind!r}. Choose --kind from "
            f"{', '.join(names)}"
        )
    record = record_of(directory, Identity.of(damage, damages))
    return Subject(run=run, catalog=catalog, result=result, damage=damage, record=record)
