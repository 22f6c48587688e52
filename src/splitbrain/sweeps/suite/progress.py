"""Saves the state of a suite's sweep, so that another sweep can continue from it.

The file's name has a digest of all that the results depend on, so a change begins a new sweep.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from importlib.metadata import distributions
from pathlib import Path

import msgspec

from splitbrain.env.nesting import decode_record
from splitbrain.results.json_encoding import encode_json
from splitbrain.results.runs import write_bytes
from splitbrain.results.suite_sweeps import SiteResult
from splitbrain.sweeps.suite.findings import Failure
from splitbrain.sweeps.suite.plan import Job, Reach, Sighting, SuitePlan, Target
from splitbrain.sweeps.suite.search import SuiteResults, SuiteSearch


class _Progress(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The state of a ``SuiteSearch``. Most mappings are pairs, because their keys are not strings."""

    reaches: list[tuple[Target, list[Reach]]]
    sightings: list[Sighting]
    excluded: list[tuple[Target, str]]
    omitted: dict[str, int]
    unknown_writes: dict[str, str]
    tests: dict[str, str]
    problems: dict[str, list[str]]
    jobs: list[tuple[Job, SiteResult]]
    failures: list[Failure]
    tried: set[tuple[Job, Reach]]
    stale: list[tuple[Job, Reach]]
    unread: set[str]
    unmatched: list[str]


def progress_file(conditions: Sequence[object]) -> str:
    """Return the file's name for the installed packages and these further conditions."""
    packages = sorted({f"{each.name} {each.version}" for each in distributions()})
    digest = hashlib.sha256(ascii([packages, *conditions]).encode()).hexdigest()
    return f"progress-{digest[:16]}.json"


def save_progress(search: SuiteSearch, path: Path) -> None:
    plan, results, changes = search.plan, search.results, search.scope.changes
    progress = _Progress(
        reaches=list(plan.reaches.items()),
        sightings=list(plan.sightings),
        excluded=list(plan.excluded.items()),
        omitted=plan.omitted,
        unknown_writes=plan.unknown_writes,
        tests=results.tests,
        problems=results.problems,
        jobs=list(results.jobs.items()),
        failures=results.failures,
        tried=results.tried,
        stale=list(results.stale.items()),
        unread=search.experiments.unread,
        unmatched=changes.unmatched if changes else [],
    )
    write_bytes(path, encode_json(msgspec.to_builtins(progress)))


def resume(search: SuiteSearch, sweeps: Path, name: str) -> Path | None:
    """Restore the state of the latest sweep that has this file, and return its directory."""
    for path in sorted(sweeps.glob(f"*/{name}"), reverse=True):
        try:
            progress = decode_record(path.read_bytes(), _Progress)
        except (OSError, msgspec.DecodeError):
            continue
        _restore_plan(search.plan, progress)
        search.results = SuiteResults(
            tests=progress.tests,
            problems=progress.problems,
            jobs=dict(progress.jobs),
            failures=progress.failures,
            tried=progress.tried,
            stale=dict(progress.stale),
        )
        search.experiments.unread = progress.unread
        if search.scope.changes is not None:
            search.scope.changes.keep_unmatched(progress.unmatched)
        return path.parent
    return None


def _restore_plan(plan: SuitePlan, progress: _Progress) -> None:
    plan.reaches = dict(progress.reaches)
    plan.excluded = dict(progress.excluded)
    plan.omitted.update(progress.omitted)
    plan.unknown_writes = progress.unknown_writes
    for sighting in progress.sightings:
        plan.enter(sighting)
    for job, _ in progress.jobs:
        plan.finish(job)
