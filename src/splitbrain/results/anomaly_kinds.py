"""The kinds of anomaly in a result, with their counts, ordered by harm.

Several checkers can report one event, each under its own name. Such reports become one kind:

- *Synonyms*, such as ``lost-write`` and ``lost-element``, always do (see ``checkers.kinds``).
- A *symptom*, such as a wrong total or a dependency cycle, has many possible causes. It is merged
  into a more harmful kind only if each of its examples involves the same operations as that kind.
  A wrong total persists, so it only has to begin after a kind that can change the total.

Nothing else is merged, so one kind never hides another. An event that several checkers report is
counted once.

    >>> def checker(*kinds):
    ...     anomalies = (Anomaly(kind=kind, explanation=kind, ops=(7,)) for kind in kinds)
    ...     return Result(verdict="invalid", summary="", anomalies=tuple(anomalies))
    >>> parts = {"a": checker("duplicate-element", "lost-element"), "b": checker("lost-write")}
    >>> result = Result(verdict="invalid", summary="", checkers=parts)
    >>> [(kind.id, kind.count) for kind in kinds_of(result)]
    [('lost-write', 1), ('duplicate-element', 1)]
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from splitbrain.checkers.examples import represented
from splitbrain.checkers.kind_descriptions import title_of
from splitbrain.checkers.kinds import (
    NODE_INVARIANTS,
    SYMPTOMS_OF_A_KEY,
    can_explain,
    can_outlast,
    implied_outcome,
    kind_id,
    rank,
)
from splitbrain.checkers.verdict import WRITE_OUTCOMES, Anomaly, Result
from splitbrain.history.op import Op
from splitbrain.results.anomalies import (
    ReportedAnomaly,
    failing_operation,
    findings,
    leaves,
    pick,
)
from splitbrain.results.text import kind_text


class AnomalyKind(msgspec.Struct, frozen=True, kw_only=True):
    """All anomalies of one kind.

    Attributes:
        id: identifies the kind across runs, workloads and checkers.
        ids: ``id``, and the IDs that the merged symptoms would have on their own.
        rank: the harm, where 0 is the greatest. It can be compared across results.
        count: the number of anomalies, including those that a checker only counted.
        examples: the listed anomalies, starting with the one that a verdict shows.
        writes: the outcomes of the writes in question. It is empty if there is no such write.
        first_ns: when the earliest example became visible, or None if that is unknown.
    """

    id: str
    ids: frozenset[str]
    rank: int
    count: int
    examples: tuple[ReportedAnomaly, ...]
    writes: tuple[str, ...]
    first_ns: int | None

    @property
    def example(self) -> Anomaly:
        return self.examples[0].anomaly

    @property
    def checker(self) -> str:
        return self.examples[0].checker

    @property
    def name(self) -> str:
        return self.example.kind

    @property
    def names(self) -> tuple[str, ...]:
        """Every ``Anomaly.kind`` that belongs to this kind, starting with ``name``."""
        return tuple(dict.fromkeys(anomaly.kind for _, anomaly in self.examples))

    def count_of(self, name: str) -> int:
        """Count the anomalies that were reported under one of ``names``."""
        return _count([example for example in self.examples if example.anomaly.kind == name])

    @property
    def title(self) -> str:
        return title_of_kind(self.example)


class KindRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A kind of anomaly. It includes the names under which other checkers report the same events.

    Attributes:
        id: a stable identifier, which is the same for all workloads and checkers.
        title: the name that the verdict prints.
        count: the number of anomalies, including those that are not listed.
        names: the values of `kind` in the anomalies that belong to this kind.
        checkers: the checkers that reported them.
        write_outcomes: the outcomes of the writes in question, each of which is `acknowledged`,
            `failed` or `unknown`; empty if the kind is not about a write.
    """

    id: str
    title: str
    count: int
    names: tuple[str, ...]
    checkers: tuple[str, ...]
    write_outcomes: tuple[str, ...]


class _Source(NamedTuple):
    """A checker, one of the names that it reports, and the ID which that name has on its own."""

    checker: str
    name: str
    id: str


def kinds_of(result: Result, history: Sequence[Op] = ()) -> tuple[AnomalyKind, ...]:
    """Return the kinds of anomaly in a result, starting with the most harmful one.

    ``history`` is needed only for the times of anomalies that have no steps.
    """
    reported = findings(result)
    invariants = {anomaly.kind for checker, anomaly in reported if checker == NODE_INVARIANTS}
    reported = tuple(sorted(reported, key=lambda example: _rank(example.anomaly, invariants)))
    by_source: dict[_Source, list[Anomaly]] = {}
    for example in reported:
        by_source.setdefault(_source_of(example), []).append(example.anomaly)
    merged_ids = _merged_ids(by_source)
    by_id: dict[str, list[ReportedAnomaly]] = {}
    for example in reported:
        by_id.setdefault(merged_ids[_source_of(example)], []).append(example)
    ops = pick(history, (index for _, anomaly in reported for index in anomaly.ops))
    kinds = []
    for id_, examples in by_id.items():
        own_examples = [example for example in examples if _source_of(example).id == id_]
        outcomes = {write_outcome_of(anomaly) for _, anomaly in own_examples}
        times_ns = (visible_ns(anomaly, ops) for _, anomaly in examples)
        kinds.append(
            AnomalyKind(
                id=id_,
                ids=frozenset(_source_of(example).id for example in examples),
                rank=_rank(examples[0].anomaly, invariants),
                count=_count(own_examples),
                examples=tuple(examples),
                writes=tuple(outcome for outcome in WRITE_OUTCOMES if outcome in outcomes),
                first_ns=min((time for time in times_ns if time >= 0), default=None),
            )
        )
    return tuple(kinds)


