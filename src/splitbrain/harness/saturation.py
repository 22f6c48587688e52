"""Measures whether the client process keeps up with its clients.

A task samples the event loop by sleeping. An expired timer takes the same steps to wake this task
as a response takes to wake its worker, so the task oversleeps by the delay of a response. That
includes any time for which other programs had the CPU, or a client blocked the loop.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from splitbrain.checkers.runs.saturation import Saturation

_PERIOD_S: Final = 0.05
_TIMER_ROUNDING_S: Final = 0.001
"""An idle event loop runs a timer up to this much too late."""
_BUSY_CPU_SHARE: Final = 0.85
_LONG_DELAY_S: Final = 0.001
_REPORTED_SHARE: Final = 0.25
_REPORTED_S: Final = 0.5


class SaturationMeter:
    """Adds up the periods in which the process used nearly a whole core, or responses waited long."""

    def __init__(self) -> None:
        self._total_s = 0.0
        self._saturated_s = 0.0
        self._saturated_count = 0
        self._cpu_s = 0.0
        self._delay_s = 0.0
        self._max_delay_s = 0.0

    @contextmanager
    def sampling(self) -> Iterator[None]:
        """Sample the running event loop during a ``with`` block."""
        task = asyncio.create_task(self._sample(), name="saturation")
        try:
            yield
        finally:
            task.cancel()

    async def _sample(self) -> None:
        while True:
            began_s, began_cpu_s = time.monotonic(), time.process_time()
            await asyncio.sleep(_PERIOD_S)
            self.add(time.monotonic() - began_s, time.process_time() - began_cpu_s)

    def add(self, period_s: float, cpu_s: float) -> None:
        """Count one sleep, with its actual length and the CPU time used during it."""
        self._total_s += period_s
        delay_s = max(0.0, period_s - _PERIOD_S)
        if cpu_s < _BUSY_CPU_SHARE * period_s:
            delay_s -= _TIMER_ROUNDING_S
            if delay_s < _LONG_DELAY_S:
                return
        self._saturated_s += period_s
        self._saturated_count += 1
        self._cpu_s += cpu_s
        self._delay_s += delay_s
        self._max_delay_s = max(self._max_delay_s, delay_s)

    def result(self) -> Saturation | None:
        """Return the figures, or None if the process was saturated only briefly."""
        if self._saturated_s < max(_REPORTED_S, _REPORTED_SHARE * self._total_s):
            return None
        return Saturation(
            time_share=round(self._saturated_s / self._total_s, 2),
            cpu_share=round(self._cpu_s / self._saturated_s, 2),
            mean_delay_ns=round(1e9 * self._delay_s / self._saturated_count),
            max_delay_ns=round(1e9 * self._max_delay_s),
        )
