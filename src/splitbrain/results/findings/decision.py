"""Decides, run by run, whether a finding is still present."""

from __future__ import annotations

from typing import Final, Literal

from splitbrain.results.findings.confidence import (
    CONFIDENCE,
    Counts,
    passes_needed,
)
from splitbrain.results.findings.identity import Outcome, counts_of

Answer = Literal["present", "gone", "unknown"]
UNDECIDED_MAX: Final = 10
"""After this many runs in a row that count neither way, further runs are unlikely to help."""
ORIGINAL_PASSES: Final = 3
"""A shrunk test can miss the bug after any change of timing, so its original must pass this often."""


def merged_passes(rate: Counts, *, is_simulated: bool) -> int:
    """Return a fixed number of passes for the test of a merged finding, or 0 if its rate decides.

    On real nodes, a test without a measured rate would take most of a verification's time.
    """
    return 0 if rate.tried or is_simulated else ORIGINAL_PASSES


class Decision:
    """The outcomes of a repeated test, and what they show about one finding.

    One failure shows that the finding is present. It is gone once the passes are too many to be a
    coincidence. The answer may be read after every run, without raising the probability of an error.

    >>> decision = Decision(Counts(3, 5))
    >>> for outcome in ("passed", "other", "passed", "unknown", "passed"):
    ...     decision.add(outcome)
    >>> decision.answer, decision.passes_left, decision.is_finished
    ('unknown', 2, False)

    Args:
        passes: a fixed number of passes that suffices, regardless of the failure rate.

    Attributes:
        earlier: how often the test failed on a build that has the bug. It may grow between runs.
    """

    def __init__(
        self, earlier: Counts | None = None, confidence: float = CONFIDENCE, *, passes: int = 0
    ) -> None:
        self._passes = passes
        self.earlier = earlier or Counts()
        self.confidence = confidence
        self.outcomes: list[Outcome] = []

    def add(self, outcome: Outcome) -> None:
        self.outcomes.append(outcome)

    @property
    def counts(self) -> Counts:
        return counts_of(self.outcomes)

    @property
    def answer(self) -> Answer:
        if self.counts.failed:
            return "present"
        return "unknown" if self.passes_left else "gone"

    @property
    def passes_left(self) -> int:
        """How many more runs must pass before the finding is gone, unless one has failed."""
        needed = self._passes or passes_needed(self.earlier, self.confidence)
        return max(0, needed - self.counts.tried)

    @property
    def is_stalled(self) -> bool:
        """Whether all of the latest runs were unknown, or showed only other findings."""
        latest = self.outcomes[-UNDECIDED_MAX:]
        return len(latest) == UNDECIDED_MAX and not counts_of(latest).tried

    @property
    def is_finished(self) -> bool:
        return self.answer != "unknown" or self.is_stalled
