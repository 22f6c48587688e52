"""The versions of one key in order, with their writers, their readers and any anomalies.

A *version* is the initial value, or the result of one write, cas or delete. A read is assigned to
the version whose value it returned. If several writes wrote that value and the read is part of a
given order, the order decides. Otherwise the read is assigned to the last of these writes that
completed before the read began or, failing that, began before the read completed.

A version is *known* once its write has been acknowledged or a read has returned it. One version
definitely precedes another if it was known before the other's write began. If a read could have
returned any of several equal versions, it is stale only if it would be stale for each of them.
Versions and reads get these marks:

- ``lost``: the write was acknowledged, but reads that should have returned it or a later version
  returned neither.
- ``stale``: a read returned a version although a later one was known before the read began.
- ``fork``: a stale read, where another process had already read the later version.
- ``reappeared``: a stale read of an indeterminate write, which may have been applied late or twice.
- ``failed``: a version was read although its write definitely failed.
- ``phantom``: a value was read that no client wrote.
- ``future``: a version was read before its write began.
- ``duplicate``: the same value was written more than once.
- ``unknown``: a version was read, but its write was never acknowledged.

Rows are ordered by the versions' zones (see ``checkers.linearizable.zones``): by the time at which
a version must have existed, or by the start of its last operation if that is earlier. Lost versions
and stale reads are drawn on a second branch. The marks only explain a verdict and never affect it.
"""

from __future__ import annotations

import itertools
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from splitbrain.history.op import Op
from splitbrain.results.report.frame import Interval
from splitbrain.results.report.size_limits import abbreviate
from splitbrain.results.text import clock, plural, value_text

ROWS_MAX: Final = 24
"""The maximum number of rows shown around the anomaly."""
VERSIONS_MAX: Final = 5_000
"""If a key has more versions than this, they are not listed."""
_VALUE_MAX: Final = 120
_NEVER: Final = 1 << 62
_WRITES: Final = frozenset({"write", "put", "cas", "delete"})
_READS: Final = frozenset({"read", "get"})
_ANOMALOUS_MARKS: Final = frozenset(
    {"lost", "stale", "fork", "reappeared", "failed", "phantom", "future"}
)


class Observer(msgspec.Struct, frozen=True):
    """An operation that observed a version: a read, or the cas that replaced it."""

    op: int
    text: str


class VersionRow(msgspec.Struct, frozen=True, kw_only=True):
    """A row for a version, or for a stale read of one.

    Attributes:
        value: the version's value, as text.
        op: the index of its write's invocation, or None for an initial or phantom value.
        writer: the process that wrote it, or ``initial value``.
        outcome: ``ok``, ``info``, ``fail``, or empty.
        known: the outcome of the write and its time, as text.
        first: the first operation that observed it.
        last: the last operation that observed it.
        times_seen: how often it was observed, as text.
        marks: pairs of a mark and its explanation.
        branch: whether it is on the second branch, as a lost version or a stale read.
        beside: whether the second branch continues past this row.
        culprit: whether it is involved in the anomaly.
    """

    value: str
    op: int | None = None
    writer: str = ""
    outcome: str = ""
    known: str = ""
    first: Observer | None = None
    last: Observer | None = None
    times_seen: str = ""
    marks: tuple[tuple[str, str], ...] = ()
    branch: bool = False
    beside: bool = False
    culprit: bool = False


class Versions(msgspec.Struct, frozen=True, kw_only=True):
    """The version history of one key.

    Attributes:
        rows: the rows near the anomaly.
        earlier: the number of omitted rows before them.
        later: the number of omitted rows after them.
        odd: the number of shown rows that are marked as anomalous.
    """

    rows: tuple[VersionRow, ...]
    earlier: int = 0
    later: int = 0
    odd: int = 0


def applies(line: Sequence[Interval]) -> bool:
    """Whether these are operations on a register."""
    return bool(line) and all(i.begin.f in _WRITES | _READS for i in line)


