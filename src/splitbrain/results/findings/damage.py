"""Divides the anomalies of one run into groups that show the same damage.

Kinds of anomaly belong together if they involve the same operation, or the same key at the same
time. Diverged replicas belong with all other damage to the stored data, because every result then
depends on which replica returned it.

Wrong data also causes wrong responses, such as stale reads and missing watch events. Those that
begin with the damage are listed with it, but do not become its *symptoms*. Another bug may cause the
same kind of response, and must remain a separate finding when it does so in another run.

The responses that damage explains are those within ``_SAME_TIME_NS`` of its beginning, those that
concern only diverged keys, later lost events of a watch, and later unspecific anomalies. The events
of a watch are never linked by their operation or key.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from splitbrain.checkers.kinds import (
    DELIVERY_KINDS,
    NODE_CRASH,
    NOT_RECOVERED,
    ORDER_KINDS,
    REPLICAS,
    VANISHED_WRITE,
    concerns_stored_data,
    is_unspecific,
    kind_id,
)
from splitbrain.checkers.runs.redundancy import LOST_REDUNDANCY
from splitbrain.checkers.runs.replica_comparison import key_entry
from splitbrain.checkers.verdict import INVALID, Anomaly, Result
from splitbrain.history.op import Op
from splitbrain.results.anomalies import ReportedAnomaly
from splitbrain.results.anomaly_kinds import AnomalyKind, kinds_of, visible_ns

STUCK: Final = {
    "no-progress": "earned",
    "no-answer": "earned",
    LOST_REDUNDANCY: "earned",
    NOT_RECOVERED: REPLICAS,
    "pod-stuck": "pods",
    "pod-leaders": "pods",
}
"""The reasons of a cluster that did not recover, mapped to their checkers.

In these runs, clients were not served again, or replicas or pods did not recover, after all faults
were healed.
"""
_MESSAGE_MAX: Final = 120
_SAME_TIME_NS: Final = 1_000_000_000
_DIVERGENCE: Final = "divergence"


class Damage(msgspec.Struct, frozen=True):
    """Anomalies that belong together.

    Attributes:
        symptoms: the IDs of the kinds that identify the damage, starting with the most harmful
            one. That of a crash includes its message. For a stuck cluster, the only symptom is the
            verdict's reason.
        kinds: the anomalies, starting with those of the symptoms. A stuck cluster has none.
    """

    symptoms: tuple[str, ...]
    kinds: tuple[AnomalyKind, ...] = ()

    @property
    def ids(self) -> frozenset[str]:
        """The IDs of all its kinds, including those that the symptoms explain."""
        return frozenset(id_ for kind in self.kinds for id_ in kind.ids)

    @property
    def names(self) -> frozenset[str]:
        """Every name by which a user can select it."""
        names = (name for kind in self.kinds for name in kind.names)
        return self.ids.union(self.symptoms, names)

    @property
    def effects(self) -> frozenset[str]:
        """The unspecific kinds, such as a wrong total, that the symptoms explain.

        The workload determines which of ``ORDER_KINDS`` is reported, so each implies the others.
        Likewise, it is a matter of chance whether a stale read misses an acknowledged write.
        """
        effects = frozenset(filter(is_unspecific, self.ids))
        if not effects.isdisjoint(ORDER_KINDS):
            effects |= ORDER_KINDS
        if self.symptoms == (VANISHED_WRITE,):
            effects |= {kind_id(self.kinds[0].name)} & {"stale-read"}
        return effects.difference(self.symptoms)


def damages_of(result: Result, history: Sequence[Op] = ()) -> tuple[Damage, ...]:
    """Return the separate failures of a run, starting with the most harmful one.

    The groups do not depend on ``history``, which only completes the times of their kinds.
    """
    if result.verdict != INVALID:
        reasons = {result.reason, *(part.reason for part in result.checkers.values())}
        return tuple(Damage((reason,)) for reason in STUCK if reason in reasons)[:1]
    kinds = [part for kind in kinds_of(result, history) for part in _by_message(kind)]
    groups: list[list[AnomalyKind]] = []
    for kind in kinds:
        linked = [each for each in groups if any(_are_linked(kind, other) for other in each)]
        # A wrong response does not join two damages, because it may be a coincidence.
        if not concerns_stored_data(kind.id):
            linked = linked[:1]
        groups = [group for group in groups if group not in linked]
        groups.append([*(other for group in linked for other in group), kind])
    damages = [_damage(sorted(group, key=kinds.index)) for group in groups]
    damages.sort(key=lambda damage: min(map(kinds.index, damage.kinds)))
    return tuple(damages) or (Damage((INVALID,)),)


def _damage(kinds: Sequence[AnomalyKind]) -> Damage:
    stored = [kind for kind in kinds if concerns_stored_data(kind.id)]
    specific = [kind for kind in kinds if not is_unspecific(kind.id)]
    symptoms = stored or specific or kinds
    others = [kind for kind in kinds if kind not in symptoms]
    return Damage(tuple(map(symptom_name, symptoms)), (*symptoms, *others))


def _are_linked(kind: AnomalyKind, other: AnomalyKind) -> bool:
    if NODE_CRASH in (kind.id, other.id):
        return False
    if {kind.id, other.id} <= ORDER_KINDS:
        return True
    if _explains(kind, other) or _explains(other, kind):
        return True
    if not DELIVERY_KINDS.isdisjoint((kind.id, other.id)):
        return False  # one response of a watch has the events of many keys and times
    return any(
        _have_same_data(example.anomaly, other_example.anomaly)
        for example in kind.examples
        for other_example in other.examples
    )


def _explains(damage: AnomalyKind, kind: AnomalyKind) -> bool:
    """Whether one kind is damage to the stored data, and the other follows from it."""
    # Events count as lost by comparison with the revisions that other nodes have reported.
    depends_on_data = is_unspecific(kind.id) or kind.id == "lost-event"
    if damage.id == _DIVERGENCE:
        return concerns_stored_data(kind.id) or depends_on_data or _differs(kind, damage)
    if not concerns_stored_data(damage.id) or concerns_stored_data(kind.id):
        return False
    damage_ns, kind_ns = _first_ns(damage), _first_ns(kind)
    is_later = 0 <= damage_ns <= kind_ns
    return _is_same_time(damage_ns, kind_ns) or (is_later and depends_on_data)


def _differs(kind: AnomalyKind, divergence: AnomalyKind) -> bool:
    """Whether the replicas differ in all keys of a kind's anomalies."""
    entries = (divergence.example.picture or {}).get("differing", ())
    keys = (key_entry(anomaly.key) for _, anomaly in kind.examples)
    return kind.id not in DELIVERY_KINDS and all(key in entries for key in keys)


