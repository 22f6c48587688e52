"""The result of a checker: one of three verdicts, with evidence.

``unknown`` is never reported as valid.  A merged result has the worst verdict of its parts, so a
checker that gave up never hides an anomaly that another one found.

    >>> worst([VALID, UNKNOWN, VALID])
    'unknown'
    >>> worst([])
    'valid'
"""

from __future__ import annotations

import math
import sys
from collections.abc import Iterable, Mapping
from typing import Any, Literal, Protocol, Self

import msgspec

from splitbrain.checkers.budget import Budget
from splitbrain.checkers.kinds import NODE_CRASH, NODE_INVARIANTS, rank
from splitbrain.checkers.statement import Statement
from splitbrain.checkers.statement import Verdict as Verdict
from splitbrain.history.history import History

VALID: Verdict = "valid"
INVALID: Verdict = "invalid"
UNKNOWN: Verdict = "unknown"

WriteOutcome = Literal["acknowledged", "failed", "unknown"]
ACKNOWLEDGED: WriteOutcome = "acknowledged"
FAILED: WriteOutcome = "failed"
INDETERMINATE: WriteOutcome = "unknown"
WRITE_OUTCOMES = (ACKNOWLEDGED, FAILED, INDETERMINATE)

_RANK = {VALID: 0, UNKNOWN: 1, INVALID: 2}


