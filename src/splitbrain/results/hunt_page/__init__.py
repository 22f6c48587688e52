"""The page of a hunt directory: its findings, what was tested, and what was not.

The page is self-contained and needs JavaScript only for its Copy buttons.
"""

from __future__ import annotations

from splitbrain.results.hunt_page.campaign import Campaign as Campaign
from splitbrain.results.hunt_page.campaign import ListedCode as ListedCode
from splitbrain.results.hunt_page.campaign import ListedFile as ListedFile
from splitbrain.results.hunt_page.campaign import ListedFinding as ListedFinding
from splitbrain.results.hunt_page.campaign import ListedPoint as ListedPoint
from splitbrain.results.hunt_page.summary import (
    headline_of,
    left_out_groups,
    summary_lines,
    verdict_of,
)
from splitbrain.results.hunt_text import undecided_text
from splitbrain.results.report.template import page_assets, resource, templates_of
from splitbrain.results.report.verdict_rows import opening_of, rows_of

_HERE = "splitbrain.results.hunt_page"


def hunt_page(campaign: Campaign) -> str:
    """Render the page."""
    places = campaign.places
    context = {
        "campaign": campaign,
        "verdict": verdict_of(campaign),
        "headline": headline_of(campaign),
        "opening": opening_of(rows_of(summary_lines(campaign))),
        "left_out": left_out_groups(campaign),
        "undecided": [
            (runs, *undecided_text(reason), campaign.undecided_commands.get(reason))
            for reason, runs in campaign.undecided.items()
        ],
        "never_reached": [place for place in places if place.is_missed],
        "prevented": [place for place in places if not place.runs and place.prevented],
        "reached": sorted(
            (place for place in places if place.runs), key=lambda place: place.runs
        ),
        **page_assets(
            resource("report.css") + resource("hunt.css", _HERE),
            resource("copy.js") + resource("commands.js"),
        ),
    }
    return templates_of(_HERE, ()).get_template("hunt.html.j2").render(context)
