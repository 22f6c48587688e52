"""Formatting values so that they cannot break a page."""

from __future__ import annotations

import pytest

from splitbrain.results import text
from splitbrain.results.verdict_layout import Entry
from splitbrain.results.verdict_text import VerdictText


@pytest.mark.parametrize(
    "code", [0, 7, 0x1B, 0x7F, 0x85, 0x200B, 0x202E, 0x2028, 0x2066, 0xFEFF, 0xD800]
)
def test_invisible_characters_are_replaced(code: int) -> None:
    visible_text = text.visible(f"a{chr(code)}b")
    assert chr(code) not in visible_text
    assert visible_text.startswith("a")
    assert visible_text.endswith("b")
    assert len(visible_text) > 2
    visible_text.encode("utf-8")


def test_details_split_back_into_the_evidence_they_were_made_from() -> None:
    evidence = [
        ("9.5 s", "a"),
        ("10.5 s", "b c"),
        ("event 7", "d"),
        ("", "e f"),
        ("fault", "g"),
    ]
    verdict = VerdictText(
        verdict="invalid", headline="h", entries=tuple(Entry(*line) for line in evidence)
    )
    assert text.split_details((*verdict.details, "t")) == (evidence, "t")
    assert text.split_details(()) == ([], "")


def test_readable_text_is_unchanged() -> None:
    assert text.visible("naïve 東京 \t\n ✓ 😀") == "naïve 東京 \t\n ✓ 😀"


@pytest.mark.parametrize(
    ("value", "value_text"),
    [
        ("3", '"3"'),
        (3, "3"),
        (None, "nil"),
        ([1, [2, None]], "[1, [2, nil]]"),
        (['"null', None], '["\\"null", nil]'),
        ({"a": 1}, '{"a": 1}'),
    ],
)
def test_values_of_different_types_look_different(value: object, value_text: str) -> None:
    assert text.value_text(value) == value_text


def test_value_that_is_not_json_is_still_shown() -> None:
    cyclic_list: list[object] = []
    cyclic_list.append(cyclic_list)
    assert text.value_text(cyclic_list) == "[[...]]"
    assert "object at" in text.value_text([object()])


@pytest.mark.parametrize(
    ("names", "prose"),
    [([], ""), (["a"], "a"), (["a", "b"], "a and b"), (["a", "b", "c"], "a, b and c")],
)
def test_lists_are_joined_with_and(names: list[str], prose: str) -> None:
    assert text.and_list(names) == prose