def kind_records(result: Result) -> tuple[KindRecord, ...]:
    """Return the kinds of anomaly in a result, in the form that ``--json`` prints."""
    return tuple(
        KindRecord(
            id=kind.id,
            title=kind.title,
            count=kind.count,
            names=kind.names,
            checkers=tuple(dict.fromkeys(checker for checker, _ in kind.examples if checker)),
            write_outcomes=kind.writes,
        )
        for kind in kinds_of(result)
    )


def unclassified_count(result: Result) -> int:
    """Count the anomalies that a checker counted without recording their kinds.

    Plugins and earlier versions of splitbrain may give only a total, in ``stats["anomalies"]``.
    """
    count = 0
    for _, inner in leaves(result):
        total = inner.stats.get("anomalies")
        if isinstance(total, int) and inner.anomalies:
            count += max(0, total - represented(inner.anomalies))
    return count


def count_found(result: Result) -> int:
    """Count the anomalies of all kinds, including those that a checker did not list."""
    return sum(kind.count for kind in kinds_of(result)) + unclassified_count(result)


def examples_first(kinds: Sequence[AnomalyKind]) -> tuple[ReportedAnomaly, ...]:
    """Return the first example of each kind, followed by the other examples, kind by kind."""
    return (
        *(kind.examples[0] for kind in kinds),
        *(example for kind in kinds for example in kind.examples[1:]),
    )


def kind_label(anomaly: Anomaly) -> str:
    """Return the short name of an anomaly's kind, such as ``G1a``."""
    return anomaly.kind_title or kind_text(anomaly.kind)


def title_of_kind(anomaly: Anomaly) -> str:
    """Return the full name of an anomaly's kind, such as ``aborted read (G1a)``."""
    return anomaly.kind_title or title_of(anomaly.kind)


def write_outcome_of(anomaly: Anomaly) -> str | None:
    """Return the outcome of the write in question, or None if there is no such write."""
    return anomaly.write_outcome or implied_outcome(anomaly.kind)


def _rank(anomaly: Anomaly, invariants: set[str]) -> int:
    return rank(anomaly.kind, invariants, anomaly.write_outcome)


def _source_of(example: ReportedAnomaly) -> _Source:
    name = example.anomaly.kind
    return _Source(example.checker, name, kind_id(name, example.anomaly.write_outcome))


def _merged_ids(by_source: Mapping[_Source, Sequence[Anomaly]]) -> dict[_Source, str]:
    """Assign each source to a kind. The sources must be ordered by harm."""
    merged: dict[_Source, str] = {}
    for source, anomalies in by_source.items():
        merged[source] = source.id
        for id_ in dict.fromkeys(merged.values()):
            if id_ == source.id or not can_explain(id_, source.name):
                continue
            # A symptom that was merged into this kind cannot explain another symptom.
            causes = {
                cause: by_source[cause]
                for cause, merged_id in merged.items()
                if cause.id == id_ and merged_id == id_
            }
            if causes and _explain(causes, source, anomalies):
                merged[source] = id_
                break
    return merged


def _explain(
    causes: Mapping[_Source, Sequence[Anomaly]], source: _Source, symptoms: Sequence[Anomaly]
) -> bool:
    """Whether each symptom shares an event, or for some kinds its key, with one of the causes."""
    events = _events(anomaly for anomalies in causes.values() for anomaly in anomalies)
    if events and any(can_outlast(cause.id, source.name) for cause in causes):
        return all(symptom.ops and min(events) <= symptom.detected_at for symptom in symptoms)
    keys = []
    if source.name in SYMPTOMS_OF_A_KEY:
        for cause, anomalies in causes.items():
            if cause.checker != source.checker:
                keys += [anomaly.key for anomaly in anomalies]
    return all(
        not events.isdisjoint(symptom.ops) or symptom.key in keys for symptom in symptoms
    )


def _events(anomalies: Iterable[Anomaly]) -> set[int]:
    return {index for anomaly in anomalies for index in anomaly.ops}


def _count(examples: Sequence[ReportedAnomaly]) -> int:
    """Take the largest count of any checker, and add what only the other checkers have found."""
    by_checker: dict[str, list[Anomaly]] = {}
    for checker, anomaly in examples:
        by_checker.setdefault(checker, []).append(anomaly)
    counted, *others = sorted(by_checker.values(), key=represented, reverse=True)
    for anomalies in others:
        if any(anomaly.omitted for anomaly in counted):
            break  # the others may be among the omitted anomalies
        events = _events(counted)
        counted += [anomaly for anomaly in anomalies if events.isdisjoint(anomaly.ops)]
    return represented(counted)


def visible_ns(anomaly: Anomaly, ops: Mapping[int, Op]) -> int:
    """Return when an anomaly became visible, or a negative number if that is unknown."""
    if operation := failing_operation(anomaly, ops):
        _, completion = operation
        return completion.time_ns
    times_ns = [step.time_ns for step in anomaly.steps if step.op <= anomaly.detected_at]
    return max(times_ns, default=-1)
