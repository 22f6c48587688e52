"""Finds the random parts of signatures that look like words, by comparing attempts. It does no I/O.

A fault finds its call by its signature. The proxy masks what looks like an ID, but the name of a
temporary file or a token in a key may consist of a few letters. Each attempt would then add calls to
the plan that never occur again.

A word is random if only one attempt has had it, and two other attempts with the same faults have
made that call as often with IDs or other such words in its place. The proxy then masks all words of
that length in that place, apart from those that have already recurred.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from typing import Final

from splitbrain.nemesis.triggers.call_points import CallPoint, Name
from splitbrain.results.text import plural
from splitbrain.substrates.proxy.knowledge import RandomNames
from splitbrain.sweeps.calls import FILES, AttemptSchedule, Observed

_CHARACTER: Final = "[A-Za-z0-9]"
_WORD: Final = re.compile(f"{_CHARACTER}+")
_FILE_PART_WITH_ID: Final = re.compile(r"[\w-]*\?[\w?-]*")
_ADJACENT_IDS: Final = re.compile(r"\?(?:[_.-]+\?)+")
_WITNESSES: Final = 2
_REFERENCES_MAX: Final = 8

_Period = Counter[Name]
"""The calls of an attempt from its start or from a fault, until its next fault or its end."""


class NameComparison:
    """The names of the calls in all attempts.

    Args:
        only: the attempt that a repeat command selects. Its signatures are never changed. It has
            few attempts to compare, so one other attempt is enough.
    """

    def __init__(self, only: AttemptSchedule | None) -> None:
        self._witnesses = _WITNESSES if only is None else 1
        self._kept = {step.point.name.signature for step in (only.steps if only else ())}
        self._attempts_with_word = Counter[str]()
        self._attempts_with_signature = Counter[str]()
        self._references = defaultdict[AttemptSchedule, deque[_Period]](
            lambda: deque(maxlen=_REFERENCES_MAX)
        )
        """The latest periods that have lasted until the end, by the faults that precede them."""
        self._unexamined = defaultdict[AttemptSchedule, list[_Period]](list)
        self._lengths = defaultdict[tuple[tuple[str, ...], str], set[int]](set)
        """The lengths of the random words, by the texts around them and the masked signature."""

    def add(self, schedule: AttemptSchedule, calls: Sequence[Observed]) -> None:
        """Add all calls of an attempt."""
        signatures = {call.name.signature for call in calls}
        self._attempts_with_signature.update(signatures)
        self._attempts_with_word.update(set(_WORD.findall(" ".join(signatures))))
        periods = [_Period()]
        for call in calls:
            # The calls within a request precede a fault at its reply.
            periods[-1 if call.follows_fault else 0][call.name] += 1
            if call.fault:
                periods.append(_Period())
        for faults, period in enumerate(periods):
            cause = schedule._replace(steps=schedule.steps[:faults])
            self._unexamined[cause].append(period)
            if period is periods[-1]:
                self._references[cause].append(period)

    def random_names(self) -> RandomNames:
        """Compare the attempts that have been added since the last call, and return all results."""
        while self._unexamined:
            cause, periods = self._unexamined.popitem()
            for name in self._find_random(periods, self._references[cause]):
                words = self._unique_words(name)
                key = self._around_unique_words(name), self._masked(name).signature
                self._lengths[key].update(map(len, words))
        patterns = {}
        for (texts, masked), lengths in self._lengths.items():
            word = f"{_CHARACTER}{{{min(lengths)},{max(lengths)}}}"
            patterns[word.join(map(re.escape, texts))] = masked
        unrestricted = RandomNames(patterns=patterns)
        recurring = {text for text, count in self._attempts_with_signature.items() if count > 1}
        constants = frozenset(
            signature
            for signature in (*self._kept, *recurring, *patterns.values())
            if unrestricted.mask(signature) != signature
        )
        return RandomNames(patterns=patterns, constants=constants)

    def _find_random(
        self, periods: Sequence[_Period], references: Sequence[_Period]
    ) -> Iterator[Name]:
        """A new reference may also explain the names in an earlier one."""
        candidates = (*periods, *references)
        masked = {name: self._masked(name) for name in set[Name]().union(*candidates)}

        def count(period: _Period, target: Name) -> int:
            return sum(calls for name, calls in period.items() if masked[name] == target)

        for period in candidates:
            others = [other for other in references if other is not period]
            for name in period:
                target = masked[name]
                if target == name:
                    continue
                own = count(period, target)
                if sum(count(other, target) >= own for other in others) >= self._witnesses:
                    yield name

    def _unique_words(self, name: Name) -> list[str]:
        words = _WORD.findall(name.signature)
        return [word for word in words if self._attempts_with_word[word] == 1]

    def _around_unique_words(self, name: Name) -> tuple[str, ...]:
        unique = self._unique_words(name)
        marked = _WORD.sub(lambda word: "\0" if word[0] in unique else word[0], name.signature)
        return tuple(marked.split("\0"))

    def _masked(self, name: Name) -> Name:
        """Return the name that a call would have if its unique words looked like IDs."""
        if not self._unique_words(name):
            return name
        signature = "?".join(self._around_unique_words(name))
        if name.callee == FILES:
            signature = _FILE_PART_WITH_ID.sub("?", signature)
        return name._replace(signature=_ADJACENT_IDS.sub("?", signature))


def assumption(names: RandomNames) -> str:
    """Return the verdict's line about the words that were masked."""
    example, *others = dict.fromkeys(names.patterns.values())
    more = f" and {plural(len(others), 'other signature')}" if others else ""
    return (
        f"new words in place of ? in {example}{more} are random, as they were in other attempts"
    )


def rename(calls: Sequence[Observed], names: RandomNames) -> list[Observed]:
    """Mask and renumber the calls of an earlier attempt, and return those that had random names."""
    renamed = []
    for call in calls:
        signature = names.mask(call.name.signature)
        if signature != call.name.signature:
            call.name = call.name._replace(signature=signature)
            renamed.append(call)
    counts = Counter[CallPoint]()

    def renumbered(point: CallPoint, name: Name) -> CallPoint:
        first = point._replace(name=name, occurrence=1)
        counts[first] += 1
        return first._replace(occurrence=counts[first])

    new_names = {call.name for call in renamed}
    for call in calls:
        if call.name in new_names:
            call.before = call.before and renumbered(call.before, call.name)
            call.after = call.after and renumbered(call.after, call.name)
    return renamed
