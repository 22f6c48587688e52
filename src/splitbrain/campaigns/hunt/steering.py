"""Which world a hunt visits next: a fresh one, or one near a world that reached a rare place.

The n-th choice depends on the hunt's seed, on n, and on what is known about places at that moment.

>>> Steering(7).choose(0, Knowledge()) == Steering(7).choose(0, Knowledge())
True
"""

from __future__ import annotations

import msgspec

from splitbrain.campaigns.hunt.findings import Knowledge
from splitbrain.contracts.spec import TestSpec
from splitbrain.env.random import Random

_FRESH = 0.5
"""The share of fresh worlds."""
_SEEDS = 1_000_000_000


class Choice(msgspec.Struct, frozen=True):
    """The next world.

    Attributes:
        seed: of the world and its run.
        near: a similar world, from which most settings are taken; None: a fresh one.
    """

    seed: int
    near: TestSpec | None = None


class Steering:
    """The choices of a hunt."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed).child("hunt")

    def choose(self, number: int, knowledge: Knowledge) -> Choice:
        """The world of the run with that number.

        The rarer a place is, the more often it is chosen: in proportion to 1 / (runs that reached it).
        """
        stream = self._random.stream(number)
        seed = stream.randrange(_SEEDS)
        if stream.random() < _FRESH:
            return Choice(seed)
        rarity = {
            name: 1 / place.runs for name, place in knowledge.places.items() if place.worlds
        }
        if not rarity:
            return Choice(seed)
        place = knowledge.places[stream.weighted(dict(sorted(rarity.items())))]
        return Choice(seed, stream.choice(place.worlds))
