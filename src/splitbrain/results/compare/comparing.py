"""Compares two stored runs: a pure function, whose result holds everything that is shown."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
import numpy as np

from splitbrain.checkers.phases import phase_marks
from splitbrain.checkers.verdict import Anomaly
from splitbrain.results.anomalies import findings
from splitbrain.results.bands import Application, bands_of
from splitbrain.results.compare.fault_effects import effects_of, stretches_of
from splitbrain.results.compare.figures import Effects, confounder_of, fault_kinds
from splitbrain.results.compare.record import AnomalyDifference, ComparedRun, Comparison
from splitbrain.results.compare.settings import setting_differences
from splitbrain.results.compare.summary import summary_of
from splitbrain.results.experiment.measurements import (
    Measurements,
    curves_of,
    figures_of,
    latency_curve,
    measure,
)
from splitbrain.results.report.curves import step_of
from splitbrain.results.report.page import abbreviate_band
from splitbrain.results.runs import StoredRun
from splitbrain.results.stored_result import tried_faults_of
from splitbrain.results.text import first_sentence, key_text, shorten, shorten_clauses
from splitbrain.results.verdict_text import EXPLANATION_MAX, verdict_sentence

_KEY_MAX: Final = 200


def anomaly_differences(first: StoredRun, second: StoredRun) -> tuple[AnomalyDifference, ...]:
    """Kinds of anomalies of which the runs have different numbers, or on different keys."""
    kinds = [_by_kind(run) for run in (first, second)]
    differences = []
    for kind in dict.fromkeys([*kinds[0], *kinds[1]]):
        first_anomalies, second_anomalies = (by_kind.get(kind, []) for by_kind in kinds)
        first_keys, second_keys = _keys(first_anomalies), _keys(second_anomalies)
        difference = AnomalyDifference(
            kind=kind,
            first=len(first_anomalies),
            second=len(second_anomalies),
            only_first=tuple(key for key in first_keys if key not in second_keys),
            only_second=tuple(key for key in second_keys if key not in first_keys),
            example=shorten_clauses(
                first_sentence((first_anomalies or second_anomalies)[0].explanation),
                EXPLANATION_MAX,
            ),
        )
        if difference.first != difference.second or first_keys.keys() != second_keys.keys():
            differences.append(difference)
    return tuple(differences)


def _by_kind(run: StoredRun) -> Mapping[str, list[Anomaly]]:
    kinds: dict[str, list[Anomaly]] = {}
    for finding in findings(run.result) if run.result is not None else ():
        kinds.setdefault(finding.anomaly.kind, []).append(finding.anomaly)
    return kinds


def _keys(anomalies: Sequence[Anomaly]) -> Mapping[str, None]:
    return dict.fromkeys(
        shorten(key_text(anomaly.key), _KEY_MAX)
        for anomaly in anomalies
        if anomaly.key is not None
    )


_NO_VERDICT: Final = (
    "No verdict was written: the run still goes on, or was killed; splitbrain check judges it."
)


class _MeasuredRun(msgspec.Struct, frozen=True):
    """One of the two runs, its measurements, and its faults in times since its main phase began."""

    run: StoredRun
    measurements: Measurements
    faults: tuple[Application, ...]


def compare(first: StoredRun, second: StoredRun) -> Comparison:
    """Everything in which the second run differs from the first."""
    runs = [
        _MeasuredRun(
            stored_run, measure(stored_run.history, stored_run.events), _faults(stored_run)
        )
        for stored_run in (first, second)
    ]
    step_ns = step_of(max(run.measurements.length_ns for run in runs))
    first_run, second_run = (_compared_run(run, step_ns) for run in runs)
    comparison = Comparison(
        summary=(),
        first=first_run,
        second=second_run,
        settings=setting_differences(first, second),
        anomalies=anomaly_differences(first, second),
        faults=fault_kinds(
            _effects(runs[0]), _effects(runs[1]), confounder_of(first_run, second_run)
        ),
        step_s=step_ns / 1e9,
    )
    is_same_run = first.path.resolve() == second.path.resolve()
    return msgspec.structs.replace(
        comparison, summary=summary_of(comparison, same_run=is_same_run)
    )


def _effects(measured_run: _MeasuredRun) -> Effects:
    stretches = stretches_of(
        measured_run.faults, measured_run.run.spec.nodes, measured_run.measurements.length_ns
    )
    return effects_of(measured_run.measurements, stretches)


def _compared_run(measured_run: _MeasuredRun, step_ns: int) -> ComparedRun:
    run, measurements = measured_run.run, measured_run.measurements
    result, spec = run.result, run.spec
    # Drop an incomplete last step: it would look like an outage.
    steps = measurements.length_ns // step_ns
    latency = latency_curve(measurements.start_ns, measurements.latency_ns, step_ns, steps)
    curves = {**curves_of(measurements, step_ns, steps), "latency": latency}
    return ComparedRun(
        run=str(run.path),
        workload=spec.workload,
        system=spec.system,
        substrate=spec.substrate,
        seed=spec.seed,
        verdict=result.verdict if result is not None else None,
        sentence=_NO_VERDICT
        if result is None
        else verdict_sentence(result, run.history, spec, run.faults),
        seconds=measurements.length_ns / 1e9,
        figures=figures_of(measurements),
        curves={
            kind: tuple(None if np.isnan(value) else float(f"{value:.4g}") for value in curve)
            for kind, curve in curves.items()
        },
        faults=tuple(map(abbreviate_band, measured_run.faults)),
        notes=run.notes,
    )


def _faults(run: StoredRun) -> tuple[Application, ...]:
    """The faults, with times since the beginning of the main phase."""
    begin_ns = phase_marks(run.history).get("main", 0)

    def since_main(time_ns: int | None) -> int | None:
        return None if time_ns is None else time_ns - begin_ns

    return tuple(
        msgspec.structs.replace(
            band,
            start_ns=band.start_ns - begin_ns,
            applied_ns=since_main(band.applied_ns),
            end_ns=since_main(band.end_ns),
        )
        for band in bands_of(run.history, run.faults, tried_faults_of(run.result))
    )
