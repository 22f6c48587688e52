"""Reads the lines of node logs with their times in the test.

On real nodes, the file ``NODE.times`` records when each part of ``NODE.log`` arrived. Other logs,
such as those of simulations, pods and earlier versions, need a timestamp in the first part of a line:

    12.345678 started          seconds since the test began (the simulator)
    04:50:12.345678 n1 ...     time of day, UTC
    2026-11-25T04:50:12.345Z   date and time, UTC unless it has an offset

Wall-clock times are converted to test time with ``started_wall_ns``, the wall-clock time at which the
test began. A substrate reports that time in a ``test-start`` event. Logs can be large, so the lines
near a time are located by binary search, and only a bounded number of bytes is read.
"""

from __future__ import annotations

import io
import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from itertools import accumulate
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

from splitbrain.contracts.postmortem import TIMES_SUFFIX

MARGIN_NS = 2_000_000_000
"""How much of a log to include before and after each time of interest."""

BEFORE_THE_TEST = -(1 << 62)
"""The ``time_ns`` of the lines that precede the first timestamp of a log."""

_WINDOW_BYTES = 256 * 1024
_PROBE_BYTES = 16 * 1024
_LINE_MAX = 400
_FIRST_PART = 80
_DAY_NS = 86_400_000_000_000
_ARRIVAL = re.compile(rb"^(\d{1,20}) (\d{1,20})\n", re.MULTILINE)
_SECONDS = re.compile(r"\s*(\d{1,9})\.(\d{1,9})(?= )")
_DAYTIME = re.compile(r"(\d\d):(\d\d):(\d\d)\.(\d{1,9})\b")
_DATE = re.compile(
    r"\W{0,3}(\d{4})[-/](\d\d)[-/](\d\d)[T ](\d\d:\d\d:\d\d)(?:[.,](\d{1,9}))?"
    r"(Z|[+-]\d\d:?\d\d)?"
)

TimeParser = Callable[[str], int | None]


class LogLine(NamedTuple):
    """A log line: its test time, and its text without the timestamp and node name."""

    time_ns: int
    text: str


class UntimedLine(LogLine):
    """A line whose time is unknown. Its ``time_ns`` is that of the nearest earlier line with one."""

    __slots__ = ()


class _Arrivals(NamedTuple):
    """The sizes that a log has had, and the test times at which it reached them."""

    sizes: Sequence[int]
    times_ns: Sequence[int]

    def lines(self, raw_lines: Iterable[bytes], offset: int) -> Iterator[LogLine]:
        """Yield the lines that begin at ``offset``. A line arrives with its first byte."""
        for raw in raw_lines:
            index = bisect_left(self.sizes, offset + 1)
            if index < len(self.sizes):
                yield LogLine(self.times_ns[index], _text(raw))
            else:
                yield UntimedLine(self.times_ns[-1], _text(raw))
            offset += len(raw)


def started_wall_ns(events: Iterable[Mapping[str, Any]]) -> int | None:
    """Return the wall-clock time at which the test began, or None if no event reports it."""
    for event in events:
        wall_ns, time_ns = event.get("wall_ns"), event.get("time_ns")
        if event.get("kind") == "test-start" and isinstance(wall_ns, int):
            return wall_ns - (time_ns if isinstance(time_ns, int) else 0)
    return None


def windows_of(moments_ns: Iterable[int], margin_ns: int = MARGIN_NS) -> list[tuple[int, int]]:
    """Return disjoint, sorted windows that extend ``margin_ns`` around each given time.

    >>> windows_of([9, 1, 2], 2)
    [(-1, 4), (7, 11)]
    """
    windows: list[tuple[int, int]] = []
    for moment in sorted(moments_ns):
        start, stop = moment - margin_ns, moment + margin_ns
        if windows and start <= windows[-1][1]:
            windows[-1] = (windows[-1][0], stop)
        else:
            windows.append((start, stop))
    return windows


def log_lines_around(
    directory: Path, moments_ns: Iterable[int], wall_ns: int | None = None
) -> dict[str, Sequence[LogLine]]:
    """Return the log lines near the given times, by node. Unreadable files are skipped."""
    windows = windows_of(moments_ns)
    if not windows or not directory.is_dir():
        return {}
    by_node: dict[str, Sequence[LogLine]] = {}
    for path in sorted(filter(Path.is_file, directory.glob("*.log"))):
        try:
            arrivals = _read_arrivals(path, wall_ns)
            with path.open("rb") as file:
                lines = [
                    line._replace(
                        text=message_of(line.text).removeprefix(f"{path.stem} ")[:_LINE_MAX]
                    )
                    for start, stop in windows
                    for line in _lines_from(file, start, arrivals, wall_ns)
                    if start <= line.time_ns <= stop
                ]
        except OSError:
            continue
        if lines:
            by_node[path.stem] = lines
    return by_node


def simulated_time_ns(line: str) -> int | None:
    """Return the virtual time at the start of a log line, or None if it has none."""
    return _time_parser(None)(line)


def simulated_lines(path: Path) -> Iterator[LogLine]:
    """Yield all lines of a simulated node's log."""
    time_ns = 0
    with path.open(encoding="utf-8", errors="replace", newline="\n") as file:
        for line in file:
            line_ns = simulated_time_ns(line)
            if line_ns is None or line_ns < time_ns:  # continues a message of several lines
                yield LogLine(time_ns, line.rstrip())
            else:
                time_ns = line_ns
                yield LogLine(time_ns, message_of(line))


