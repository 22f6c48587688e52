"""The live page of a run in progress, which follows the growing history in bounded memory.

The page shows the anomalies that can be detected during a run: a register that is no longer
linearizable, a violated invariant, or a response that a client cannot decode. The verdict is
computed from the whole history after the run has finished.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Protocol

import msgspec
import numpy as np
import numpy.typing as npt

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.runs.invariants import BROKEN
from splitbrain.checkers.runs.plays import SEQUENCE_STEP
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import SplitbrainError
from splitbrain.history.history import UNPAIRED_EVENTS, renumbered
from splitbrain.history.jsonl import GrowingFile
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.bands import Application, bands_of
from splitbrain.results.report.frame import OUTCOMES
from splitbrain.results.report.operation_charts import (
    PERCENTILES,
    completions_strip,
    quantiles_strip,
)
from splitbrain.results.report.strips import Bins, Strip, fault_strip, ms, ticks_s
from splitbrain.results.runs import read_spec
from splitbrain.results.text import kind_text

Ints = npt.NDArray[np.int64]

_STEPS: Final = 240
_FIRST_STEP_NS: Final = 100_000_000
_SHORTEST_NS: Final = 1e3
_PER_DECADE: Final = 25
_BUCKETS: Final = 9 * _PER_DECADE
"""Latency buckets from 1 µs to 1000 s, each about 10% wider than the previous one."""
_RECENT_NS: Final = 5_000_000_000
_OPERATIONS_PER_BIN: Final = 40
"""Percentiles of fewer operations than this are too noisy."""


class Recent(msgspec.Struct, frozen=True, kw_only=True):
    """Figures for the last few seconds.

    Attributes:
        rate: successful operations per second.
        p50_ns: the median latency of all completed operations, or None if there are none.
        p99_ns: the 99th percentile latency, or None if there are no operations.
    """

    rate: float
    p50_ns: int | None
    p99_ns: int | None


class LiveFigures:
    """Counts by outcome (ok, fail, info) and a latency histogram for each time step.

    Operations are counted in 240 steps by completion time. When the steps run out, they are merged
    in pairs, so a week-long run needs no more memory than a one-minute run.

    >>> figures = LiveFigures()
    >>> figures.add([1_000_000, 3_000_000], [1_000_000, 2_000_000], [0, 0])
    >>> figures.totals
    (2, 0, 0)
    >>> figures.recent(3_000_000).rate
    20.0
    """

    def __init__(self) -> None:
        self._step_ns = _FIRST_STEP_NS
        self._completed = np.zeros((3, _STEPS), np.int64)
        self._latencies = np.zeros((_STEPS, _BUCKETS), np.int64)

    @property
    def totals(self) -> tuple[int, int, int]:
        """The numbers of successful, failed and indeterminate operations."""
        ok, fail, info = self._completed.sum(axis=1).tolist()
        return ok, fail, info

    def add(
        self, ends_ns: Sequence[int], latencies_ns: Sequence[int], outcomes: Sequence[int]
    ) -> None:
        """Count completed operations. ``outcomes`` are indexes into ``report.frame.OUTCOMES``."""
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
        """Return figures for the complete steps of the last five seconds, or for the first step."""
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
        """Return the throughput and latency charts, or nothing until an operation has completed."""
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
    """Sum each group of ``size`` consecutive rows."""
    rows = -(-len(counts) // size) * size
    padded = np.zeros((rows, counts.shape[1]), np.int64)
    padded[: len(counts)] = counts
    sums: Ints = padded.reshape(rows // size, size, -1).sum(axis=1)
    return sums


def _quantile(histogram: Ints, share: float) -> int | None:
    """Return a latency percentile by nearest rank, or None if there are no operations."""
    total = int(histogram.sum())
    if not total:
        return None
    rank = max(1, int(np.ceil(share / 100 * total)))
    return _bucket_latency_ns(int(np.searchsorted(np.cumsum(histogram), rank)))


def _bucket_latency_ns(index: int) -> int:
    """The middle of a latency bucket."""
    return round(_SHORTEST_NS * 10 ** ((index + 0.5) / _PER_DECADE))


# --- following a run ------------------------------------------------------------------------------


_BLOCKS_MAX: Final = 12
"""The maximum number of blocks read per request. A long history takes several requests."""
_FAULTS_MAX: Final = 60
_ANOMALIES_MAX: Final = 10
_IDLE_S: Final = 30.0
_RUNS_MAX: Final = 8


class Watch(Protocol):
    """A background check of a run's registers that keeps up with the growing history."""

    def violation(self) -> str | None:
        """Describe the first violation, if any. Raise EOFError once the check has ended."""

    def close(self) -> None: ...


