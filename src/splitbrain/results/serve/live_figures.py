"""Rates and latencies of a growing history.

Operations are counted in 240 time steps, by their completion time.  When the steps are full, they are
merged in pairs, so that a run of a week needs no more memory than one of a minute.

>>> figures = LiveFigures()
>>> figures.add([1_000_000, 3_000_000], [1_000_000, 2_000_000], [0, 0])
>>> figures.totals
(2, 0, 0)
>>> figures.recent(3_000_000).rate
20.0
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec
import numpy as np
import numpy.typing as npt

from splitbrain.results.bands import Application
from splitbrain.results.report.rate_charts import (
    PERCENTILES,
    completions_strip,
    quantiles_strip,
)
from splitbrain.results.report.strips import Bins, Strip

Ints = npt.NDArray[np.int64]

_STEPS: Final = 240
_FIRST_STEP_NS: Final = 100_000_000
_SHORTEST_NS: Final = 1e3
_PER_DECADE: Final = 25
_BUCKETS: Final = 9 * _PER_DECADE
"""Latencies from 1 µs to 1000 s, in buckets that are each about a tenth wider than the one before."""
_RECENT_NS: Final = 5_000_000_000
_OPERATIONS_PER_BIN: Final = 40
"""A percentile of fewer operations means little."""


class Recent(msgspec.Struct, frozen=True, kw_only=True):
    """Figures of the last few seconds.

    Attributes:
        rate: successful operations per second.
        p50_ns: median latency of all completed operations; None if there are none.
        p99_ns: their 99th percentile.
    """

    rate: float
    p50_ns: int | None
    p99_ns: int | None


class LiveFigures:
    """Counts by outcome (ok, fail, info), and a latency histogram, for each time step."""

    def __init__(self) -> None:
        self._step_ns = _FIRST_STEP_NS
        self._completed = np.zeros((3, _STEPS), np.int64)
        self._latencies = np.zeros((_STEPS, _BUCKETS), np.int64)

    @property
    def totals(self) -> tuple[int, int, int]:
        """How many operations were ok, failed, or have an unknown outcome."""
        ok, fail, info = self._completed.sum(axis=1).tolist()
        return ok, fail, info

    def add(
        self, ends_ns: Sequence[int], latencies_ns: Sequence[int], outcomes: Sequence[int]
    ) -> None:
        """Count completed operations; ``outcomes`` are indexes of ``report.frame.OUTCOMES``."""
        if not ends_ns:
            return
        ends = np.maximum(np.asarray(ends_ns, np.int64), 0)
        while int(ends.max()) >= _STEPS * self._step_ns:
            self._double()
        steps = ends // self._step_ns
        decades = np.log10(np.maximum(np.asarray(latencies_ns), _SHORTEST_NS) / _SHORTEST_NS)
        buckets = np.minimum((decades * _PER_DECADE).astype(np.int64), _BUCKETS - 1)
        np.add.at(self._completed, (np.asarray(outcomes, np.int64), steps), 1)
        np.add.at(self._latencies, (steps, buckets), 1)

    def _double(self) -> None:
        self._step_ns *= 2
        for counts in (self._completed.T, self._latencies):
            counts[: _STEPS // 2] = _in_groups(counts, 2)
            counts[_STEPS // 2 :] = 0

    def recent(self, now_ns: int) -> Recent:
        """Figures of the last full steps, about five seconds; of the first step until it is full."""
        last = max(1, min(_STEPS, now_ns // self._step_ns))
        first = max(0, last - -(-_RECENT_NS // self._step_ns))
        seconds = (last - first) * self._step_ns / 1e9
        latencies = self._latencies[first:last].sum(axis=0)
        return Recent(
            rate=int(self._completed[0, first:last].sum()) / seconds,
            p50_ns=_quantile(latencies, 50),
            p99_ns=_quantile(latencies, 99),
        )

    def strips(
        self, bands: Sequence[Application], horizon_ns: int, invoked: int
    ) -> list[Strip]:
        """The report's charts of rates and latencies; none before the first completed operation."""
        ended_count = int(self._completed.sum())
        if not ended_count or horizon_ns <= 0:
            return []
        bins = Bins(horizon_ns, _STEPS, step_ns=self._step_ns)
        completed = self._completed[:, : bins.count]
        rates_strip = completions_strip(list(completed), bins, bands, horizon_ns, invoked)
        group = 2
        while group < _STEPS // 2 and ended_count * group < _OPERATIONS_PER_BIN * bins.count:
            group *= 2
        bins = Bins(horizon_ns, _STEPS, step_ns=self._step_ns * group)
        run_histogram = self._latencies.sum(axis=0)
        step_histograms = _in_groups(self._latencies, group)[: bins.count]
        buckets = np.flatnonzero(run_histogram).tolist()
        latencies_strip = quantiles_strip(
            {
                name: [_quantile(row, share) for row in step_histograms]
                for name, share in PERCENTILES
            },
            {name: _quantile(run_histogram, share) or 0 for name, share in PERCENTILES},
            (_bucket_latency_ns(buckets[0]), _bucket_latency_ns(buckets[-1])),
            bins,
            bands,
            horizon_ns,
        )
        return [rates_strip, latencies_strip]


def _in_groups(counts: Ints, size: int) -> Ints:
    """The sums of each ``size`` consecutive rows."""
    rows = -(-len(counts) // size) * size
    padded = np.zeros((rows, counts.shape[1]), np.int64)
    padded[: len(counts)] = counts
    sums: Ints = padded.reshape(rows // size, size, -1).sum(axis=1)
    return sums


def _quantile(histogram: Ints, share: float) -> int | None:
    """The latency at the nearest rank; None if there are no operations."""
    total = int(histogram.sum())
    if not total:
        return None
    rank = max(1, int(np.ceil(share / 100 * total)))
    return _bucket_latency_ns(int(np.searchsorted(np.cumsum(histogram), rank)))


def _bucket_latency_ns(index: int) -> int:
    """The middle of a latency bucket."""
    return round(_SHORTEST_NS * 10 ** ((index + 0.5) / _PER_DECADE))
