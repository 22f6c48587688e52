"""The options of runs with fault sequences."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from splitbrain.contracts.option import Options, option
from splitbrain.nemesis.triggers.events import split_points


class SequenceOptions(Options, owner="nemesis"):
    sequence_rounds: int | None = option(
        None,
        "End the main phase after each fault sequence has been played this many times. By "
        "default, the sequences repeat until the time limit.",
        between=(1, 1_000_000),
    )
    sequence_variant: int = option(
        0,
        "The variant with which each fault sequence begins. Variants differ in their timing and "
        "their nodes, and each round plays the next one.",
        between=(0, 1_000_000_000),
    )
    sequence_traffic: bool = option(
        False,
        "Keep half of each node's clients working at the test's rate throughout the fault "
        "sequences. The steps direct the other half.",
    )
    tried_crash_points: str | None = option(
        None,
        "Comma-separated list of the crash points that fault sequences skip, each written as "
        "SEQUENCE:POINT. A hunt sets it to continue where its earlier runs ended.",
    )

    @property
    def crash_points(self) -> defaultdict[str, list[str]]:
        """The entries of ``tried-crash-points``, by sequence."""
        points = defaultdict(list)
        for entry in split_points(self.tried_crash_points or ""):
            name, _, point = entry.partition(":")
            points[name].append(point)
        return points


def crash_points_text(points: Mapping[str, Sequence[str]]) -> str:
    """Return the value of ``tried-crash-points``.

    >>> text = crash_points_text({"blackout": ["after-rename(a,b)"]})
    >>> SequenceOptions(tried_crash_points=text).crash_points["blackout"]
    ['after-rename(a,b)']
    """
    return ",".join(f"{name}:{point}" for name, tried in points.items() for point in tried)


OPTIONS = SequenceOptions.declarations()