StartWatch = Callable[[TestSpec, Path], Watch | None]
"""Starts checking a run directory, or returns None if the run cannot be checked live."""


class Notice(msgspec.Struct, frozen=True):
    """An event of the test, with its time."""

    time_ns: int
    text: str


class LiveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a running test.

    Attributes:
        phase: start, main, heal, final or end.
        step: the current fault sequence and its latest step, or "".
        now_ns: the time of the last event.
        planned_s: the planned length of the main phase.
        behind: whether part of the history has not been read yet.
        totals: the numbers of successful, failed and indeterminate operations.
        recent: figures for the last few seconds.
        active_faults: the active faults.
        faults: the most recent faults.
        anomalies: the most recent anomalies, newest first.
        crashes: unexpected node crashes, newest first.
        strips: the charts.
    """

    phase: str
    step: str = ""
    now_ns: int
    planned_s: float
    nodes: tuple[str, ...]
    behind: bool
    totals: tuple[int, int, int]
    recent: Recent
    active_faults: tuple[Application, ...]
    faults: tuple[Application, ...]
    anomalies: tuple[Notice, ...]
    crashes: tuple[Notice, ...]
    strips: tuple[Strip, ...]

    @property
    def end_ms(self) -> float:
        """The end of the charts' time axis."""
        return max(ms(self.now_ns), 0.001)

    @property
    def ticks(self) -> list[float]:
        """The seconds at which the time axis has labels."""
        return ticks_s(self.end_ms / 1e3, 8)


