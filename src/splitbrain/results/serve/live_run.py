"""The live page of a run that is still running: follows its growing history in little memory.

It shows the anomalies that can be found during the run: a register that is no longer linearizable, a
broken invariant, a response that a client cannot decode.  The verdict comes from the whole history,
after the run has ended.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from pathlib import Path
from typing import Final

import msgspec

from splitbrain.checkers.bands import value_of
from splitbrain.checkers.invariants import BROKEN
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import SplitbrainError
from splitbrain.history.growing import GrowingFile
from splitbrain.history.history import UNPAIRED_EVENTS, renumbered
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.bands import Application, bands_of
from splitbrain.results.report.frame import OUTCOMES
from splitbrain.results.report.strips import Strip, fault_strip, ms, ticks_s
from splitbrain.results.runs import read_spec
from splitbrain.results.serve.live_figures import LiveFigures, Recent
from splitbrain.results.text import kind_text
from splitbrain.runner import catalog
from splitbrain.runner.stop_on_anomaly import AnomalyWatch, register_of

_BLOCKS_MAX: Final = 12
"""How much history one request reads: catching up with a long one takes several requests."""
_FAULTS_MAX: Final = 60
_ANOMALIES_MAX: Final = 10
_IDLE_S: Final = 30.0
_RUNS_MAX: Final = 8


class Notice(msgspec.Struct, frozen=True):
    """An event of the test, with its time."""

    time_ns: int
    text: str


class LiveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a running test.

    Attributes:
        phase: start, main, heal, final or end.
        now_ns: time of the last event.
        planned_s: length of the main phase.
        behind: the history has more to read.
        totals: how many operations were ok, failed, or have an unknown outcome.
        recent: figures of the last seconds.
        in_force: faults that are not healed yet.
        faults: the latest faults.
        anomalies: the latest anomalies, newest first.
        crashes: nodes that crashed by themselves, newest first.
        strips: charts.
    """

    phase: str
    now_ns: int
    planned_s: float
    nodes: tuple[str, ...]
    behind: bool
    totals: tuple[int, int, int]
    recent: Recent
    in_force: tuple[Application, ...]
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
    """Follows one run directory, for several requests at once.

    Args:
        directory: the run's directory.  Files that do not exist yet are opened later.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._spec: TestSpec | None = None
        self._history: GrowingFile[Op] | None = None
        self._figures = LiveFigures()
        self._phase = "start"
        self._now_ns = 0
        self._open_invocations: dict[int, int] = {}
        self._faults: dict[str, list[Op]] = {}
        self._anomalies: deque[Notice] = deque(maxlen=_ANOMALIES_MAX)
        self._crashes: deque[Notice] = deque(maxlen=_ANOMALIES_MAX)
        self._watch: AnomalyWatch | None = None
        self.last_viewed_s = 0.0

    def close(self) -> None:
        """Close the run's files, and stop the check that runs in the background."""
        with self._lock:
            for resource in (self._history, self._watch):
                if resource is not None:
                    resource.close()

    def status(self) -> LiveStatus:
        """Read the new part of the history, and return the run's state.

        Raises:
            MsgspecError: a line of the history is not an event.
        """
        with self._lock:
            self._open_files()
            behind = self._read()
            self._read_watch()
            bands = self._bands()
            return LiveStatus(
                phase=self._phase,
                now_ns=self._now_ns,
                planned_s=self._spec.time_limit_s if self._spec else 0.0,
                nodes=self._spec.nodes if self._spec else (),
                behind=behind,
                totals=self._figures.totals,
                recent=self._figures.recent(self._now_ns),
                in_force=tuple(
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
            if self._history is not None and _has_registers(self._spec):
                self._watch = AnomalyWatch(self._spec, self._directory)

    def _read_watch(self) -> None:
        if self._watch is None:
            return
        with contextlib.suppress(EOFError):
            key = self._watch.broken_key()
            if key is not None:
                self._anomalies.append(Notice(self._now_ns, f"{key} is not linearizable"))

    def _read(self) -> bool:
        """Read new events; True if there are more to read."""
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
            self._phase = str(value.get("phase", ""))
        elif op.f == "node-crash":
            self._crashes.append(Notice(op.time_ns, f"{op.node}: {value.get('reason', '')}"))
        elif op.f == BROKEN:
            kind = kind_text(str(value.get("invariant", "")))
            self._anomalies.append(Notice(op.time_ns, f"{kind}: {value.get('text', '')}"))
        elif op.f not in UNPAIRED_EVENTS:
            name = str(value.get("id", op.f.partition("-")[2]))
            self._faults.setdefault(name, []).append(op)

    def _bands(self) -> tuple[Application, ...]:
        """The latest faults, and all that are in force; older ones are forgotten."""
        ops = sorted((op for ops in self._faults.values() for op in ops), key=_index)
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


def _has_registers(spec: TestSpec) -> bool:
    """Whether the workload has registers that can be checked during the run.

    Plug-ins that a spec names are not loaded, as the store may come from anybody.  They may have
    replaced a built-in workload, so such a run is not checked at all.
    """
    if spec.load:
        return False
    try:
        register_of(catalog.make_workload(spec, catalog.builtin()))
    except SplitbrainError:
        return False
    return True


def _index(op: Op) -> int:
    return op.index


class LiveRuns:
    """The running tests that somebody watches; one that nobody has viewed for a while is closed."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._runs: dict[Path, LiveRun] = {}
        self._timer: threading.Timer | None = None

    def follow(self, directory: Path) -> LiveRun:
        with self._lock:
            run = self._runs.setdefault(directory, LiveRun(directory))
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
