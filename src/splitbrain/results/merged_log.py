"""Merges the logs of a run's nodes, and its faults, in order of time.

    3.070412 n1     appended entry 7
    3.070900 fault  n1 was killed

A line whose time is unknown has ``?`` instead, and follows the preceding line of its log.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Final

from splitbrain.results.bands import bands_of, describe
from splitbrain.results.logs import (
    LogLine,
    UntimedLine,
    real_lines,
    simulated_lines,
    started_wall_ns,
)
from splitbrain.results.runs import StoredRun

MERGED_LOG: Final = "merged.log"
"""The name of the file in the run directory."""

_FAULT: Final = "fault"


def write_merged_log(run: StoredRun) -> None:
    """Write the merged log into the run directory, unless no node has logged anything."""
    if _logs(run):
        with (run.path / MERGED_LOG).open("w", encoding="utf-8", errors="replace") as file:
            file.writelines(f"{line.text}\n" for line in merged_lines(run))


def merged_log_of(directory: Path | str | None) -> Path | None:
    """Return the path of a run's merged log, or None if the run has none."""
    path = Path(directory, MERGED_LOG) if directory else None
    return path if path is not None and path.is_file() else None


def merged_lines_until(run: StoredRun, until_ns: int, count: int) -> list[str]:
    """Return the last ``count`` lines of the merged log that are not later than ``until_ns``."""
    earlier = takewhile(lambda line: line.time_ns <= until_ns, merged_lines(run))
    return [line.text for line in deque(earlier, maxlen=count)]


def merged_lines(run: StoredRun) -> Iterator[LogLine]:
    """Yield the formatted lines. Each node's lines keep their order, even if their times are equal."""
    logs = _logs(run)
    width = max(map(len, [_FAULT, *logs]))
    read: Callable[[Path], Iterator[LogLine]] = simulated_lines
    if not run.spec.is_simulated:
        read = partial(real_lines, wall_ns=started_wall_ns(run.events))

    def labeled(source: str, lines: Iterator[LogLine]) -> Iterator[LogLine]:
        for line in lines:
            time = "?" if isinstance(line, UntimedLine) else f"{line.time_ns / 1e9:.6f}"
            yield LogLine(line.time_ns, f"{time:>12} {source:{width}}  {line.text}".rstrip())

    return heapq.merge(
        labeled(_FAULT, iter(sorted(_fault_lines(run)))),
        *(labeled(name, read(path)) for name, path in logs.items()),
        key=lambda line: line.time_ns,
    )


def _logs(run: StoredRun) -> dict[str, Path]:
    """Return the logs by name, or none if all are empty. Those of helper processes are left out."""
    prefixes = tuple(f"{node}." for node in run.spec.nodes)
    logs = {
        path.stem: path
        for path in sorted(filter(Path.is_file, (run.path / "logs").glob("*.log")))
        if (run.spec.is_simulated or path.name.startswith(prefixes)) and not path.is_symlink()
    }
    return logs if any(map(run.log_tails.get, logs)) else {}


def _fault_lines(run: StoredRun) -> Iterator[LogLine]:
    for band in bands_of(run.history, run.faults):
        if band.error is None and not band.missed:
            text = describe(band, run.spec.nodes)
            yield LogLine(_microseconds(band.start_ns), text)
            if band.end_ns is not None and not band.single:
                yield LogLine(_microseconds(band.end_ns), f"healed: {text}")


def _microseconds(time_ns: int) -> int:
    """Round a time as the node logs do, so that a fault sorts before the lines that it causes."""
    return round(time_ns, -3)
