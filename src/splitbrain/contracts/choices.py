"""Settings that are drawn from a seed, each from a stream of its own.

A new setting, or other values for one, therefore do not change what is drawn for the others.

>>> choices = Choices(Random(7))
>>> choices.choice("nodes", (3, 5)) == Choices(Random(7)).choice("nodes", (3, 5))
True
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

from splitbrain.env.random import Random, Stream

T = TypeVar("T")

_REDRAWN = 0.15
"""The share of inherited settings that are drawn anew."""


class Choices:
    """Draws settings by name; None stands for a setting that is left out.

    Args:
        random: the streams.
        inherited: settings of an earlier run.  Most of them are kept where they are still possible.
    """

    def __init__(self, random: Random, inherited: Mapping[str, Any] | None = None) -> None:
        self._random = random
        self._inherited = inherited

    def choice(self, name: str, values: Sequence[T]) -> T:
        """One of the values; a value that is listed several times is drawn more often."""
        if self._keeps_inherited(name):
            assert self._inherited is not None
            inherited_value = self._inherited.get(name)
            if inherited_value in values:
                return inherited_value  # type: ignore[return-value]
        return self._random.stream(name).choice(values)

    def stream(self, name: str) -> Stream:
        """A stream for draws that are not a choice among values."""
        return self._random.stream(name)

    def sample(self, name: str, values: Sequence[T], least: int, most: int) -> tuple[T, ...]:
        """Between ``least`` and ``most`` of the values, without repetition, in their given order."""
        stream = self._random.stream(name)
        most = min(most, len(values))
        chosen = stream.sample(values, stream.randint(min(least, most), most))
        if self._keeps_inherited(name):
            assert self._inherited is not None
            inherited_values = [
                value for value in self._inherited.get(name, ()) if value in values
            ]
            if inherited_values:  # at most one of them is replaced
                chosen = (
                    [*inherited_values[: most - 1], chosen[0]] if chosen else inherited_values
                )
        return tuple(value for value in values if value in chosen)

    def _keeps_inherited(self, name: str) -> bool:
        return (
            self._inherited is not None and self._random.fraction("redrawn", name) >= _REDRAWN
        )
