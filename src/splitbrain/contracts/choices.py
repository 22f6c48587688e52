"""Settings that are drawn from a seed, each from a stream of its own.

A new setting, or other values for one, therefore do not change what is drawn for the others.

>>> choices = Choices(Random(7))
>>> choices.choice("nodes", (3, 5)) == Choices(Random(7)).choice("nodes", (3, 5))
True
>>> Choices(Random(7), focus={"nodes": (4, 9)}).choice("nodes", range(8))
4
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, TypeAlias, TypeVar

from splitbrain.env.random import Random, Stream

T = TypeVar("T")

Focus: TypeAlias = Mapping[str, Collection[Any]]
"""The preferred values of some settings, by name.

A rare state often needs five or six settings at once, such as few keys, many clients and short lock
lifetimes.  Independent draws bring them together in one run of a thousand.
"""

_REDRAWN = 0.15
"""The share of inherited or focused settings that are drawn from all their values nevertheless."""


class Choices:
    """Draws settings by name; None stands for a setting that is left out.

    Args:
        random: the streams.
        inherited: settings of an earlier run.  Most of them are kept where they are still possible.
        focus: most of its settings are drawn from the preferred values, where those are possible.
    """

    def __init__(
        self,
        random: Random,
        inherited: Mapping[str, Any] | None = None,
        focus: Focus | None = None,
    ) -> None:
        self._random = random
        self._inherited = inherited
        self._focus = focus or {}

    def choice(self, name: str, values: Sequence[T]) -> T:
        """One of the values; a value that is listed several times is drawn more often."""
        if self._inherited is not None and not self._is_redrawn(name):
            inherited_value = self._inherited.get(name)
            if inherited_value in values:
                return inherited_value  # type: ignore[return-value]
        return self._random.stream(name).choice(self._in_focus(name, values))

    def stream(self, name: str) -> Stream:
        """A stream for draws that are not a choice among values."""
        return self._random.stream(name)

    def sample(self, name: str, values: Sequence[T], least: int, most: int) -> tuple[T, ...]:
        """Between ``least`` and ``most`` different values, as far as there are any, in their order.

        A value that is listed several times is drawn more often.
        """
        stream = self._random.stream(name)
        candidates = self._in_focus(name, values)
        shuffled = stream.sample(candidates, len(candidates))
        count = stream.randint(min(least, most), most)
        if self._inherited is not None and not self._is_redrawn(name):
            inherited_values = [
                value for value in self._inherited.get(name, ()) if value in values
            ]
            if inherited_values:
                shuffled = inherited_values + shuffled
                count = max(least, min(most, len(inherited_values)))
        chosen = list(dict.fromkeys(shuffled))[:count]
        return tuple(value for value in dict.fromkeys(values) if value in chosen)

    def _in_focus(self, name: str, values: Sequence[T]) -> Sequence[T]:
        if name not in self._focus or self._is_redrawn(name):
            return values
        return [value for value in values if value in self._focus[name]] or values

    def _is_redrawn(self, name: str) -> bool:
        return self._random.fraction("redrawn", name) < _REDRAWN