class _StepKeywords(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The optional fields of ``Step``.  As keywords, they let a subclass add positional fields."""

    process_phrase: str = ""
    has_via: bool = False
    stated_outcome: WriteOutcome | None = None


class Step(_StepKeywords, frozen=True):
    """One line of the evidence for an anomaly, such as ``process 6 wrote 103``.

    Attributes:
        op: the index of the event that the line describes, or -1 if the line states a conclusion
            instead.  Conclusions are printed last, with the label ``detail``.
        time_ns: the time of that event.  It is negative if the history has no times.
        text: what happened.  It contains no time, because the time is printed in front of it.
        process_phrase: the start of ``text`` that names the event's process, such as ``process 6``.
            If the evidence involves several nodes, ``(via n2)`` is printed after it.
        has_via: whether ``text`` already includes ``(via n2)``.
        stated_outcome: the outcome of a write, if ``text`` states it.  The verdict then does not
            repeat it.
    """

    op: int
    time_ns: int
    text: str


class Anomaly(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One violation of a guarantee.

    Attributes:
        kind: a fixed name, such as ``stale-read``, ``lost-write`` or ``node-crash``.
        explanation: a few sentences that name the processes, values and times involved.
        ops: the indexes of the relevant events, in order.
        key: the affected object, or None.
        picture: JSON-serializable data for the report's diagram.  Its structure depends on ``kind``.
        steps: the evidence as short lines, which the verdict prints in time order.  Without steps,
            the verdict prints ``detail_lines``, or else the explanation.
        write_outcome: whether the write in question was ``acknowledged``, ``failed``, or has an
            ``unknown`` outcome.  If a checker does not set it, and the writes in ``ops`` all have
            the same outcome, splitbrain fills it in.
        omitted: the number of further anomalies of this kind that the checker counted, but did not
            list.
        key_noun: what ``key`` identifies, as in the headline ``two holders on lock 3``.
        kind_title: the name of a custom kind in verdicts.  By default, it is made from ``kind``.
        kind_description: the meaning of a custom kind, which the report shows.
        cycle_name: the common name of a dependency cycle, such as ``write skew``.
        forbidden_by: the consistency level that forbids the anomaly, if weaker ones may allow it.
        detail_lines: the evidence of an anomaly that has no steps.
        hint_lines: what the user can do about the anomaly.  Each has the label ``next``.
        crash_signature: the error of a ``node-crash``.  A hunt groups the crashes whose signatures
            differ only in numbers.  By default, it compares their whole explanations.
    """

    kind: str
    explanation: str
    ops: tuple[int, ...] = ()
    key: Any = None
    picture: Mapping[str, Any] | None = None
    steps: tuple[Step, ...] = ()
    write_outcome: WriteOutcome | None = None
    omitted: int = 0
    key_noun: str = "key"
    kind_title: str = ""
    kind_description: str = ""
    cycle_name: str = ""
    forbidden_by: str = ""
    detail_lines: tuple[str, ...] = ()
    hint_lines: tuple[str, ...] = ()
    crash_signature: str = ""

    @property
    def blamed(self) -> int | None:
        """The index of an event of the offending operation, if the checker identified one."""
        op = self.picture.get("op") if isinstance(self.picture, Mapping) else None
        return op if isinstance(op, int) else None

    @property
    def detected_at(self) -> int:
        """The index of the event that revealed the anomaly, or a huge number if it has no events."""
        events = (self.blamed, *reversed(self.ops))
        return next((event for event in events if isinstance(event, int)), sys.maxsize)


def sort_anomalies(
    anomalies: Iterable[Anomaly], parts: Mapping[str, Result] = {}
) -> tuple[Anomaly, ...]:
    """Sort anomalies by the harm of their kind (see ``kinds``), then by when they became visible.

    The first node crash is placed second, next to the anomaly that it may have caused.  ``parts``
    maps checker names to the results that the anomalies come from.

    >>> kinds = ["wrong-total", "node-crash", "lost-write", "stale-read"]
    >>> anomalies = [Anomaly(kind=kind, explanation="") for kind in kinds]
    >>> [anomaly.kind for anomaly in sort_anomalies(anomalies)]
    ['lost-write', 'node-crash', 'stale-read', 'wrong-total']
    """
    broken = parts[NODE_INVARIANTS].anomalies if NODE_INVARIANTS in parts else ()
    invariants = {anomaly.kind for anomaly in broken}
    ordered = sorted(
        anomalies,
        key=lambda anomaly: (
            rank(anomaly.kind, invariants, anomaly.write_outcome),
            anomaly.detected_at,
        ),
    )
    crashes = (
        position for position, anomaly in enumerate(ordered) if anomaly.kind == NODE_CRASH
    )
    position = next(crashes, 0)
    if position > 1:
        ordered.insert(1, ordered.pop(position))
    return tuple(ordered)


class Observation(msgspec.Struct, frozen=True, kw_only=True):
    """How much a checker had to observe, and how much it did observe.

    Attributes:
        subject: what is counted, in the plural, such as ``written keys`` or ``nodes``.
        expected: the number that a complete check needs.
        observed: the number that the history let the checker observe.
        problem: a description of the shortfall.  By default, it is made from the counts.
        reason: the reason for the unknown verdict that a shortfall causes.  If it is None, the
            verdict stays valid and states the shortfall.
        predicate: if ``problem`` starts with counts, such as ``3 of 10 keys``, the words that follow.
            The counts of the parts of a long history can then be added up.
        extent: ``key`` if the counts concern one key, or ``cluster`` if every part of a long history
            counts the same things, such as nodes.  Such counts are not added up.
        statement: the details and the advice of the unknown verdict that a shortfall causes.
    """

    subject: str
    expected: int
    observed: int
    problem: str = ""
    reason: str | None = "unread"
    predicate: str = ""
    extent: Literal["key", "cluster"] | None = None
    statement: Statement | None = None


class Result(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one checker.

    Attributes:
        verdict: valid, invalid or unknown.
        summary: a short description, which is printed unchanged.  It is the headline of a valid
            verdict if it has at most 14 words.
        reason: for an unknown verdict, a fixed name such as ``budget``, ``vacuous`` or
            ``no-effect``.
        anomalies: the evidence.  An invalid result needs at least one anomaly.
        stats: JSON-serializable statistics.
        kernel: the name of the checking algorithm that was used, such as ``zones`` or ``wgl``.
        assumed: the assumptions on which the verdict depends.
        undecided: the parts that could not be decided, such as keys that exceeded their budget.
        checkers: the results of the individual checkers by name, if this result combines several.
        observations: what the checker had to observe, and what it did observe.
        statement: the headline, details, advice and notes that the verdict prints.
    """

    verdict: Verdict
    summary: str
    reason: str | None = None
    anomalies: tuple[Anomaly, ...] = ()
    stats: Mapping[str, Any] = {}
    kernel: str | None = None
    assumed: tuple[str, ...] = ()
    undecided: tuple[str, ...] = ()
    checkers: Mapping[str, Result] = {}
    observations: tuple[Observation, ...] = ()
    statement: Statement | None = None

    @classmethod
    def of(cls, verdict: Verdict, statement: Statement, **fields: Any) -> Self:
        """Create a result whose summary consists of the statement's headline and details."""
        statement = msgspec.structs.replace(statement, summary=str(statement))
        return cls(verdict=verdict, summary=statement.summary, statement=statement, **fields)

    @property
    def evidence(self) -> tuple[Anomaly, ...]:
        """All anomalies, including those of nested ``checkers``, with the most harmful first."""
        parts = self.checkers.values()
        return sort_anomalies(
            (anomaly for part in parts for anomaly in part.evidence)
            if parts
            else self.anomalies,
            self.checkers,
        )


class CheckSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The ``options`` of ``Checker.check`` that bundled checkers read.

    Most correspond to flags of ``splitbrain check``.  They override the arguments with which a
    checker was created, and each checker documents the ones that it uses.

    >>> CheckSettings.of({"converge-seconds": 3, "other": 1}, converge_seconds=1).converge_seconds
    3
    """

    file: bool = False
    engine: str = "auto"
    order: str | None = None
    witness: bool = False
    final_states: bool = False
    key_seconds: float = math.inf
    linearizable: bool = False
    converge_seconds: float = 0.0
    staleness_bound: float | None = None
    unhandled: str = ""

    @classmethod
    def of(cls, options: Mapping[str, Any], **arguments: Any) -> Self:
        """Read the settings from ``options``, with the checker's own ``arguments`` as defaults."""
        for name, value in options.items():
            if (field := name.replace("-", "_")) in cls.__struct_fields__:
                arguments[field] = value
        return cls(**arguments)


class Checker(Protocol):
    """Checks a history.  A checker must always return the same result for the same history."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        """Check ``history`` within ``budget``."""


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """Return the worst verdict (invalid, then unknown, then valid), or valid if there are none."""
    return max(verdicts, key=_RANK.__getitem__, default=VALID)
