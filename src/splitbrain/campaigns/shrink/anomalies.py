"""Selects the anomalies that a smaller test must keep.

A kind is given by a checker's name for it, such as ``lost-element``. If that name usually means
another kind, the ID is used instead, such as ``vanished-write`` for an element whose add was never
acknowledged. A search therefore cannot trade the loss of acknowledged data for a lesser anomaly.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.checkers.kinds import kind_id
from splitbrain.checkers.verdict import Anomaly, Result
from splitbrain.results.anomalies import findings
from splitbrain.results.findings.damage import Damage


def kind_of(damage: Damage) -> str:
    """Return the name of the most harmful anomaly, or the reason why a cluster counts as stuck."""
    return _name_of(damage.kinds[0].example) if damage.kinds else damage.symptoms[0]


def damage_named(name: str, damages: Sequence[Damage]) -> Damage | None:
    def names(damage: Damage) -> set[str]:
        anomalies = (each.anomaly for kind in damage.kinds for each in kind.examples)
        others = (name for kind in damage.kinds for name in (*kind.ids, *kind.names))
        return {*damage.symptoms, *map(_name_of, anomalies), *others}

    return next((damage for damage in damages if name in names(damage)), None)


def anomalies_named(name: str, result: Result) -> list[Anomaly]:
    return [anomaly for _, anomaly in findings(result) if _name_of(anomaly) == name]


def _name_of(anomaly: Anomaly) -> str:
    own_id = kind_id(anomaly.kind, anomaly.write_outcome)
    return anomaly.kind if own_id == kind_id(anomaly.kind) else own_id
