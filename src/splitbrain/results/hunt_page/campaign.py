"""What the page of a hunt directory shows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from splitbrain.results import verdict_layout
from splitbrain.results.hunt_entries import Entry
from splitbrain.results.hunts import FailedRun, Finding, PlaceCoverage, SequenceTally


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
        doubt: why the latest hunt was not valid although it had no new finding, or "".
        limits: what else the latest hunt did not check, and its warnings.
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
    doubt: str = ""
    limits: Sequence[verdict_layout.Entry] = ()
