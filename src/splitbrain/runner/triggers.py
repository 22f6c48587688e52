"""Which faults triggered an anomaly of a simulated run: those without which the same run has none.

A fault may be active during an anomaly without having caused it.  In simulation this can be tested:
the run is repeated in memory with its seed and its recorded faults, except one, until just after the
time of the first anomaly.

    without the likeliest fault: no anomaly?        ->  it is a trigger, if the next line holds, too
    with all faults: the same kind of anomaly?      ->  only then a repetition proves anything
    else without any fault: still an anomaly?       ->  none of them was needed
    else without each of the others in turn

The repetitions have a limit in processor time; the verdict does not depend on them.
"""

from __future__ import annotations

import time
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
    """Repeat an invalid run without its faults.

    Args:
        run: a stored run in simulation.
        result: its verdict.
        simulate: runs a spec in memory.
        pace: processor seconds per simulated second.
        seconds: the limit in processor time; no repetition begins that would probably exceed it.
    """
    anomalies = findings(result) if result.verdict == INVALID else ()
    if run.spec.substrate != "sim" or not anomalies or not run.faults:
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
    repetitions = _Repetitions(run, simulate, until_ns, pace, time.process_time() + seconds)
    # No time is left, or a plug-in runs only once.  The verdict stands.
    with suppress(BudgetExhausted, Exception):
        repetitions.try_bands(bands, active_count, anomaly.kind)
    return tuple(
        TriedFault(fault=band.fault, op=band.ops[0], until_ns=until_ns, clean=clean)
        for band, clean in repetitions.results
    )


def _distance_ns(band: Application, times_ns: Sequence[int]) -> int:
    """The distance from a fault to the nearest of these times; 0 if it was active at one of them."""
    return min(
        max(band.start_ns - time_ns, time_ns - band.until_ns(time_ns), 0)
        for time_ns in times_ns
    )


class _Repetitions:
    """Repetitions of one run up to a certain time, within a limit of processor time.

    Attributes:
        results: each fault that was tried, and whether the run without it has no anomaly.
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
        # The recorded schedule replaces the random faults.
        self._spec = msgspec.structs.replace(run.spec, nemesis=(), time_limit_s=limit_s)
        self._faults = run.faults
        self._simulate = simulate
        self._repetition_s = pace * (until_ns / 1e9 + _AFTER_S)
        self._end_s = end_s
        self.results: list[tuple[Application, bool]] = []

    def try_bands(self, bands: Sequence[Application], active_count: int, kind: str) -> None:
        """Repeat the run without each fault in turn.

        Args:
            bands: the faults, the likeliest first.
            active_count: how many of them were active during an operation of the evidence; the others
                are tried only until a trigger is found.

        Raises:
            BudgetExhausted: no time is left for another repetition, or one was not decided in time.
        """
        trigger_count = 0
        for index, band in enumerate(bands):
            if trigger_count and index >= active_count:
                return
            is_clean = _is_clean(self._repeat(_without(self._faults, band)))
            if is_clean and not trigger_count:
                repetition = self._repeat(self._faults)
                if kind not in {anomaly.kind for anomaly in repetition.evidence}:
                    return
            trigger_count += is_clean
            self.results.append((band, is_clean))
            first_is_not_needed = index == 0 and not is_clean
            if first_is_not_needed and len(bands) > 1 and not _is_clean(self._repeat(())):
                self.results += [(other, False) for other in bands[1:]]
                return

    def _repeat(self, faults: Sequence[ScheduledFault]) -> Result:
        if time.process_time() + self._repetition_s > self._end_s:
            raise BudgetExhausted("time")
        return self._simulate(msgspec.structs.replace(self._spec, schedule=tuple(faults)))


def _is_clean(result: Result) -> bool:
    """Whether there is no anomaly; the checker ``earned`` does not count in so short a run.

    Raises:
        BudgetExhausted: the checkers did not decide.
    """
    verdict = worst(part.verdict for name, part in result.checkers.items() if name != "earned")
    if verdict == UNKNOWN:
        raise BudgetExhausted("time")
    return verdict == VALID


def _without(faults: Sequence[ScheduledFault], band: Application) -> list[ScheduledFault]:
    """The schedule without one fault and its stop."""
    kept, stop_name = [], ""
    for fault in faults:
        if fault.f == f"start-{band.fault}" and fault.time_ns == band.start_ns:
            stop_name = f"stop-{band.fault}"
        elif fault.f == stop_name and fault.id == band.id:
            stop_name = ""
        else:
            kept.append(fault)
    return kept
