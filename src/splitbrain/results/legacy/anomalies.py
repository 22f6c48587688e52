"""Recover the typed fields of an old anomaly from its sentences."""

from __future__ import annotations

from splitbrain.checkers.verdict import Anomaly


def upgrade_anomaly(anomaly: Anomaly) -> Anomaly:
    return anomaly
