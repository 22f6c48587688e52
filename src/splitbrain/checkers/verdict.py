"""The result of a checker: one of three verdicts, with evidence.

``unknown`` is never reported as valid.  Merged results have the worst verdict, so that a checker that
gave up never hides an anomaly that another one found.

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
from splitbrain.checkers.time_text import shorten_times
from splitbrain.history.history import History

Verdict = Literal["valid", "invalid", "unknown"]
VALID: Verdict = "valid"
INVALID: Verdict = "invalid"
UNKNOWN: Verdict = "unknown"

_RANK = {VALID: 0, UNKNOWN: 1, INVALID: 2}


class Step(msgspec.Struct, frozen=True):
    """One line of the evidence for an anomaly, such as ``process 6 wrote 103``.

    Attributes:
        op: the index of the event that the line describes.
        time_ns: the time of that event; negative if the history has no times.
        text: what happened.  It contains no time, because the time is printed in front of it.
    """

    op: int
    time_ns: int
    text: str


class Anomaly(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One violation.

    Attributes:
        kind: a fixed word such as ``stale-read``, ``lost-write``, ``node-crash``.
        explanation: a sentence with the operations' processes, values and times.
        ops: indexes of the few events that matter, in order.
        key: the object concerned, or None.
        picture: data for a drawing (JSON-able); its form depends on the kind.
        steps: the evidence as short lines, which the verdict prints in time order.
    """

    kind: str
    explanation: str
    ops: tuple[int, ...] = ()
    key: Any = None
    picture: Mapping[str, Any] | None = None
    steps: tuple[Step, ...] = ()

    def __post_init__(self) -> None:
        _shorten_times(self, "explanation")

    @property
    def blamed(self) -> int | None:
        """Index of an event of the impossible operation, if the checker names it."""
        op = self.picture.get("op") if isinstance(self.picture, Mapping) else None
        return op if isinstance(op, int) else None


def sort_anomalies(
    anomalies: Iterable[Anomaly], parts: Mapping[str, Result] = {}
) -> tuple[Anomaly, ...]:
    """Sorted by the ranks of their kinds (see ``kinds``), then by when they became visible.

    The first crash of a node comes second, next to the anomaly that it may have caused.  ``parts``
    are the results, by checker, that the anomalies come from.

    >>> kinds = ["wrong-total", "node-crash", "lost-write", "stale-read"]
    >>> anomalies = [Anomaly(kind=kind, explanation="") for kind in kinds]
    >>> [anomaly.kind for anomaly in sort_anomalies(anomalies)]
    ['lost-write', 'node-crash', 'stale-read', 'wrong-total']
    """

    def detected_at(anomaly: Anomaly) -> int:
        events = (anomaly.blamed, *reversed(anomaly.ops))
        return next((event for event in events if isinstance(event, int)), sys.maxsize)

    broken = parts[NODE_INVARIANTS].anomalies if NODE_INVARIANTS in parts else ()
    invariants = {anomaly.kind for anomaly in broken}
    ordered = sorted(
        anomalies, key=lambda anomaly: (rank(anomaly.kind, invariants), detected_at(anomaly))
    )
    crashes = (
        position for position, anomaly in enumerate(ordered) if anomaly.kind == NODE_CRASH
    )
    position = next(crashes, 0)
    if position > 1:
        ordered.insert(1, ordered.pop(position))
    return tuple(ordered)


class Result(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of one checker.

    Attributes:
        verdict: valid, invalid or unknown.
        summary: one sentence.
        reason: for unknown, a fixed word: ``budget``, ``vacuous``, ``no-effect`` ...
        anomalies: the evidence; not empty when invalid.
        stats: figures (JSON-able).
        kernel: which engine ran, such as ``zones`` or ``wgl``.
        assumed: assumptions on which the verdict rests.
        undecided: what could not be decided, such as keys that exceeded their budget.
        checkers: the results by name, if this one is composed of several.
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

    def __post_init__(self) -> None:
        _shorten_times(self, "summary")

    @property
    def evidence(self) -> tuple[Anomaly, ...]:
        """The anomalies of all parts, or of this result if it has none, the most telling first."""
        parts = self.checkers.values()
        return sort_anomalies(
            (anomaly for part in parts for anomaly in part.evidence)
            if parts
            else self.anomalies,
            self.checkers,
        )


def _shorten_times(record: Anomaly | Result, name: str) -> None:
    text = getattr(record, name)
    if isinstance(text, str):  # ``result_problems`` reports anything else
        msgspec.structs.force_setattr(record, name, shorten_times([text])[0])


class CheckSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The ``options`` of ``Checker.check`` that bundled checkers read; most are flags of ``check``.

    They override the arguments with which a checker was created.  Each checker describes its own.

    >>> CheckSettings.of({"converge-seconds": 3, "other": 1}, converge_seconds=1).converge_seconds
    3
    """

    file: bool = False
    engine: str = "auto"
    order: str | None = None
    witness: bool = False
    key_seconds: float = math.inf
    linearizable: bool = False
    converge_seconds: float = 0.0
    staleness_bound: float | None = None
    unhandled: str = ""

    @classmethod
    def of(cls, options: Mapping[str, Any], **arguments: Any) -> Self:
        """The settings in ``options``, with the checker's own ``arguments`` for the missing ones."""
        for name, value in options.items():
            if (field := name.replace("-", "_")) in cls.__struct_fields__:
                arguments[field] = value
        return cls(**arguments)


class Checker(Protocol):
    """Judges a history and nothing else: pure, with the same result for the same history."""

    def check(self, history: History, options: Mapping[str, Any], budget: Budget) -> Result:
        """Judge ``history`` within ``budget``."""


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """The worst of some verdicts: invalid over unknown over valid; valid if there are none."""
    return max(verdicts, key=_RANK.__getitem__, default=VALID)
