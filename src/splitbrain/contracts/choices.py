"""The random choices with which a hunt configures a run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

from splitbrain.env.random import Random, Stream

T = TypeVar("T")

_SPARSE_ODDS = (0, 1, 2)
"""How many extra chances the default gets for each possible value. A run draws one of these."""
_REDRAWN = 0.15
"""The fraction of inherited settings that are redrawn."""


class SettingChoices:
    """Draws random settings by name. A value of None means that the setting is omitted.

    Each name has its own random stream, so adding a setting does not change the values of the
    others.

    >>> first, second = SettingChoices(Random(7)), SettingChoices(Random(7))
    >>> first.choice("nodes", (3, 5)) == second.choice("nodes", (3, 5))
    True

    Args:
        inherited: the settings of an earlier run. Most are kept, if they are still allowed.
    """

    def __init__(self, random: Random, inherited: Mapping[str, Any] | None = None) -> None:
        self._random = random
        self._inherited = inherited

    def choice(self, name: str, values: Sequence[T]) -> T:
        """Draw one of the values. Repeat a value in ``values`` to make it more likely."""
        if self._keeps_inherited(name):
            assert self._inherited is not None
            inherited_value = self._inherited.get(name)
            if inherited_value in values:
                return inherited_value  # type: ignore[return-value]
        return self._random.stream(name).choice(values)

    def stream(self, name: str) -> Stream:
        """Return the setting's random stream, for draws other than a choice among values."""
        return self._random.stream(name)

    def sample(self, name: str, values: Sequence[T], least: int, most: int) -> tuple[T, ...]:
        """Draw between ``least`` and ``most`` values without replacement, keeping their order."""
        stream = self._random.stream(name)
        most = min(most, len(values))
        chosen = stream.sample(values, stream.randint(min(least, most), most))
        if self._keeps_inherited(name):
            assert self._inherited is not None
            inherited_values = [
                value for value in self._inherited.get(name, ()) if value in values
            ]
            if inherited_values and chosen:  # replace at most one of them
                chosen = [*inherited_values[: most - 1], chosen[0]]
            elif inherited_values:
                chosen = inherited_values
        return tuple(value for value in values if value in chosen)

    def _keeps_inherited(self, name: str) -> bool:
        return (
            self._inherited is not None and self._random.fraction("redrawn", name) >= _REDRAWN
        )


def sparse_choice(choices: SettingChoices, name: str, values: Sequence[T]) -> T:
    """Draw a setting of the workload or the client, whose default is the first value.

    Most runs change only a few such settings. Together, unusual values tend to leave little
    concurrency, for example through many conflicts or coarse locks.
    """
    odds = choices.choice("sparseness", _SPARSE_ODDS)
    extra_defaults = [values[0]] * (odds * len(values))
    return choices.choice(name, (*values, *extra_defaults))
