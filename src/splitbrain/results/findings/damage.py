"""Divides the anomalies of one run into groups that show the same damage."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from splitbrain.checkers.kinds import NODE_CRASH, NOT_RECOVERED, REPLICAS
from splitbrain.checkers.verdict import INVALID, Anomaly, Result
from splitbrain.history.op import Op
from splitbrain.results.anomalies import ReportedAnomaly
from splitbrain.results.anomaly_kinds import AnomalyKind, kinds_of

STUCK: Final = {
    "no-progress": "earned",
    "no-answer": "earned",
    NOT_RECOVERED: REPLICAS,
    "pod-stuck": "pods",
    "pod-leaders": "pods",
}
"""The reasons of a cluster that did not recover, mapped to their checkers.

In these runs, clients were not served again, or replicas or pods did not recover, after all faults
were healed.
"""
_MESSAGE_MAX: Final = 120


class Damage(msgspec.Struct, frozen=True):
    """Anomalies that belong together.

    Attributes:
        symptoms: the ID of each kind, starting with the most harmful one. That of a crash includes
            its message. For a stuck cluster, the only symptom is the verdict's reason.
        kinds: the anomalies, in the same order. A stuck cluster has none.
    """

    symptoms: tuple[str, ...]
    kinds: tuple[AnomalyKind, ...] = ()

    @property
    def effects(self) -> frozenset[str]:
        """The unspecific kinds, such as a wrong total, that the symptoms explain."""
        ids = {id_ for kind in self.kinds for id_ in kind.ids}
        return frozenset(ids - {kind.id for kind in self.kinds})


def damages_of(result: Result, history: Sequence[Op] = ()) -> tuple[Damage, ...]:
    """Return the separate failures of a run, starting with the most harmful one."""
    if result.verdict != INVALID:
        reasons = {result.reason, *(part.reason for part in result.checkers.values())}
        return tuple(Damage((reason,)) for reason in STUCK if reason in reasons)[:1]
    kinds = [part for kind in kinds_of(result, history) for part in _by_message(kind)]
    return tuple(Damage((symptom_name(kind),), (kind,)) for kind in kinds) or (
        Damage((INVALID,)),
    )


def symptom_name(kind: AnomalyKind) -> str:
    message = crash_message(kind.example)
    return f"{kind.id}: {message}" if message else kind.id


def crash_message(anomaly: Anomaly) -> str:
    """Return the part of a crash that is the same in every run, or "" for any other anomaly."""
    if anomaly.kind != NODE_CRASH:
        return ""
    return without_numbers(anomaly.crash_signature or anomaly.explanation)


def without_numbers(text: str) -> str:
    """Normalize a message by masking the numbers that vary from run to run.

    >>> without_numbers("AssertionError: term 17 of n2 is below 0x3f")
    'AssertionError: term # of n# is below #'
    """
    return re.sub(r"0x[0-9a-f]+|\d+", "#", " ".join(text.split()))[:_MESSAGE_MAX]


def _by_message(kind: AnomalyKind) -> Iterator[AnomalyKind]:
    """Separate crashes with different messages."""
    by_message: dict[str, list[ReportedAnomaly]] = {}
    for example in kind.examples:
        by_message.setdefault(crash_message(example.anomaly), []).append(example)
    if len(by_message) == 1:
        yield kind
        return
    for examples in by_message.values():
        yield msgspec.structs.replace(kind, examples=tuple(examples), count=len(examples))
