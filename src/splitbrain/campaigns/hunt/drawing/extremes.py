"""Sets one or two settings of a run to the ends of their range.

Some bugs need a value that ordinary draws avoid, because it would make most runs less useful.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from splitbrain.contracts.choices import SettingChoices
from splitbrain.env.random import Random

T = TypeVar("T")

_COUNTS = (1, 1, 2)


def with_extremes(
    draw: Callable[[SettingChoices], T], random: Random, ends: Mapping[str, Sequence[Any]]
) -> T:
    """Return the result of ``draw``, in which one or two of the choices have an extreme value.

    Args:
        draw: is called twice, first to find out which choices it makes.
        ends: the extreme values of each choice that may have one. An empty entry stands for the
            smallest and the largest number that ``draw`` offers, and so adds no new value.

    >>> def draw(choices):
    ...     return choices.choice("batch", (None, 1, 5, 9))
    >>> sorted({with_extremes(draw, Random(seed), {"batch": ()}) for seed in range(20)})
    [1, 9]
    """
    survey = _ExtremeChoices(random, ends, ())
    draw(survey)
    stream = random.stream("extremes")
    names = stream.shuffled(sorted(survey.candidates))[: stream.choice(_COUNTS)]
    return draw(_ExtremeChoices(random, ends, names))


def within_offered_values(choices: SettingChoices) -> SettingChoices:
    """Return the choices for a system's own draws, whose names may also be in ``ends``."""
    return choices.without_new_values() if isinstance(choices, _ExtremeChoices) else choices


class _ExtremeChoices(SettingChoices):
    """Draws an extreme value for ``names``, and notes the choices that have such values."""

    def __init__(
        self, random: Random, ends: Mapping[str, Sequence[Any]], names: Sequence[str]
    ) -> None:
        super().__init__(random)
        self._ends = ends
        self._names = names
        self.candidates: set[str] = set()

    def without_new_values(self) -> _ExtremeChoices:
        limited = copy.copy(self)
        limited._ends = dict.fromkeys(self._ends, ())
        return limited

    def choice(self, name: str, values: Sequence[T]) -> T:
        if name not in self._ends:
            return super().choice(name, values)
        ends = self._ends[name] or _numeric_ends(values)
        if ends:
            self.candidates.add(name)
            if name in self._names:
                values = ends
        return super().choice(name, values)


def _numeric_ends(values: Sequence[Any]) -> Sequence[Any]:
    numbers = {value for value in values if type(value) in (int, float)}
    return (min(numbers), max(numbers)) if len(numbers) > 1 else ()