def versions_of(
    line: Sequence[Interval],
    about: Iterable[int],
    order: Sequence[int] = (),
    *,
    timeless: bool = False,
) -> Versions | None:
    """Return the version history of a key, or None if the key is not a register.

    Args:
        line: all operations on the key, in order of invocation.
        about: the indexes of the anomaly's events. Their rows are highlighted, and only nearby rows
            are shown.
        order: invocations in an order that explains the history up to the anomaly.
        timeless: whether the history has no timestamps.
    """
    if not applies(line):
        return None
    versions = _observed_versions(line, order)
    if len(versions) > VERSIONS_MAX:
        return None
    rows = _continue_branches(_VersionHistory(versions, set(about), timeless).rows())
    culprits = [n for n, row in enumerate(rows) if row.culprit] or [len(rows) - 1]
    middle = (culprits[0] + culprits[-1]) // 2
    start = max(0, min(middle - ROWS_MAX // 2, len(rows) - ROWS_MAX))
    shown_rows = rows[start : start + ROWS_MAX]
    return Versions(
        rows=tuple(shown_rows),
        earlier=start,
        later=max(0, len(rows) - start - len(shown_rows)),
        odd=sum(
            1
            for row in shown_rows
            if row.branch or any(w in _ANOMALOUS_MARKS for w, _ in row.marks)
        ),
    )


def _continue_branches(rows: list[VersionRow]) -> list[VersionRow]:
    """Mark the rows that lie between two nearby rows of the second branch."""
    branch = [index for index, row in enumerate(rows) if row.branch]
    for previous, index in itertools.pairwise(branch):
        is_nearby = index - previous <= 8
        if is_nearby:
            for between in range(previous + 1, index):
                rows[between] = msgspec.structs.replace(rows[between], beside=True)
    return rows


# --- versions and their observers ---------------------------------------------------------------


class _Version:
    """A version and the operations that observed it. Times are event indexes.

    ``certain_observers`` are the ``observers`` that cannot have read another version with the same
    value.
    """

    def __init__(self, value: Any, write: Interval | None, *, phantom: bool = False) -> None:
        self.value = value
        self.text = value_text(value)
        self.write = write
        self.phantom = phantom
        self.observers: list[Interval] = []
        self.certain_observers: list[Interval] = []
        self.lost_to: Interval | None = None
        self.begin = write.begin.index if write is not None else -1
        ok = write is not None and write.end is not None and write.end.type == "ok"
        initial = write is None and not phantom
        self.acknowledged = _end_of(write) if write and ok else -1 if initial else _NEVER

    @property
    def has_failed(self) -> bool:
        return self.write is not None and self.write.outcome == "fail"

    def earliest_index(
        self, observers: Sequence[Interval], certain_observers: Sequence[Interval]
    ) -> int:
        """Return the lower bound of the version's zone, given these observers."""
        end = min([self.acknowledged, *map(_end_of, certain_observers)])
        return min(end, max([self.begin, *(observer.begin.index for observer in observers)]))


def _end_of(interval: Interval) -> int:
    return interval.end.index if interval.end is not None else _NEVER


def _written_value(interval: Interval) -> Any:
    f, value = interval.begin.f, interval.begin.value
    if f == "cas":
        return value[1] if _is_pair(value) else None
    return None if f == "delete" else value


def _is_pair(value: Any) -> bool:
    return isinstance(value, list | tuple) and len(value) == 2


def _observed_values(interval: Interval) -> tuple[Any, ...]:
    """Return the value that an operation observed, if any.

    Successful reads and cas operations observe a value, and some failures report one.
    """
    end, f, value = interval.end, interval.begin.f, interval.begin.value
    if end is not None and end.type == "ok" and f in _READS:
        return (end.value,)
    if end is not None and end.type == "ok" and f == "cas" and _is_pair(value):
        return (value[0],)
    ext = end.ext if end is not None and end.type == "fail" else None
    return (ext["observed"],) if ext and "observed" in ext else ()


def _observed_versions(line: Sequence[Interval], order: Sequence[int]) -> list[_Version]:
    """All versions, each with its observers."""
    initial = _Version(None, None)
    by_write = {
        i.begin.index: _Version(_written_value(i), i) for i in line if i.begin.f in _WRITES
    }
    by_value: dict[str, list[_Version]] = {}
    for version in (initial, *by_write.values()):
        by_value.setdefault(version.text, []).append(version)
    by_order: dict[int, _Version] = {}
    current: _Version | None = None
    for index in order:
        if current is not None:
            by_order[index] = current
        current = by_write.get(index, current)
    phantoms: dict[str, _Version] = {}
    for interval in line:
        for value in _observed_values(interval):
            text = value_text(value)
            candidates, seen_version = (
                by_value.get(text, []),
                by_order.get(interval.begin.index),
            )
            is_certain = seen_version is not None and seen_version.text == text
            if seen_version is None or not is_certain:
                seen_version = _likeliest_version(interval, candidates) or phantoms.setdefault(
                    text, _Version(value, None, phantom=True)
                )
            seen_version.observers.append(interval)
            if is_certain or len(candidates) <= 1:
                seen_version.certain_observers.append(interval)
    written = [
        version for version in by_write.values() if version.observers or not version.has_failed
    ]
    initial_versions = [initial] if initial.observers or not written else []
    versions = [*initial_versions, *written, *phantoms.values()]
    return sorted(
        versions, key=lambda v: (v.earliest_index(v.observers, v.certain_observers), v.begin)
    )


def _likeliest_version(interval: Interval, candidates: Sequence[_Version]) -> _Version | None:
    """Guess which version a read returned: the last one begun, preferably not a failed one."""
    others = [version for version in candidates if version.write is not interval]
    begun = [version for version in others if version.begin < _end_of(interval)] or others
    possible = [version for version in begun if not version.has_failed] or begun
    # A write that had completed before the read began is more likely than one in progress.
    ended = [version for version in possible if version.acknowledged < interval.begin.index]
    likeliest = ended or possible
    return likeliest[-1] if likeliest else None


# --- rows and marks -----------------------------------------------------------------------------


class _VersionHistory:
    """Builds the rows of a key. The marks of each version depend on all other versions."""

    def __init__(
        self, versions: Sequence[_Version], anomaly_events: set[int], timeless: bool
    ) -> None:
        self._versions = versions
        self._anomaly_events = anomaly_events
        self._timeless = timeless
        self._versions_by_text: dict[str, list[_Version]] = {}
        for version in versions:
            self._versions_by_text.setdefault(version.text, []).append(version)
        self._write_counts = Counter(v.text for v in versions if v.write and not v.has_failed)
        self._known_since = {
            v: min([v.acknowledged, *map(_end_of, v.certain_observers)]) for v in versions
        }
        self._by_begin = sorted(versions, key=lambda v: v.begin)
        self._begins = [version.begin for version in self._by_begin]
        self._earliest_known = [_NEVER] * (len(versions) + 1)
        for position in range(len(versions) - 1, -1, -1):
            known_since = self._known_since[self._by_begin[position]]
            self._earliest_known[position] = min(
                known_since, self._earliest_known[position + 1]
            )
        self._find_lost()

    def rows(self) -> list[VersionRow]:
        """A row for each version, and one for each stale read, in order."""
        rows_by_index: list[tuple[int, VersionRow]] = []
        for version in self._versions:
            reads = [
                (observer, self._missed_version(version, observer))
                for observer in version.observers
            ]
            current_reads = [observer for observer, missed in reads if missed is None]
            rows_by_index.append(
                (
                    version.earliest_index(current_reads, current_reads),
                    self._row(version, current_reads),
                )
            )
            rows_by_index += [
                (observer.begin.index, self._stale_row(version, observer, missed))
                for observer, missed in reads
                if missed is not None
            ]
        return [row for _, row in sorted(rows_by_index, key=lambda item: item[0])]

    def _newer_versions(self, version: _Version, observer: Interval) -> list[_Version]:
        """Return the definitely later versions that were known before ``observer`` began."""
        since, until = self._known_since[version], observer.begin.index
        position = bisect_right(self._begins, since)
        if self._earliest_known[position] >= until:
            return []
        return [
            other
            for other in self._by_begin[position : bisect_right(self._begins, until)]
            if self._known_since[other] < until and other.text != version.text
        ]

    def _skipped_versions(self, version: _Version, observer: Interval) -> list[_Version]:
        """Return the newer versions, unless ``observer`` may have read an equal, current one."""
        equal_versions = (
            self._versions_by_text[version.text]
            if observer not in version.certain_observers
            else ()
        )
        possible = (
            v for v in equal_versions if v.begin < _end_of(observer) and not v.has_failed
        )
        is_certain = all(self._newer_versions(other, observer) for other in possible)
        return self._newer_versions(version, observer) if is_certain else []

    def _find_lost(self) -> None:
        """Mark the versions that a read skipped as lost, if none of them was ever read."""
        for version in self._versions:
            for observer in version.observers:
                skipped = self._skipped_versions(version, observer)
                if any(other.observers for other in skipped):
                    continue
                for other in skipped:
                    other.lost_to = other.lost_to or observer

    def _missed_version(self, version: _Version, observer: Interval) -> _Version | None:
        """Return the newest version that ``observer`` should have read, ignoring lost ones."""
        not_lost = [
            other
            for other in self._skipped_versions(version, observer)
            if other.lost_to is None
        ]
        return max(not_lost, key=lambda other: other.begin, default=None)

    def _row(self, version: _Version, current_reads: Sequence[Interval]) -> VersionRow:
        write, observers = version.write, sorted(current_reads, key=_end_of)
        return VersionRow(
            value=_value_text(version.value),
            op=write.begin.index if write is not None else None,
            writer=self._writer(version),
            outcome=write.outcome if write is not None else "",
            known=self._outcome(write) if write is not None else "",
            first=self._observer(observers[0]) if observers else None,
            last=self._observer(observers[-1]) if len(observers) > 1 else None,
            times_seen=plural(len(observers), "time") if observers else "never",
            marks=tuple(self._marks(version)),
            branch=version.lost_to is not None,
            culprit=any(map(self._is_evidence, [*([write] if write else []), *current_reads])),
        )

    def _stale_row(self, version: _Version, observer: Interval, missed: _Version) -> VersionRow:
        """Build the row for a read that returned a version after it had been replaced."""
        informed_reads = [s for s in missed.observers if _end_of(s) < _end_of(observer)]
        other_reader = next(
            (s for s in informed_reads if s.begin.process != observer.begin.process), None
        )
        mark, newer_text = "stale", _value_text(missed.value)
        if version.write is not None and version.acknowledged == _NEVER:
            mark, text = (
                "reappeared",
                f"read after {newer_text} had replaced it, so it was applied late or twice",
            )
        elif other_reader is not None:
            mark = "fork"
            text = (
                f"{_process_text(other_reader)} had read {newer_text} at "
                f"{self._time_text(other_reader.end)}"
            )
        elif missed.write is not None and missed.acknowledged < observer.begin.index:
            text = f"{newer_text} had been acknowledged at {self._time_text(missed.write.end)}"
        else:
            text = f"{newer_text} had already been read"
        return VersionRow(
            value=_value_text(version.value),
            op=version.write.begin.index if version.write is not None else None,
            writer=self._writer(version),
            known="read again",
            first=self._observer(observer),
            marks=((mark, text),),
            branch=True,
            culprit=self._is_evidence(observer),
        )

    def _marks(self, version: _Version) -> Iterator[tuple[str, str]]:
        write, observer = version.write, version.lost_to
        if observer is not None:
            seen_text, time_text = (
                _value_text(*_observed_values(observer)),
                self._time_text(observer.end),
            )
            yield (
                "lost",
                f"never read; {_process_text(observer)} read {seen_text} later, at {time_text}",
            )
        if version.phantom:
            yield "phantom", "read, but no client wrote it"
        if version.has_failed:
            yield "failed", "read, but its write had failed"
        if write is not None and any(
            _end_of(observer) < version.begin for observer in version.observers
        ):
            yield "future", "read before its write began"
        if write is not None and write.outcome == "info" and version.observers:
            yield "unknown", "never acknowledged, but it took effect"
        if self._write_counts[version.text] > 1:
            yield "duplicate", f"written {self._write_counts[version.text]} times"

    def _writer(self, version: _Version) -> str:
        if version.write is None:
            return "no writer" if version.phantom else "initial value"
        f = version.write.begin.f
        return _process_text(version.write) + (f" ({f})" if f in ("cas", "delete") else "")

    def _outcome(self, write: Interval) -> str:
        if write.end is None or write.end.type == "info":
            return f"invoked at {self._time_text(write.begin)}, outcome unknown"
        outcome = "failed" if write.end.type == "fail" else "acknowledged"
        return f"{outcome} at {self._time_text(write.end)}"

    def _time_text(self, op: Op | None) -> str:
        if op is None:
            return "an unknown time"
        return f"event {op.index}" if self._timeless else clock(op.time_ns)

    def _is_evidence(self, interval: Interval) -> bool:
        return bool({interval.begin.index, _end_of(interval)} & self._anomaly_events)

    def _observer(self, interval: Interval) -> Observer:
        return Observer(
            interval.begin.index, f"{_process_text(interval)}, {self._time_text(interval.end)}"
        )


def _process_text(interval: Interval) -> str:
    node = f" on {interval.node}" if interval.node else ""
    return f"process {interval.begin.process}{node}"


def _value_text(value: Any) -> str:
    return value_text(abbreviate(value, _VALUE_MAX))
