"""The page of a hunt directory: its findings, and the coverage points reached and missed.

The page is self-contained and needs JavaScript only for its Copy buttons.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from splitbrain.contracts.settings import duration_text
from splitbrain.results.hunt_entries import Entry
from splitbrain.results.hunt_text import undecided_text
from splitbrain.results.hunts import FailedRun, Finding, PlaceCoverage, SequenceTally, by_reason
from splitbrain.results.report.template import page_assets, resource, templates_of

_HERE = "splitbrain.results.hunt_page"


class ListedFinding(msgspec.Struct, frozen=True):
    """A finding, and the relative URL of its report, which is empty if there is no report."""

    finding: Finding
    entry: Entry
    report: str
    examples: Sequence[tuple[FailedRun, str]] = ()


class ListedPoint(msgspec.Struct, frozen=True):
    """A block of a program's code, or a ``sometimes`` condition, whose ``line`` is 0."""

    name: str
    line: int
    text: str
    runs: int


class ListedFile(msgspec.Struct, frozen=True):
    """The number of coverage points in a source file, and those that no run reached.

    The ``sometimes`` conditions are listed as a file without a path.
    """

    path: str
    count: int
    missed: Sequence[ListedPoint]


class ListedCode(msgspec.Struct, frozen=True):
    """The branch coverage of a simulated program.

    Attributes:
        rarest: rarely reached points, each with the command of a run that reached it.
    """

    system: str
    files: Sequence[ListedFile]
    rarest: Sequence[tuple[ListedPoint, str]]

    @property
    def count(self) -> int:
        return sum(file.count for file in self.files)

    @property
    def missed(self) -> int:
        return sum(len(file.missed) for file in self.files)


class Campaign(msgspec.Struct, frozen=True, kw_only=True):
    """The combined results of all hunts in one directory.

    Attributes:
        undecided: the number of undecided runs, by reason.
        undecided_commands: the command of one such run, by reason.
        findings: the findings that still fail.
        has_violation: whether any finding is an invalid run, as opposed to an error or a hang.
        gone: the findings that no longer fail.
        commands: for each rarely reached coverage point, the command of a run that reached it.
        faults: the number of faults that were injected.
        tried: the number of runs with each value of the main settings, by setting.
        sequences: the plays of fault sequences, by system and sequence.
        left_out: why the latest hunt did not try something, by its kind and name.
        no_faults: why the latest hunt tested no fault although it should have, or "".
    """

    runs: int
    simulated_s: float
    processor_s: float
    undecided: Mapping[str, int]
    undecided_commands: Mapping[str, str]
    findings: Sequence[ListedFinding]
    has_violation: bool
    gone: Sequence[ListedFinding]
    places: Sequence[PlaceCoverage]
    commands: Mapping[str, str]
    faults: int = 0
    code: Sequence[ListedCode] = ()
    tried: Mapping[str, Mapping[str, int]] = {}
    sequences: Mapping[str, Mapping[str, SequenceTally]] = {}
    left_out: Mapping[str, Mapping[str, str]] = {}
    no_faults: str = ""


def hunt_page(campaign: Campaign) -> str:
    """Render the page."""
    has_verdicts = campaign.runs > sum(campaign.undecided.values())
    is_clean = has_verdicts and not (campaign.findings or campaign.no_faults)
    places = campaign.places
    context = {
        "campaign": campaign,
        "has_verdicts": has_verdicts,
        "tone": "invalid" if campaign.has_violation else "valid" if is_clean else "unknown",
        "left_out": {
            kind: by_reason(reasons) for kind, reasons in campaign.left_out.items() if reasons
        },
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
    return templates_of(_HERE, (duration_text,)).get_template("hunt.html.j2").render(context)