def real_lines(path: Path, wall_ns: int | None) -> Iterator[LogLine]:
    """Yield all lines of a real node's log in order of time, with their own timestamps in the text."""
    with path.open("rb") as file:
        if arrivals := _read_arrivals(path, wall_ns):
            yield from arrivals.lines(file, 0)
        else:  # the containers of a pod take turns
            lines = _stamped_lines(file, wall_ns, BEFORE_THE_TEST)
            yield from sorted(lines, key=lambda line: line.time_ns)


def _read_arrivals(log: Path, wall_ns: int | None) -> _Arrivals | None:
    """Return None if the run has not recorded any. A kill may have cut off the last record."""
    try:
        records = _ARRIVAL.findall(log.with_suffix(TIMES_SUFFIX).read_bytes())
    except FileNotFoundError:
        return None
    if wall_ns is None or not records:
        return None
    times_ns = accumulate((int(time_ns) - wall_ns for _, time_ns in records), max)
    return _Arrivals([int(size) for size, _ in records], list(times_ns))


def _stamped_lines(
    raw_lines: Iterable[bytes], wall_ns: int | None, time_ns: int
) -> Iterator[LogLine]:
    """Yield lines with the times of their timestamps. ``time_ns`` is for any lines before the first."""
    parse_time = _time_parser(wall_ns)
    for text in map(_text, raw_lines):
        line_ns = parse_time(text)
        time_ns = time_ns if line_ns is None else line_ns
        # A simulation has no wall clock, and stamps the first line of every message.
        is_known = line_ns is not None or (wall_ns is None and time_ns != BEFORE_THE_TEST)
        yield (LogLine if is_known else UntimedLine)(time_ns, text)


def _text(raw: bytes) -> str:
    return raw.decode("utf-8", errors="replace").rstrip()


def _time_parser(wall_ns: int | None) -> TimeParser:
    """Return a function that parses the timestamp of a line and converts it to test time."""

    def parse(line: str) -> int | None:
        if match := _SECONDS.match(line):
            return int(match[1]) * 1_000_000_000 + _fraction_ns(match[2])
        if wall_ns is None:
            return None
        if not _DAYTIME.match(line) and (match := _first_match(_DATE, line)):
            date_ns = _date_ns(match)
            return None if date_ns is None else date_ns - wall_ns
        if match := _first_match(_DAYTIME, line):
            hours, minutes, seconds = (int(part) for part in match.groups()[:3])
            time_of_day_ns = (hours * 3600 + minutes * 60 + seconds) * 1_000_000_000
            since_start_ns = time_of_day_ns + _fraction_ns(match[4]) - wall_ns % _DAY_NS
            # A run may cross midnight, but lasts less than half a day.
            return (since_start_ns + _DAY_NS // 2) % _DAY_NS - _DAY_NS // 2
        return None

    return parse


def _first_match(pattern: re.Pattern[str], line: str) -> re.Match[str] | None:
    """Find a timestamp that begins in the first part of a line."""
    match = pattern.search(line, 0, 2 * _FIRST_PART)
    return match if match and match.start() < _FIRST_PART else None


def _fraction_ns(digits: str) -> int:
    return int(digits.ljust(9, "0"))


def _date_ns(match: re.Match[str]) -> int | None:
    year, month, day, daytime, fraction, zone = match.groups()
    try:
        moment = datetime.fromisoformat(f"{year}-{month}-{day}T{daytime}{zone or 'Z'}")
    except ValueError:
        return None
    return int(moment.timestamp()) * 1_000_000_000 + _fraction_ns(fraction or "0")


def message_of(line: str) -> str:
    """Return a log line without its timestamp."""
    for pattern in (_SECONDS, _DAYTIME, _DATE):
        if match := pattern.match(line):
            return line[match.end() :].removeprefix(" ").rstrip()
    return line.rstrip()


def _lines_from(
    file: BinaryIO, start_ns: int, arrivals: _Arrivals | None, wall_ns: int | None
) -> Iterator[LogLine]:
    """Return a bounded number of lines, beginning at or shortly before a time."""
    if arrivals is None:
        file.seek(_offset_near(file, file.seek(0, 2), start_ns, _time_parser(wall_ns)))
        return _stamped_lines(io.BytesIO(file.read(_WINDOW_BYTES)), wall_ns, BEFORE_THE_TEST)
    index = bisect_left(arrivals.times_ns, start_ns)
    file.seek(arrivals.sizes[index - 1] - 1 if index else 0)
    if index:
        file.readline(_WINDOW_BYTES)  # the end of a line that began earlier
    offset = file.tell()
    return arrivals.lines(io.BytesIO(file.read(_WINDOW_BYTES)), offset)


def _offset_near(file: BinaryIO, size: int, start_ns: int, parse_time: TimeParser) -> int:
    """The offset of a line shortly before the window."""
    low, high = 0, size
    while high - low > _PROBE_BYTES:
        middle = (low + high) // 2
        moment = _first_time(file, middle, parse_time)
        if moment is not None and moment < start_ns:
            low = middle
        else:
            high = middle
    if low:
        file.seek(low)
        low += len(file.readline(_PROBE_BYTES))
    return low


def _first_time(file: BinaryIO, offset: int, parse_time: TimeParser) -> int | None:
    """Return the first timestamp on a complete line after ``offset``, if there is one nearby."""
    file.seek(offset)
    lines = file.read(_PROBE_BYTES).decode("utf-8", errors="replace").splitlines()[1:]
    return next((time for line in lines if (time := parse_time(line)) is not None), None)
