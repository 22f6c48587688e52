"""Selects the anomalies that a smaller test must keep.

A kind is given by a checker's name for it, such as ``lost-element``. If that name usually means
another kind, the ID is used instead, such as ``vanished-write`` for an element whose add was never
acknowledged. A search therefore cannot trade the loss of acknowledged data for a lesser anomaly.
"""

from __future__ import annotations

from splitbrain.checkers.kinds import kind_id
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.results.anomalies import findings
from splitbrain.results.anomaly_kinds import kinds_of


def names_in(result: Result) -> list[str]:
    """Return the name of each kind of anomaly, starting with the most harmful one."""
    return [_name_of(kind.example) for kind in kinds_of(result)]


def anomalies_named(name: str, result: Result) -> list[Anomaly]:
    return [anomaly for _, anomaly in findings(result) if _name_of(anomaly) == name]


def _name_of(anomaly: Anomaly) -> str:
    own_id = kind_id(anomaly.kind, anomaly.write_outcome)
    return anomaly.kind if own_id == kind_id(anomaly.kind) else own_id
