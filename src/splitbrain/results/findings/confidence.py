"""How many runs must pass before an intermittent failure counts as gone.

The failure rate is unknown, so all rates are equally likely at first. After ``f`` failures in ``n``
runs, the chance that the next run passes is ``(n - f + 1) / (n + 2)``. Each pass makes a low rate
more plausible, and the next pass less surprising.
"""

from __future__ import annotations

import math
from itertools import count
from typing import Final

import msgspec

CONFIDENCE: Final = 0.95
_PASSES_MIN: Final = 3
"""The rate depends on the machine's load, so even a test that always failed needs a few passes."""


class Counts(msgspec.Struct, frozen=True):
    """How often a test showed a finding. The run that led to the choice of the test is not counted.

    Attributes:
        failed: the number of runs that showed the finding.
        tried: the number of runs that showed it or passed.
    """

    failed: int = 0
    tried: int = 0

    def __add__(self, other: Counts) -> Counts:
        return Counts(self.failed + other.failed, self.tried + other.tried)

    def __str__(self) -> str:
        return f"{self.failed} of {self.tried}"


def chance_of_passes(earlier: Counts, passes: int) -> float:
    """Return the probability that this many runs pass in a row, although nothing has changed.

    >>> round(chance_of_passes(Counts(3, 3), 3), 3), round(chance_of_passes(Counts(), 3), 3)
    (0.029, 0.25)
    """
    # The product over the passes telescopes to one factor for each failure, and one more.
    passed = earlier.tried - earlier.failed
    return math.prod(
        factor / (factor + passes) for factor in range(passed + 1, earlier.tried + 2)
    )


def is_gone(earlier: Counts, passes: int, confidence: float = CONFIDENCE) -> bool:
    """Whether this many passes in a row are too unlikely to be a coincidence."""
    chance = chance_of_passes(earlier, passes)
    return passes >= _PASSES_MIN and chance <= 1 - confidence + 1e-9


def passes_needed(earlier: Counts, confidence: float = CONFIDENCE) -> int:
    """Return the smallest number of passes for which ``is_gone`` holds.

    >>> [passes_needed(counts) for counts in (Counts(5, 5), Counts(1, 1), Counts(1, 5), Counts())]
    [3, 5, 19, 19]
    """
    return next(passes for passes in count(1) if is_gone(earlier, passes, confidence))
