"""Recognizes a finding in another run."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal

import msgspec

from splitbrain.checkers.kinds import NODE_CRASH
from splitbrain.checkers.verdict import INVALID, VALID, Result
from splitbrain.results.findings.confidence import Counts
from splitbrain.results.findings.damage import Damage

Outcome = Literal["failed", "passed", "other", "unknown"]
"""A run showed the finding, passed, showed only another finding, or had no verdict."""


class Identity(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The ways in which one bug has shown itself.

    Attributes:
        symptoms: its kinds of anomaly, starting with the most harmful one. A crash has the form
            `node-crash: MESSAGE`.
        effects: the unspecific kinds, such as a wrong total, that those symptoms have caused.
        beside: the symptoms of other findings that occurred in the same run, and therefore do not
            hide this one.
    """

    symptoms: tuple[str, ...]
    effects: tuple[str, ...] = ()
    beside: tuple[str, ...] = ()

    @classmethod
    def of(cls, damage: Damage, damages: Sequence[Damage] = ()) -> Identity:
        """Return the identity of one of the ``damages`` of a run."""
        others = (name for other in damages if other != damage for name in other.symptoms)
        return cls(
            symptoms=damage.symptoms,
            effects=tuple(sorted(damage.effects)),
            beside=tuple(dict.fromkeys(others)),
        )

    def overlaps(self, other: Identity) -> bool:
        """Whether a symptom of either is a symptom or an effect of the other."""
        own, others = set(self.symptoms), set(other.symptoms)
        return bool(own & {*others, *other.effects} or others & set(self.effects))

    def find(self, damages: Sequence[Damage]) -> Damage | None:
        """Return the first of a run's damages that shows this finding."""
        return next((each for each in damages if self.overlaps(Identity.of(each))), None)

    def __add__(self, other: Identity) -> Identity:
        """Combine two identities. A symptom that another one explains becomes an effect."""
        effects = _distinct((*self.effects, *other.effects))
        names = (*self.symptoms, *other.symptoms)
        symptoms = _distinct(names, without=effects) or _distinct(names)
        return Identity(
            symptoms=symptoms,
            effects=_distinct(effects, without=symptoms),
            beside=_distinct((*self.beside, *other.beside), without=(*symptoms, *effects)),
        )

    def outcome(self, result: Result, damages: Sequence[Damage]) -> Outcome:
        """Decide what a complete run, with its ``damages_of``, shows about this finding.

        Another finding may have hidden this one. Its run therefore passes only if the two have
        occurred together before, and every checker reached a verdict.
        """
        if self.find(damages) is not None:
            return "failed"
        if not damages:
            return "passed" if result.verdict == VALID else "unknown"
        is_harmless = all(
            set(each.symptoms) <= set(self.beside) and each.ids.isdisjoint(self.symptoms)
            for each in damages
        )
        is_decided = all(part.verdict in (VALID, INVALID) for part in result.checkers.values())
        return "passed" if is_harmless and is_decided else "other"


def is_crash(symptom: str) -> bool:
    return symptom.partition(":")[0] == NODE_CRASH


def counts_of(outcomes: Iterable[Outcome]) -> Counts:
    """Count the failures and the passes. Other findings and unknown runs count neither way."""
    decided = [outcome for outcome in outcomes if outcome in ("failed", "passed")]
    return Counts(decided.count("failed"), len(decided))


def _distinct(names: Iterable[str], without: Sequence[str] = ()) -> tuple[str, ...]:
    return tuple(name for name in dict.fromkeys(names) if name not in without)