def _have_same_data(anomaly: Anomaly, other: Anomaly) -> bool:
    if not set(anomaly.ops).isdisjoint(other.ops):
        return True
    has_same_key = anomaly.key is not None and anomaly.key == other.key
    return has_same_key and _is_same_time(visible_ns(anomaly, {}), visible_ns(other, {}))


def _first_ns(kind: AnomalyKind) -> int:
    return min(visible_ns(anomaly, {}) for _, anomaly in kind.examples)


def _is_same_time(time_ns: int, other_ns: int) -> bool:
    """A negative time is unknown."""
    return min(time_ns, other_ns) >= 0 and abs(time_ns - other_ns) <= _SAME_TIME_NS


def symptom_name(kind: AnomalyKind) -> str:
    message = crash_message(kind.example)
    return f"{kind.id}: {message}" if message else kind.id


def crash_message(anomaly: Anomaly) -> str:
    """Return the part of a crash that is the same in every run, or "" for any other anomaly."""
    if anomaly.kind != NODE_CRASH:
        return ""
    return masked(anomaly.crash_signature or anomaly.explanation)


def masked(message: str) -> str:
    """Remove the directories from a message, and mask each word that contains a digit.

    Both can differ between runs or builds, as an ID, a hash or a line number does.

    >>> masked("panic: /tmp/run-7/n2/wal: unknown session 9f3a-beef at I/O error 0x3f")
    'panic: wal: unknown session # at I/O error #'
    """
    names = (
        word.rpartition("/")[2] if word.count("/") > 1 else word for word in message.split()
    )
    text = re.sub(r"[\w#-]+", _mask_word, " ".join(names))
    return text[:_MESSAGE_MAX].rstrip()


def _mask_word(word: re.Match[str]) -> str:
    """Earlier versions stored messages in which only the digits were masked."""
    return "#" if re.search(r"[\d#]", word[0]) else word[0]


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
