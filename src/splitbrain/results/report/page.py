"""The input of a report, and derived data that several parts of the page share.

``Page.make_part`` builds each part of the page separately. If one fails, the page reports the error
in its place. The verdict is part of the input, so it is always shown.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar, cast

import msgspec
import numpy as np

from splitbrain.checkers.verdict import Result
from splitbrain.contracts.spec import ScheduledFault, TestSpec
from splitbrain.history.history import History
from splitbrain.history.op import NEMESIS, Op
from splitbrain.results.anomalies import failing_operation, pick
from splitbrain.results.anomaly_kinds import examples_first, kind_label, kinds_of
from splitbrain.results.bands import Application, bands_of
from splitbrain.results.leaders import with_leaders
from splitbrain.results.logs import LogLine, UntimedLine
from splitbrain.results.plays import plays_of
from splitbrain.results.pod_logs import KeptLine
from splitbrain.results.report.frame import frame_of
from splitbrain.results.report.size_limits import (
    MESSAGE_MAX,
    NAME_MAX,
    VALUE_MAX,
    abbreviate,
    abbreviate_result,
    cut,
)
from splitbrain.results.stored_result import tried_faults_of
from splitbrain.results.suspects import Suspects
from splitbrain.results.verdict_text import with_witness_text

T = TypeVar("T")

EXPLAINED_MAX = 500
"""The maximum number of anomalies that the reader can step through. The first have cards."""

EVIDENCE_MAX = 60
"""The maximum number of operations shown for one anomaly."""

BANDS_MAX = 400
"""The maximum number of faults drawn in the charts."""

_FACT_MAX = 8_000
_STEP_EVIDENCE_MAX = 8
_STEP_NAME_MAX = 60
_SUSPECTS_MAX = 200_000
_TARGETS_MAX = 60
_SECOND_NS = 1_000_000_000


class ReportData(msgspec.Struct, frozen=True, kw_only=True):
    """The input of ``build_report``.

    Every field except ``result`` may be missing or empty. The page then notes what is missing and
    still opens, because a report is needed most when a run went wrong.

    Attributes:
        result: the verdict, with the results of individual checkers in ``result.checkers``.
        spec: the test, or None for a history file that was only checked.
        history: all events in order, such as a ``History``.
        faults: the recorded schedule (``faults.jsonl``), used if the history has no nemesis
            operations.
        events: the events that nodes reported, as mappings with ``time_ns``, ``node``, ``kind``
            (``leader``, ``follower``, ``candidate``, ``start``, ...) and ``term``. See ``roles``
            for other kinds.
        log_tails: the last lines of each node's log.
        log_lines: each node's log lines around the anomalies, as (test time in ns, text).
        pod_logs: on Kubernetes, the last lines of all containers of each node.
        merged_log: the lines of all logs that lead up to the first anomaly, in time order.
        answers: the error codes that are normal responses and not signs of unavailability, such as
            ``cas-mismatch``.
        replica_nodes: ``Instrumented.replica_nodes`` of the tested system, for a multi-site run.
        notes: messages about data that was skipped while reading the run.
        legend: a description of each fault, keyed by a name such as ``partition`` or
            ``start-partition``.
        facts: optional information about the run: ``command`` (reproduces it), ``run`` (its
            directory), ``cause`` (a known reason why the system may have this anomaly), ``times``
            (durations in seconds, such as ``election_timeout``), ``outside`` (faults outside the
            system's fault model), ``host``, ``version``, ``duration_s`` and ``started``. Other keys
            are displayed as they are.
    """

    result: Result
    spec: TestSpec | None = None
    history: Sequence[Op] = ()
    faults: Sequence[ScheduledFault] = ()
    events: Sequence[Mapping[str, Any]] = ()
    log_tails: Mapping[str, Sequence[str]] = {}
    log_lines: Mapping[str, Sequence[tuple[int, str]]] = {}
    pod_logs: Mapping[str, Sequence[KeptLine]] = {}
    merged_log: Sequence[str] = ()
    answers: frozenset[str] = frozenset()
    notes: Sequence[str] = ()
    legend: Mapping[str, str] = {}
    facts: Mapping[str, Any] = {}
    replica_nodes: Callable[[History], Mapping[int, Sequence[str]]] | None = None


class Page:
    """A report under construction. A part that fails is left empty, with a note.

    Attributes:
        problems: a message for each part that could not be built.
        result: the verdict, with long checker texts truncated.
        nodes: the nodes of the testbed, if they are known.
        kinds: the kinds of anomaly, starting with the most harmful one.
        findings: the anomalies, starting with one example of each kind.
        card_count: the number of anomalies that have cards. These are the first ones.
        bands: the fault intervals.
        drawn_bands: the fault intervals that the charts show.
        nemesis: the events of the nemesis.
        frame: all client operations.
        timeless: whether the history has no timestamps, in which case the axis shows event numbers.
        horizon_ns: the end of the time axis.
        workers: the timeline row of each operation in the frame.
    """

    def __init__(self, data: ReportData) -> None:
        self.problems: list[str] = []
        self.data = data = self.make_part("Long texts", lambda: _shorten_texts(data), data)
        self.result = abbreviate_result(with_witness_text(data.result))
        self.nodes = data.spec.nodes if data.spec else ()
        self.kinds = kinds_of(self.result)
        self.findings = examples_first(self.kinds)
        self.card_count = 0
        tried_faults = tried_faults_of(data.result)
        self.bands = self.make_part(
            "Faults",
            lambda: with_leaders(
                list(map(abbreviate_band, bands_of(data.history, data.faults, tried_faults))),
                data.events,
                self.nodes,
            ),
            [],
        )
        self.plays = self.make_part("Fault sequences", lambda: plays_of(data.history), ())
        self.suspects = Suspects(data.result, data.history, data.spec, self.bands)
        self.drawn_bands = _choose_drawn(self.bands)
        self.nemesis = [op for op in data.history if op.process == NEMESIS]
        self.frame = self.make_part("Operations", lambda: frame_of(data.history), frame_of(()))
        self.timeless = self.frame.timeless
        self.horizon_ns = self._end_ns()
        concurrency = data.spec.concurrency if data.spec else 0
        self.workers = self.make_part(
            "Workers",
            lambda: self.frame.workers(concurrency, self.horizon_ns),
            np.zeros(len(self.frame), np.int64),
        )

    def _end_ns(self) -> int:
        history = self.data.history
        moments = [0, self.frame.last_ns if len(self.frame) else 0]
        moments += [self._time_ns(op) for op in history[-1:]]
        moments += [band.end_ns or band.start_ns for band in self.bands]
        event_times = (event.get("time_ns") for event in self.data.events)
        return max(
            [*moments, *(time_ns for time_ns in event_times if isinstance(time_ns, int))]
        )

    def _time_ns(self, op: Op) -> int:
        return op.index * _SECOND_NS if self.timeless else op.time_ns

    def make_part(self, name: str, make: Callable[[], T], fallback: Any) -> T:
        """Return ``make()``. If it raises, record the error for the page and return ``fallback``."""
        try:
            return make()
        except Exception as error:  # noqa: BLE001  # a rendering bug must not hide the verdict
            message = cut(str(error), _STEP_NAME_MAX * 10)
            self.problems.append(
                f"{name} could not be shown: {type(error).__name__}: {message}"
            )
            return cast(T, fallback)

    def anomaly_rows(self) -> list[int]:
        """Return the rows of the operations that are involved in an anomaly."""
        indexes = (i for finding in self.findings for i in finding.anomaly.ops)
        return self.frame.rows_of(itertools.islice(indexes, _SUSPECTS_MAX))

    def card_rows(self, number: int) -> list[int]:
        """Return the rows shown on an anomaly's card: its first operations and the offending one."""
        anomaly = self.findings[number].anomaly
        op = anomaly.blamed
        culprit = self.frame.rows_of([op]) if op in anomaly.ops else []
        rows = self.frame.rows_of(anomaly.ops)[: EVIDENCE_MAX - len(culprit)]
        return list(dict.fromkeys([*rows, *culprit]))

    def anomaly_times(self, limit: int = EXPLAINED_MAX) -> list[tuple[int, str, int]]:
        """Return when each anomaly was observed, as (number, kind, time)."""
        findings = self.findings[:limit]
        ops = pick(self.data.history, {i for finding in findings for i in finding.anomaly.ops})
        return [
            (number, kind_label(finding.anomaly), self._time_ns(operation[1]))
            for number, finding in enumerate(findings, start=1)
            if (operation := failing_operation(finding.anomaly, ops)) is not None
        ]

    def anomaly_steps(self) -> list[dict[str, Any]]:
        """Return the anomalies for the script, each with the operations to highlight."""
        steps = []
        for number, finding in enumerate(self.findings[:EXPLAINED_MAX], start=1):
            rows = self.card_rows(number - 1)
            if number > self.card_count:
                rows = rows[-_STEP_EVIDENCE_MAX:]
            key = int(self.frame.key[rows[-1]]) if rows else -1
            steps.append(
                {
                    "number": number,
                    "kind": cut(kind_label(finding.anomaly), _STEP_NAME_MAX),
                    "key": cut(self.frame.keys[key], _STEP_NAME_MAX) if key >= 0 else "",
                    "ops": [self.frame.events_of(row)[0].index for row in rows],
                }
            )
        return steps


def _shorten_texts(data: ReportData) -> ReportData:
    """Truncate long texts once, so that the parts of the page do not have to.

    Operation values are truncated where they are shown, because each part has its own limit.
    """
    return msgspec.structs.replace(
        data,
        events=[{name: abbreviate(e[name], MESSAGE_MAX) for name in e} for e in data.events],
        log_tails={
            cut(node, NAME_MAX): [cut(line, VALUE_MAX) for line in lines]
            for node, lines in data.log_tails.items()
        },
        log_lines={
            cut(node, NAME_MAX): [_cut_line(line) for line in lines]
            for node, lines in data.log_lines.items()
        },
        merged_log=[cut(line, MESSAGE_MAX) for line in data.merged_log],
        legend={name: cut(words, MESSAGE_MAX) for name, words in data.legend.items()},
        facts={
            cut(name, NAME_MAX): abbreviate(data.facts[name], _FACT_MAX) for name in data.facts
        },
    )


def abbreviate_band(band: Application) -> Application:
    """Truncate a fault's long names and parameters, but keep the full list of cut links."""
    links = band.parameters.get("cut")
    parameters = abbreviate(
        {k: v for k, v in band.parameters.items() if k != "cut"}, 2 * NAME_MAX
    )
    if band.event:
        parameters["event"] = cut(band.event, 2 * NAME_MAX)
    if links is not None:
        is_list = isinstance(links, list | tuple)
        parameters["cut"] = [abbreviate(pair, NAME_MAX) for pair in links] if is_list else ()
    return msgspec.structs.replace(
        band,
        fault=cut(band.fault, _STEP_NAME_MAX),
        targets=tuple(cut(target, NAME_MAX) for target in band.targets[:_TARGETS_MAX]),
        parameters=parameters,
        error=abbreviate(band.error, 2 * NAME_MAX),
    )


def _choose_drawn(bands: Sequence[Application]) -> Sequence[Application]:
    """Return all intervals if they fit, or else the first of each fault and the longest others.

    The first interval of each fault is kept because it determines the fault's color.
    """
    if len(bands) <= BANDS_MAX:
        return bands
    firsts = {bands[index].fault: index for index in reversed(range(len(bands)))}
    chosen = dict.fromkeys(sorted(firsts.values()))
    lengths = [
        1 << 62 if band.end_ns is None else band.end_ns - band.start_ns for band in bands
    ]
    chosen |= dict.fromkeys(sorted(range(len(bands)), key=lengths.__getitem__, reverse=True))
    return [bands[index] for index in sorted(list(chosen)[:BANDS_MAX])]


def _cut_line(line: tuple[int, str]) -> LogLine:
    kind = UntimedLine if isinstance(line, UntimedLine) else LogLine
    return kind(line[0], cut(line[1], MESSAGE_MAX))
