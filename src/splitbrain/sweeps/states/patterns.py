"""Describes what samples of a value have in common, and finds where another value departs from that.

A part of a value is free only if the samples differ in it. Its appearance never matters.

>>> pattern = pattern_of([{"url": "get/k3Tq.bin", "n": 5}, {"url": "get/Hn5v.bin", "n": 5}])
>>> list(mismatches(pattern, {"url": "get/banana.bin", "n": 5}))
[]
>>> [each[:3] for each in mismatches(pattern, {"url": "put/banana.bin", "n": 6})]
[(('url',), 'put/', 'get/'), (('n',), 6, 5)]
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias, TypeVar, cast

from splitbrain.sweeps.states.values import (
    MISSING,
    FieldPath,
    Opaque,
    Tree,
    is_empty,
    tokens_of,
    words_of,
)

_T = TypeVar("_T")


@dataclass(frozen=True)
class Constant:
    sample: Tree


@dataclass(frozen=True)
class Free:
    """Any value, which can be empty only if a sample was."""

    sample: Tree
    may_be_empty: bool


@dataclass(frozen=True)
class Affixes:
    """A word whose middle is free. The prefix and the suffix consist of tokens."""

    sample: str
    prefix: Sequence[str]
    suffix: Sequence[str]


@dataclass(frozen=True)
class Words:
    """A text. If it has a ``tail``, any words may lie between that and the ``head``."""

    sample: str
    head: Sequence[Constant | Affixes]
    tail: Sequence[Constant] | None = None


@dataclass(frozen=True)
class Items:
    sample: list[Tree]
    members: Sequence[Pattern]


@dataclass(frozen=True)
class Fields:
    """An object.

    Attributes:
        common: the keys that every sample has.
        others: how many further keys each sample has, or None if that varies.
    """

    sample: dict[str, Tree]
    common: dict[str, Pattern]
    others: int | None = 0


Pattern: TypeAlias = Constant | Free | Affixes | Words | Items | Fields


class Mismatch(NamedTuple):
    """A field with another value.

    Attributes:
        is_part: whether the values are only the differing parts of a text.
        word: the position of that part among the text's words, if it is exactly one word.
    """

    path: FieldPath
    actual: Tree
    expected: Tree
    is_part: bool = False
    word: int | None = None


class VaryingField(NamedTuple):
    """A field in which the samples differ.

    Attributes:
        is_whole: false if some of its words are still compared.
        is_loose: whether it may have stable parts that cannot be compared, as a pickle does.
    """

    path: FieldPath
    is_whole: bool = True
    is_loose: bool = False


def pattern_of(samples: Sequence[Tree]) -> Pattern:
    first = samples[0]
    if all(sample == first for sample in samples):
        return Constant(first)
    if all(isinstance(sample, dict) for sample in samples):
        return _fields(cast("Sequence[dict[str, Tree]]", samples))
    if isinstance(first, list) and all(
        isinstance(sample, list) and len(sample) == len(first) for sample in samples
    ):
        lists = cast("Sequence[list[Tree]]", samples)
        return Items(first, [pattern_of(members) for members in zip(*lists, strict=True)])
    if all(isinstance(sample, str) and sample for sample in samples):
        return _words(cast("Sequence[str]", samples))
    return Free(first, any(map(is_empty, samples)))


def _fields(samples: Sequence[dict[str, Tree]]) -> Fields:
    keys = [key for key in samples[0] if all(key in sample for sample in samples)]
    common = {key: pattern_of([sample[key] for sample in samples]) for key in keys}
    others = {len(sample) - len(keys) for sample in samples}
    return Fields(samples[0], common, others.pop() if len(others) == 1 else None)


def _words(samples: Sequence[str]) -> Words:
    texts = [words_of(sample) for sample in samples]
    if all(len(words) == len(texts[0]) for words in texts):
        return Words(samples[0], [_word(words) for words in zip(*texts, strict=True)])
    head, tail = _common_ends(texts)
    return Words(samples[0], list(map(Constant, head)), list(map(Constant, tail)))


def _word(samples: Sequence[str]) -> Constant | Affixes:
    if len(set(samples)) == 1:
        return Constant(samples[0])
    return Affixes(samples[0], *_common_ends([tokens_of(sample) for sample in samples]))


def _common_ends(sequences: Sequence[Sequence[_T]]) -> tuple[list[_T], list[_T]]:
    """Return the common beginning, and the common end of the rest."""
    head = _common_start(sequences)
    tail = _common_start([sequence[len(head) :][::-1] for sequence in sequences])
    return head, tail[::-1]


def _common_start(sequences: Sequence[Sequence[_T]]) -> list[_T]:
    start = []
    for first, *others in zip(*sequences, strict=False):
        if any(other != first for other in others):
            break
        start.append(first)
    return start


def matches(pattern: Pattern, value: Tree) -> bool:
    if isinstance(pattern, Constant):
        return pattern.sample == value
    return next(mismatches(pattern, value), None) is None


def mismatches(pattern: Pattern, value: Tree, path: FieldPath = ()) -> Iterator[Mismatch]:
    if isinstance(pattern, Constant):
        if pattern.sample == value:
            return
        pattern = _by_parts(pattern)
    if isinstance(pattern, Fields) and isinstance(value, dict):
        yield from _field_mismatches(pattern, value, path)
    elif (
        isinstance(pattern, Items)
        and isinstance(value, list)
        and len(value) == len(pattern.members)
    ):
        for index, member in enumerate(pattern.members):
            yield from mismatches(member, value[index], (*path, index))
    elif isinstance(pattern, Words) and isinstance(value, str) and value:
        yield from _word_mismatches(pattern, value, path)
    elif not isinstance(pattern, Free) or (is_empty(value) and not pattern.may_be_empty):
        yield Mismatch(path, value, pattern.sample)


def _by_parts(constant: Constant) -> Pattern:
    sample = constant.sample
    if isinstance(sample, dict):
        return Fields(sample, {key: Constant(member) for key, member in sample.items()})
    if isinstance(sample, list):
        return Items(sample, list(map(Constant, sample)))
    if isinstance(sample, str):
        return Words(sample, list(map(Constant, words_of(sample))))
    return constant


def _field_mismatches(
    pattern: Fields, value: dict[str, Tree], path: FieldPath
) -> Iterator[Mismatch]:
    for key, member in pattern.common.items():
        yield from mismatches(member, value.get(key, MISSING), (*path, key))
    others = [key for key in value if key not in pattern.common]
    if pattern.others == 0:
        for key in others:
            yield Mismatch((*path, key), value[key], MISSING)
    elif pattern.others not in (None, len(others)):
        yield Mismatch(path, value, pattern.sample)


def _word_mismatches(pattern: Words, text: str, path: FieldPath) -> Iterator[Mismatch]:
    words = words_of(text)
    if pattern.tail is None and len(words) == len(pattern.head):
        is_part = len(words) > 1
        for position, (expected, word) in enumerate(zip(pattern.head, words, strict=True)):
            if isinstance(expected, Affixes):
                yield from _affix_mismatches(expected, word, path)
            elif expected.sample != word:
                yield Mismatch(path, word, expected.sample, is_part, position)
        return
    if pattern.tail is not None:
        ends = [*words[: len(pattern.head)], *words[len(words) - len(pattern.tail) :]]
        if ends == [word.sample for word in (*pattern.head, *pattern.tail)]:
            return
    usual = words_of(pattern.sample)
    head, tail = _common_ends([words, usual])
    actual, expected_part = (
        "".join(each[len(head) : len(each) - len(tail)]) for each in (words, usual)
    )
    yield Mismatch(path, actual, expected_part, is_part=bool(head or tail))


def _affix_mismatches(pattern: Affixes, word: str, path: FieldPath) -> Iterator[Mismatch]:
    tokens = tokens_of(word)
    prefix = tokens[: len(pattern.prefix)]
    suffix = tokens[max(0, len(tokens) - len(pattern.suffix)) :]
    for actual, expected in ((prefix, pattern.prefix), (suffix, pattern.suffix)):
        if actual != expected:
            yield Mismatch(path, "".join(actual), "".join(expected), is_part=True)


def varying_fields(pattern: Pattern, path: FieldPath = ()) -> Iterator[VaryingField]:
    if isinstance(pattern, Fields):
        for key, member in pattern.common.items():
            yield from varying_fields(member, (*path, key))
        if pattern.others != 0:
            yield VaryingField(path, is_whole=False, is_loose=True)
    elif isinstance(pattern, Items):
        for index, member in enumerate(pattern.members):
            yield from varying_fields(member, (*path, index))
    elif isinstance(pattern, Words):
        has_stable_text = any(map(_has_stable_text, (*pattern.head, *(pattern.tail or ()))))
        yield VaryingField(path, not has_stable_text, is_loose=pattern.tail is not None)
    elif isinstance(pattern, Free):
        has_parts = isinstance(pattern.sample, Opaque | list | dict)
        yield VaryingField(path, is_loose=has_parts)


def _has_stable_text(word: Constant | Affixes) -> bool:
    tokens = [*word.prefix, *word.suffix] if isinstance(word, Affixes) else [word.sample]
    return any(character.isalnum() for token in tokens for character in str(token))
