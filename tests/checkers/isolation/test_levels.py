"""The names of isolation levels."""

from __future__ import annotations

import pytest

from splitbrain.checkers.isolation.levels import _ALIASES, _NEAREST, level_of, weaker
from splitbrain.errors import UnknownName


def test_every_alias_names_a_level_in_any_spelling() -> None:
    for alias, level in _ALIASES.items():
        assert level_of(alias) == level_of(f":{alias.upper()}") == level_of(level) == level


def test_an_unsupported_model_of_elle_is_rejected_with_the_nearest_levels() -> None:
    with pytest.raises(UnknownName, match=r"'PL-3U' .* consistent-view, .* serializable$"):
        level_of("PL-3U")
    for name, (below, above) in _NEAREST.items():
        assert below is None or below in weaker(above)
        with pytest.raises(UnknownName, match=above):
            level_of(name)
