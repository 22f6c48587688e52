"""The page of a directory of hunts: its findings, and the coverage points that were reached or missed.

It needs no script and loads nothing.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from splitbrain.contracts.settings import duration_text
from splitbrain.results.hunts import Finding, PlaceCoverage
from splitbrain.results.report.template import page_assets, resource, templates_of

_HERE = "splitbrain.results.hunt_page"


class ListedFinding(msgspec.Struct, frozen=True):
    """A finding, and the relative URL of its report; empty if there is none."""

    finding: Finding
    report: str


class Campaign(msgspec.Struct, frozen=True, kw_only=True):
    """All hunts of one directory.

    Attributes:
        undecided: how many runs had no verdict, by reason.
        causes: the findings that still fail, those of one cause together.
        has_violation: one of them is an invalid run, not only one that broke or got stuck.
        gone: the findings that no longer fail.
        commands: for places that few runs reached, the command of one of them.
    """

    runs: int
    simulated_s: float
    processor_s: float
    undecided: Mapping[str, int]
    causes: Sequence[Sequence[ListedFinding]]
    has_violation: bool
    gone: Sequence[ListedFinding]
    places: Sequence[PlaceCoverage]
    commands: Mapping[str, str]


def hunt_page(campaign: Campaign) -> str:
    """The page as one file."""
    is_clean = not campaign.causes and campaign.runs > sum(campaign.undecided.values())
    places = campaign.places
    context = {
        "campaign": campaign,
        "tone": "invalid" if campaign.has_violation else "valid" if is_clean else "unknown",
        "never_reached": [place for place in places if place.is_missed],
        "prevented": [place for place in places if not place.runs and place.prevented],
        "reached": sorted(
            (place for place in places if place.runs), key=lambda place: place.runs
        ),
        **page_assets(resource("report.css") + resource("hunt.css", _HERE)),
    }
    return templates_of(_HERE, (duration_text,)).get_template("hunt.html.j2").render(context)
