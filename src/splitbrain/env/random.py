"""The source of all randomness in splitbrain: named streams derived from one seed.

A stream depends only on the seed and its own name, so adding a consumer or removing a fault does
not change the numbers that other streams produce.

    >>> Random(7).stream("disk", "n1").random() == Random(7).stream("disk", "n1").random()
    True
    >>> Random(7).fraction("link", "n1", "n2", 12) == Random(7).fraction("link", "n1", "n2", 13)
    False
"""

from __future__ import annotations

import hashlib
import math
import random
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import accumulate
from typing import TypeVar

T = TypeVar("T")

_TWO_64 = float(1 << 64)


@lru_cache(maxsize=64)
def _zipf_cumulative(count: int, skew: float) -> tuple[float, ...]:
    """Return the cumulative probabilities of the ranks. The last one is 1."""
    sums = tuple(accumulate((rank + 1) ** -skew for rank in range(count)))
    return tuple(sum_to_rank / sums[-1] for sum_to_rank in sums)


class Stream(random.Random):
    """A reproducible stream of random numbers, derived from the seed of a run.

    A stream has all the methods of Python's ``random.Random``, such as ``choice``, ``sample`` and
    ``uniform``. It adds ``zipf``, ``exponential``, ``geometric``, ``weighted``, ``nonempty_subset``
    and ``shuffled``, which are useful for generating workloads. Create one with
    :meth:`Random.stream`.
    """

    def zipf(self, count: int, skew: float = 1.0) -> int:
        """Return a Zipf-distributed rank from 0 to ``count - 1``.

        The probability of returning ``r`` is proportional to ``1 / (r + 1) ** skew``. This models
        realistic access patterns, in which a few keys are hot and most are rarely used.

        >>> stream = Random(1).stream("doc")
        >>> draws = [stream.zipf(4) for _ in range(2500)]
        >>> [round(draws.count(rank) / 1200, 1) for rank in range(4)]
        [1.0, 0.5, 0.3, 0.2]

        Raises:
            ValueError: ``count`` is less than 1, or ``skew`` is negative.
        """
        if count < 1 or not 0 <= skew < math.inf:
            raise ValueError(
                f"invalid arguments for zipf (count={count}, skew={skew}): count must be at "
                "least 1, and skew must be finite and not negative"
            )
        # The last cumulative probability is 1.0 and draws are below 1.0, so the rank is in range.
        return bisect_right(_zipf_cumulative(count, skew), self.random())

    def exponential(self, mean: float) -> float:
        """Return an exponentially distributed value, such as the delay between Poisson events.

        >>> stream = Random(1).stream("doc")
        >>> 0.95 < sum(stream.exponential(1.0) for _ in range(10_000)) / 10_000 < 1.05
        True

        Raises:
            ValueError: ``mean`` is not positive.
        """
        if not 0 < mean < math.inf:
            raise ValueError(
                f"invalid mean {mean} for an exponential distribution: expected a positive "
                "number"
            )
        return -mean * math.log(1.0 - self.random())

    def geometric(self, chance: float) -> int:
        """Return the number of attempts up to and including the first success.

        Each attempt succeeds with probability ``chance``.

        >>> stream = Random(1).stream("doc")
        >>> 3.8 < sum(stream.geometric(0.25) for _ in range(10_000)) / 10_000 < 4.2
        True

        Raises:
            ValueError: ``chance`` is not in (0, 1].
        """
        if not 0 < chance <= 1:
            raise ValueError(
                f"invalid chance {chance} for a geometric distribution: expected a number "
                "greater than 0 and at most 1"
            )
        if chance == 1:
            return 1
        return 1 + int(math.log(1.0 - self.random()) / math.log1p(-chance))

    def weighted(self, weights: Mapping[T, float]) -> T:
        """Choose one of the keys, with probability proportional to its weight.

        >>> stream = Random(1).stream("doc")
        >>> draws = [stream.weighted({"read": 3, "write": 1, "never": 0}) for _ in range(4000)]
        >>> 2900 < draws.count("read") < 3100, draws.count("never")
        (True, 0)

        Raises:
            ValueError: no weight is positive, or one is negative.
        """
        sums = list(accumulate(weights.values()))
        if not sums or not 0 < sums[-1] < math.inf or min(weights.values()) < 0:
            raise ValueError(
                f"invalid weights {dict(weights)!r}: at least one must be positive, and none "
                "can be negative"
            )
        return list(weights)[bisect_right(sums, self.random() * sums[-1])]

    def nonempty_subset(self, items: Sequence[T]) -> list[T]:
        """Return a random nonempty subset of the items, shuffled. Each size is equally likely.

        >>> len(Random(1).stream("doc").nonempty_subset(["n1", "n2", "n3"])) in (1, 2, 3)
        True

        Raises:
            ValueError: there are no items.
        """
        if not items:
            raise ValueError("cannot choose a nonempty subset of an empty sequence")
        return self.sample(items, self.randint(1, len(items)))

    def shuffled(self, items: Sequence[T]) -> list[T]:
        """Return a shuffled copy of the items. All orders are equally likely.

        >>> sorted(Random(1).stream("doc").shuffled("abc"))
        ['a', 'b', 'c']
        """
        return self.sample(items, len(items))


class Random:
    """Derives named streams and individual numbers from a seed by hashing with SHA-256."""

    __slots__ = ("_prefix", "seed")

    def __init__(self, seed: int, *names: object) -> None:
        self.seed = seed
        self._prefix = "\x1f".join([str(seed), *(str(name) for name in names)])

    def child(self, *names: object) -> Random:
        """Return a Random with the same seed that prefixes every name with ``names``."""
        child = Random(self.seed)
        child._prefix = "\x1f".join([self._prefix, *(str(name) for name in names)])
        return child

    def stream(self, *names: object) -> Stream:
        """Return a new stream. The same ``names`` always produce the same stream."""
        return Stream(self.draw(*names))

    def draw(self, *names: object) -> int:
        """Return an integer in [0, 2**64) that depends only on the seed and ``names``."""
        text = "\x1f".join([self._prefix, *(str(name) for name in names)])
        return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "big")

    def fraction(self, *names: object) -> float:
        """Return a float in [0, 1) that depends only on the seed and ``names``."""
        return self.draw(*names) / _TWO_64


class Draws:
    """An indexed sequence of floats in [0, 1), determined by the seed and the names.

    Because the values are indexed, skipping one message does not change the value drawn for
    another. Hashing each index would cost more than sending the message, so values are computed in
    blocks of 256. Hot paths can read ``values[number & 255]`` directly, after calling
    ``load_block(number >> 8)`` if that block is not the current ``block``.
    """

    __slots__ = ("_names", "_random", "block", "values")

    def __init__(self, random: Random, *names: object) -> None:
        self._random = random
        self._names = names
        self.block = -1
        self.values: list[float] = []

    def at(self, number: int) -> float:
        if number >> 8 != self.block:
            self.load_block(number >> 8)
        return self.values[number & 255]

    def load_block(self, block: int) -> None:
        draw = self._random.stream(*self._names, block).random
        self.values = [draw() for _ in range(256)]
        self.block = block
