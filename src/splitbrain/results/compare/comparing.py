"""Builds the ``Comparison`` of two stored runs, which holds everything that is displayed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
import numpy as np

from splitbrain.checkers.bands import phase_marks
from splitbrain.checkers.verdict import Anomaly
from splitbrain.results.anomalies import findings
from splitbrain.results.bands import Application, bands_of
from splitbrain.results.compare.fault_effects import effects_of, stretches_of
from splitbrain.results.compare.figures import Effects, confounder_of, fault_kinds
from splitbrain.results.compare.record import (
    AnomalyDifference,
    ComparedRun,
    Comparison,
    SettingDifference,
)
from splitbrain.results.compare.text import summary_of
from splitbrain.results.measurements import (
    Measurements,
    curves_of,
    figures_of,
    latency_curve,
    measure,
)
from splitbrain.results.report.curves import step_of
from splitbrain.results.report.page import abbreviate_band
from splitbrain.results.report.tables import label
from splitbrain.results.runs import StoredRun
from splitbrain.results.stored_result import tried_faults_of
from splitbrain.results.text import key_text, plural, shorten, shorten_middle
from splitbrain.results.verdict_text import EXPLANATION_MAX, verdict_text

_NO_VERDICT: Final = (
    "No verdict: the run is still in progress or was killed. Use splitbrain check to get one."
)


class _MeasuredRun(msgspec.Struct, frozen=True):
    """A run with its measurements and faults. Times are relative to the start of its main phase."""

    run: StoredRun
    measurements: Measurements
    faults: tuple[Application, ...]


def compare(first: StoredRun, second: StoredRun) -> Comparison:
    """Find all differences between two runs."""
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
    # Drop an incomplete last step, which would look like an outage.
    steps = measurements.length_ns // step_ns
    latency = latency_curve(measurements.start_ns, measurements.latency_ns, step_ns, steps)
    curves = {**curves_of(measurements, step_ns, steps), "latency": latency}
    text = (
        None
        if result is None
        else verdict_text(result, run.history, spec, run.faults, run.events)
    )
    return ComparedRun(
        run=str(run.path),
        workload=spec.workload,
        system=spec.system,
        substrate=spec.substrate,
        seed=spec.seed,
        verdict=result.verdict if result is not None else None,
        sentence=_NO_VERDICT if text is None else text.sentence,
        details=() if text is None else text.details,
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
    """Return the faults, with times relative to the start of the main phase."""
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


# --- settings, options and versions ---------------------------------------------------------------


_VALUE_MAX: Final = 200
_COUNTED_NOUNS: Final = {"schedule": "fault", "operations": "operation", "left out": "fault"}
"""List settings that are displayed as a count, and the noun for their elements."""
_IMPLIED_SETTINGS: Final = frozenset({"format", "timestamps", "vocabulary"})
"""Settings that are derived from other settings."""


def setting_differences(first: StoredRun, second: StoredRun) -> tuple[SettingDifference, ...]:
    """Return the differences in settings, options, and what the servers reported."""
    first_settings, second_settings = _settings(first), _settings(second)
    if first.server and second.server:
        first_settings["server"], second_settings["server"] = first.server, second.server
    if first.spec.system == second.spec.system:
        first_settings |= _reported(first)
        second_settings |= _reported(second)
    return tuple(
        _difference(name, first_settings.get(name), second_settings.get(name))
        for name in dict.fromkeys([*first_settings, *second_settings])
        if first_settings.get(name) != second_settings.get(name)
    )


def _settings(run: StoredRun) -> dict[str, Any]:
    """Return the settings, keyed by their labels in the report."""
    settings = msgspec.structs.asdict(run.spec)
    options = settings.pop("options")
    return {
        **{
            label(name): value
            for name, value in settings.items()
            if name not in _IMPLIED_SETTINGS
        },
        **{f"option {key_text(name)}": options[name] for name in sorted(options)},
        **({"commit": run.ci.commit, "branch": run.ci.branch} if run.ci is not None else {}),
    }


def _reported(run: StoredRun) -> Mapping[str, Any]:
    """Versions and settings that the servers reported when the test began."""
    events = (event.get("values") for event in run.events if event.get("kind") == "settings")
    values = next((reported for reported in events if isinstance(reported, Mapping)), {})
    return {f"{run.spec.system}: {key_text(name)}": values[name] for name in sorted(values)}


def _difference(name: str, first_value: Any, second_value: Any) -> SettingDifference:
    first, second = _value_text(name, first_value), _value_text(name, second_value)
    if first == second and second is not None:
        second += " (not the same)"
    return SettingDifference(name=name, first=first, second=second)


def _value_text(name: str, value: Any) -> str | None:
    if value is None:
        return None
    if name in _COUNTED_NOUNS:
        return plural(len(value), _COUNTED_NOUNS[name])
    if isinstance(value, list | tuple):
        value = ", ".join(map(key_text, value))
    return shorten(key_text(value), _VALUE_MAX) or "none"


# --- anomalies ------------------------------------------------------------------------------------


_KEY_MAX: Final = 200


def anomaly_differences(first: StoredRun, second: StoredRun) -> tuple[AnomalyDifference, ...]:
    """Return the anomaly kinds that differ between the runs in count or in affected keys."""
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
            example=shorten_middle(
                (first_anomalies or second_anomalies)[0].explanation,
                EXPLANATION_MAX,
            ),
        )
        if difference.first != difference.second or first_keys.keys() != second_keys.keys():
            differences.append(difference)
    return tuple(differences)


def _by_kind(run: StoredRun) -> Mapping[str, list[Anomaly]]:
    kinds: dict[str, list[Anomaly]] = {}
    if run.result is not None:
        for finding in findings(run.result):
            kinds.setdefault(finding.anomaly.kind, []).append(finding.anomaly)
    return kinds


def _keys(anomalies: Sequence[Anomaly]) -> Mapping[str, None]:
    return dict.fromkeys(
        shorten(key_text(anomaly.key), _KEY_MAX)
        for anomaly in anomalies
        if anomaly.key is not None
    )
