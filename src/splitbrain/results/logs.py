"""Extracts the lines of node logs around given times in a test.

A log line starts with a timestamp in one of three formats:

    12.345678 started          seconds since the test began (the simulator)
    04:50:12.345678 n1 ...     time of day, UTC (minitikv's processes)
    2026-11-25T04:50:12.345Z   date and time, UTC

The last two are converted to test time with ``started_wall_ns``, the wall-clock time at which the
test began. A substrate reports that time in a ``test-start`` event. A line without a timestamp
belongs to the preceding line. Logs can be large, so lines are located by binary search and only a
bounded number of bytes is read.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

MARGIN_NS = 2_000_000_000
"""How much of a log to include before and after each time of interest."""

_WINDOW_BYTES = 256 * 1024
_PROBE_BYTES = 16 * 1024
_LINE_MAX = 400
_DAY_NS = 86_400_000_000_000
_SECONDS = re.compile(r"\s*(\d{1,9})\.(\d{1,9})(?= )")
_DAYTIME = re.compile(r"(\d\d):(\d\d):(\d\d)\.(\d{1,9})\b")
_DATE = re.compile(
    r"\W{0,3}(\d{4})[-/](\d\d)[-/](\d\d)[T ](\d\d):(\d\d):(\d\d)(?:[.,](\d{1,9}))?Z?"
)

TimeParser = Callable[[str], int | None]


class LogLine(NamedTuple):
    """A log line: its test time, and its text without the timestamp and node name."""

    time_ns: int
    text: str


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
    for path in sorted(directory.glob("*.log")):
        try:
            with path.open("rb") as file:
                lines = [
                    LogLine(line.time_ns, line.text.removeprefix(f"{path.stem} "))
                    for window in windows
                    for line in _read_window(
                        file, path.stat().st_size, window, _time_parser(wall_ns)
                    )
                ]
        except OSError:
            continue
        if lines:
            by_node[path.stem] = lines
    return by_node


def simulated_time_ns(line: str) -> int | None:
    """Return the virtual time at the start of a log line, or None if it has none."""
    return _time_parser(None)(line[:80])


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


def _time_parser(wall_ns: int | None) -> TimeParser:
    """Return a function that parses the timestamp of a line and converts it to test time."""

    def parse(line: str) -> int | None:
        if match := _SECONDS.match(line):
            return int(match[1]) * 1_000_000_000 + _fraction_ns(match[2])
        if wall_ns is None:
            return None
        if match := _DAYTIME.match(line):
            hours, minutes, seconds = (int(part) for part in match.groups()[:3])
            time_of_day_ns = (hours * 3600 + minutes * 60 + seconds) * 1_000_000_000
            since_start_ns = time_of_day_ns + _fraction_ns(match[4]) - wall_ns % _DAY_NS
            # A run may cross midnight, but lasts less than half a day.
            return (since_start_ns + _DAY_NS // 2) % _DAY_NS - _DAY_NS // 2
        if match := _DATE.match(line):
            return _date_ns(match) - wall_ns
        return None

    return parse


def _fraction_ns(digits: str) -> int:
    return int(digits.ljust(9, "0"))


def _date_ns(match: re.Match[str]) -> int:
    year, month, day, hour, minute, second = (int(part) for part in match.groups()[:6])
    try:
        moment = datetime(year, month, day, hour, minute, second, tzinfo=UTC)
    except ValueError:
        return 0
    return int(moment.timestamp()) * 1_000_000_000 + _fraction_ns(match[7] or "0")


def message_of(line: str) -> str:
    """Return a log line without its timestamp."""
    for pattern in (_SECONDS, _DAYTIME, _DATE):
        if match := pattern.match(line):
            return line[match.end() :].removeprefix(" ").rstrip()
    return line.rstrip()


def _read_window(
    file: BinaryIO, size: int, window: tuple[int, int], parse_time: TimeParser
) -> list[LogLine]:
    start, stop = window
    file.seek(_offset_near(file, size, start, parse_time))
    time_ns, log_lines = None, []
    for raw in file.read(_WINDOW_BYTES).decode("utf-8", errors="replace").splitlines():
        moment = parse_time(raw[:80])
        time_ns = time_ns if moment is None else moment
        if time_ns is None or time_ns < start:
            continue
        if time_ns > stop:
            break
        log_lines.append(LogLine(time_ns, message_of(raw)[:_LINE_MAX]))
    return log_lines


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
    return next((time for line in lines if (time := parse_time(line[:80])) is not None), None)