class LiveRun:
    """Follows one run directory. It can be shared by concurrent requests.

    Args:
        directory: the run directory. Files that do not exist yet are opened later.
        start_watch: starts the live check of registers, or None to disable it.
    """

    def __init__(self, directory: Path, start_watch: StartWatch | None = None) -> None:
        self._directory = directory
        self._start_watch = start_watch
        self._lock = threading.Lock()
        self._spec: TestSpec | None = None
        self._history: GrowingFile[Op] | None = None
        self._figures = LiveFigures()
        self._phase, self._step = "start", ""
        self._now_ns = 0
        self._open_invocations: dict[int, int] = {}
        self._faults: dict[str, list[Op]] = {}
        self._anomalies: deque[Notice] = deque(maxlen=_ANOMALIES_MAX)
        self._crashes: deque[Notice] = deque(maxlen=_ANOMALIES_MAX)
        self._watch: Watch | None = None
        self.last_viewed_s = 0.0

    def close(self) -> None:
        """Close the run's files and stop the background check."""
        with self._lock:
            for resource in (self._history, self._watch):
                if resource is not None:
                    resource.close()

    def status(self) -> LiveStatus:
        """Read the new part of the history, and return the run's state.

        Raises:
            MsgspecError: a line of the history is not a valid event.
        """
        with self._lock:
            self._open_files()
            behind = self._read()
            self._read_watch()
            bands = self._bands()
            return LiveStatus(
                phase=self._phase,
                step=self._step,
                now_ns=self._now_ns,
                planned_s=self._spec.time_limit_s if self._spec else 0.0,
                nodes=self._spec.nodes if self._spec else (),
                behind=behind,
                totals=self._figures.totals,
                recent=self._figures.recent(self._now_ns),
                active_faults=tuple(
                    band for band in bands if band.end_ns is None and band.error is None
                ),
                faults=bands,
                anomalies=tuple(reversed(self._anomalies)),
                crashes=tuple(reversed(self._crashes)),
                strips=tuple(self._strips(bands)),
            )

    def _open_files(self) -> None:
        if self._history is not None:
            return
        with contextlib.suppress(FileNotFoundError):
            self._history = GrowingFile(self._directory / "history.jsonl", Op)
        with contextlib.suppress(SplitbrainError):
            self._spec = read_spec(self._directory / "spec.json")
            if self._history is not None and self._start_watch is not None:
                self._watch = self._start_watch(self._spec, self._directory)

    def _read_watch(self) -> None:
        if self._watch is None:
            return
        with contextlib.suppress(EOFError):
            if (text := self._watch.violation()) is not None:
                self._anomalies.append(Notice(self._now_ns, text))

    def _read(self) -> bool:
        """Read new events, and return whether more remain."""
        for _ in range(_BLOCKS_MAX):
            ops = self._history.read_block() if self._history is not None else []
            if not ops:
                return False
            self._add_operations(ops)
        return True

    def _add_operations(self, ops: list[Op]) -> None:
        ends_ns, latencies_ns, outcomes = [], [], []
        for op in ops:
            if op.process == NEMESIS:
                self._add_nemesis_event(op)
            elif op.type == "invoke":
                self._open_invocations[op.process] = op.time_ns
            else:
                ends_ns.append(op.time_ns)
                latencies_ns.append(
                    op.time_ns - self._open_invocations.pop(op.process, op.time_ns)
                )
                outcomes.append(OUTCOMES.index(op.type))
                if op.error is not None and op.error.startswith("undecodable"):
                    self._anomalies.append(Notice(op.time_ns, op.error))
        self._figures.add(ends_ns, latencies_ns, outcomes)
        self._now_ns = max(self._now_ns, ops[-1].time_ns)

    def _add_nemesis_event(self, op: Op) -> None:
        value = value_of(op)
        if op.f == "phase":
            self._phase, self._step = str(value.get("phase", "")), ""
        elif op.f == SEQUENCE_STEP:
            self._step = ": ".join(
                str(value[key]) for key in ("sequence", "text") if key in value
            )
        elif op.f == "node-crash":
            self._crashes.append(Notice(op.time_ns, f"{op.node}: {value.get('reason', '')}"))
        elif op.f == BROKEN:
            kind = kind_text(str(value.get("invariant", "")))
            self._anomalies.append(Notice(op.time_ns, f"{kind}: {value.get('text', '')}"))
        elif op.f not in UNPAIRED_EVENTS:
            name = str(value.get("id", op.f.partition("-")[2]))
            self._faults.setdefault(name, []).append(op)

    def _bands(self) -> tuple[Application, ...]:
        """Return the recent and the active faults, and discard older ones."""
        ops = sorted(
            (op for ops in self._faults.values() for op in ops), key=lambda op: op.index
        )
        bands = bands_of(renumbered(ops))
        for band in bands[: max(0, len(bands) - _FAULTS_MAX)]:
            if band.end_ns is not None:
                self._faults.pop(band.id, None)
        return bands

    def _strips(self, bands: tuple[Application, ...]) -> list[Strip]:
        if not self._now_ns:
            return []
        faults = fault_strip(bands, self._now_ns)
        invoked = sum(self._figures.totals) + len(self._open_invocations)
        strips = self._figures.strips(bands, self._now_ns, invoked)
        return [faults, *strips] if faults is not None else strips


class LiveRuns:
    """The running tests that are being viewed. A run that is no longer viewed is closed."""

    def __init__(self, start_watch: StartWatch | None) -> None:
        self._start_watch = start_watch
        self._lock = threading.Lock()
        self._runs: dict[Path, LiveRun] = {}
        self._timer: threading.Timer | None = None

    def follow(self, directory: Path) -> LiveRun:
        with self._lock:
            run = self._runs.setdefault(directory, LiveRun(directory, self._start_watch))
            run.last_viewed_s = time.monotonic()
            self._close_idle()
            return run

    def forget(self, directory: Path) -> None:
        """Stop following a run that has ended."""
        with self._lock:
            run = self._runs.pop(directory, None)
        if run is not None:
            run.close()

    def _close_idle(self) -> None:
        """Close idle runs, and check again later as long as any runs remain."""
        newest_first = sorted(self._runs.items(), key=lambda item: -item[1].last_viewed_s)
        idle_since_s = time.monotonic() - _IDLE_S
        for rank, (directory, run) in enumerate(newest_first):
            if rank >= _RUNS_MAX or run.last_viewed_s < idle_since_s:
                del self._runs[directory]
                run.close()
        if self._runs and self._timer is None:
            self._timer = threading.Timer(_IDLE_S, self._on_timer)
            self._timer.daemon = True
            self._timer.start()

    def _on_timer(self) -> None:
        with self._lock:
            self._timer = None
            self._close_idle()
