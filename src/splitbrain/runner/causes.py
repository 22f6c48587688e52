"""Finds the faults that caused an anomaly in a simulated run.

A fault can be active during an anomaly without causing it. A simulation can test this by repeating
the run in memory, with the same seed and all recorded faults but one, until just after the first
anomaly. The search has these steps:

1. Remove the most likely fault. If the anomaly disappears, that fault is a cause, provided that a
   repetition with all faults reproduces the same kind of anomaly.
2. Otherwise, remove all faults. If an anomaly still occurs, no fault was needed.
3. Otherwise, remove each of the other faults in turn.

The repetitions have a CPU time limit, and never affect the verdict.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from splitbrain.checkers.bands import phase_marks
from splitbrain.checkers.budget import BudgetExhausted
from splitbrain.checkers.verdict import INVALID, UNKNOWN, VALID, Result, worst
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.results.anomalies import failing_operation, findings, pick
from splitbrain.results.bands import Application, bands_of
from splitbrain.results.runs import StoredRun
from splitbrain.results.stored_result import TriedFault
from splitbrain.runner.cpu_time import cpu_s
from splitbrain.runner.script import with_recorded_operations

_AFTER_S: Final = 0.2
"""A repetition ends this long after the time of the anomaly."""


def try_faults(
    run: StoredRun,
    result: Result,
    simulate: Callable[[TestSpec], Result],
    *,
    pace: float,
    seconds: float,
) -> tuple[TriedFault, ...]:
    """Repeat an invalid run without each of its faults, and return the outcomes.

    Args:
        run: a simulated run.
        result: the run's result.
        simulate: a function that runs a spec in memory.
        pace: CPU seconds per simulated second.
        seconds: the CPU time limit. A repetition that would probably exceed it is not started.
    """
    anomalies = findings(result) if result.verdict == INVALID else ()
    if not run.spec.is_simulated or not anomalies or not run.faults:
        return ()
    anomaly = anomalies[0].anomaly
    evidence = pick(run.history, anomaly.ops)
    failure = failing_operation(anomaly, evidence)
    if failure is None:
        return ()
    until_ns = failure[1].time_ns
    times_ns = [op.time_ns for op in evidence.values()]
    bands = [
        band
        for band in bands_of(run.history)
        if band.start_ns <= until_ns and band.effect != "no-effect"
    ]
    distances = {band.ops: _distance_ns(band, times_ns) for band in bands}
    bands.sort(key=lambda band: (distances[band.ops], -band.start_ns))
    active_count = sum(distance == 0 for distance in distances.values())
    repetitions = _Repetitions(run, simulate, until_ns, pace, cpu_s() + seconds)
    # Time may run out, or a plugin may not support a second run. Neither affects the verdict.
    with suppress(BudgetExhausted, Exception):
        repetitions.try_bands(bands, active_count, anomaly.kind)
    return tuple(
        TriedFault(fault=band.fault, op=band.ops[0], until_ns=until_ns, clean=clean)
        for band, clean in repetitions.results
    )


def _distance_ns(band: Application, times_ns: Sequence[int]) -> int:
    """Return the distance from a fault to the nearest time, or 0 if it was active at one of them."""
    return min(
        max(band.start_ns - time_ns, time_ns - band.until_ns(time_ns), 0)
        for time_ns in times_ns
    )


class _Repetitions:
    """Repeats one run up to a given point in time, within a CPU time limit.

    Attributes:
        results: each fault that was removed, and whether the anomaly then disappeared.
    """

    def __init__(
        self,
        run: StoredRun,
        simulate: Callable[[TestSpec], Result],
        until_ns: int,
        pace: float,
        end_s: float,
    ) -> None:
        main_ns = phase_marks(run.history).get("main", 0)
        limit_s = min(run.spec.time_limit_s, (until_ns - main_ns) / 1e9 + _AFTER_S)
        # The recorded schedule replaces the random faults. Sequences also direct the clients.
        spec = (
            with_recorded_operations(run.spec, run.history) if run.spec.sequences else run.spec
        )
        self._spec = msgspec.structs.replace(spec, nemesis=(), time_limit_s=limit_s)
        self._faults = run.faults
        self._simulate = simulate
        self._repetition_s = pace * (until_ns / 1e9 + _AFTER_S)
        self._end_s = end_s
        self.results: list[tuple[Application, bool]] = []

    def try_bands(self, bands: Sequence[Application], active_count: int, kind: str) -> None:
        """Repeat the run without each fault in turn.

        Args:
            bands: the fault intervals, most likely cause first.
            active_count: how many of them overlap an operation in the evidence. The remaining ones
                are tried only until a cause is found.

        Raises:
            BudgetExhausted: there is no time for another repetition, or its check did not finish.
        """
        has_cause = False
        for index, band in enumerate(bands):
            if has_cause and index >= active_count:
                return
            is_clean = _is_clean(self._repeat(_without(self._faults, band)))
            if is_clean and not has_cause:
                repetition = self._repeat(self._faults)
                if kind not in {anomaly.kind for anomaly in repetition.evidence}:
                    return
                has_cause = True
            self.results.append((band, is_clean))
            first_is_not_needed = index == 0 and not is_clean
            if first_is_not_needed and len(bands) > 1 and not _is_clean(self._repeat(())):
                self.results += [(other, False) for other in bands[1:]]
                return

    def _repeat(self, faults: Sequence[ScheduledFault]) -> Result:
        if cpu_s() + self._repetition_s > self._end_s:
            raise BudgetExhausted("time")
        return self._simulate(msgspec.structs.replace(self._spec, schedule=tuple(faults)))


def _is_clean(result: Result) -> bool:
    """Return whether the result has no anomaly. ``earned`` is ignored, because the run is so short.

    Raises:
        BudgetExhausted: the checkers were inconclusive.
    """
    verdict = worst(part.verdict for name, part in result.checkers.items() if name != "earned")
    if verdict == UNKNOWN:
        raise BudgetExhausted("time")
    return verdict == VALID


def _without(faults: Sequence[ScheduledFault], band: Application) -> list[ScheduledFault]:
    """Return the schedule without one fault and its stop."""
    kept, stop_name = [], ""
    for fault in faults:
        if (fault.f, fault.time_ns, fault.id) == (
            f"start-{band.fault}",
            band.start_ns,
            band.id,
        ):
            stop_name = f"stop-{band.fault}"
        elif fault.f == stop_name and fault.id == band.id:
            stop_name = ""
        else:
            kept.append(fault)
    return kept
