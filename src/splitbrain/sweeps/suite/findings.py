"""Describes the failures of a suite's sweep, and groups them into findings. It does no I/O."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import groupby
from pathlib import PurePath
from typing import NamedTuple

from msgspec.structs import replace

from splitbrain.results.findings.known import KnownFinding
from splitbrain.results.suite_sweeps import SYSTEM, SiteFailure, SiteFinding
from splitbrain.sweeps.states.leads import Deviation
from splitbrain.sweeps.suite.messages import Site
from splitbrain.sweeps.suite.plan import Job, Reach
from splitbrain.sweeps.suite.runner import Trial


class Failure(NamedTuple):
    """A confirmed failure. Its description has no command yet."""

    job: Job
    reach: Reach
    description: SiteFailure


def failure_of(
    job: Job, reach: Reach, trial: Trial, deviation: Deviation | None = None
) -> Failure:
    """With a ``deviation``, the test itself has passed."""
    ending, call = trial.ending, trial.struck
    assert call is not None
    description = SiteFailure(
        **job.target.place.site._asdict(),
        fault=job.fault,
        call=f"{call.name.signature} on {call.name.callee}",
        kind=job.target.place.command,
        is_repeated=job.target.is_write and trial.is_repeated,
        is_repeated_by_driver=trial.is_repeated_by_driver,
        is_logged=trial.reaction.is_logged,
        route=tuple(map(str, reach.route)),
        callers=tuple(f"{site.function}: {site.source}" for site in reach.route),
        test=reach.test,
        harm="hung" if ending.outcome == "hung" else "failed",
        text=ending.text,
        details=ending.details,
        command="",
    )
    if deviation is not None:
        worst, *others = (each.text for each in deviation.differences)
        description = replace(description, harm="state", text=worst, details="\n".join(others))
    return Failure(job, reach, description)


def findings_of(
    failures: Sequence[Failure],
    known: Sequence[KnownFinding],
    repeat: Callable[[str, Job], str],
) -> list[SiteFinding]:
    """Group the failures by their line, or by their driver if its retries are their common cause."""
    names = Counter[str]()
    ids = {}
    own_failures = (each for each in failures if not each.description.is_repeated_by_driver)
    for site in sorted({failure.job.target.place.site for failure in own_failures}):
        name = id_of(site)
        names[name] += 1
        ids[site] = name if names[name] == 1 else f"{name}-{names[name]}"
    groups: dict[str, list[SiteFailure]] = {}
    for job, reach, description in sorted(failures, key=_rank):
        place = job.target.place
        is_driver = description.is_repeated_by_driver
        name = f"{place.server}-driver-retries" if is_driver else ids[place.site]
        with_command = replace(description, command=repeat(reach.test, job))
        groups.setdefault(name, []).append(with_command)
    accepted = {name for each in known if each.system == SYSTEM for name in each.symptoms}
    findings = []
    for name, own in groups.items():
        own.sort(key=lambda failure: failure.symptom in accepted)
        is_known = own[0].symptom in accepted
        findings.append(SiteFinding(id=name, failures=tuple(own), is_known=is_known))
    return findings


def id_of(site: Site) -> str:
    """Name a finding after its function.

    >>> id_of(Site("shop/orders.py", 7, "Cart._add.<locals>.save", ""))
    'orders-cart-add-save'
    """
    text = f"{PurePath(site.path).stem} {site.function.replace('<locals>', '')}"
    return "-".join(word for word, _ in groupby(re.findall(r"[^\W_]+", text.lower())))


def _rank(failure: Failure) -> tuple[bool, ...]:
    """A request that was executed twice is the clearest harm."""
    job, _, description = failure
    is_duplicate = job.fault == "lost-reply" and description.is_repeated
    has_passed = description.harm == "state"
    return not is_duplicate, description.is_logged, not job.target.is_write, has_passed
