"""Merges the logs of a simulated run's nodes, and its faults, in the order of virtual time.

    3.070412 n1     appended entry 7
    3.070900 fault  n1 was killed

Only simulated logs are merged. The timestamps of real nodes come from clocks that may disagree.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path
from typing import Final

from splitbrain.results.bands import bands_of, describe
from splitbrain.results.logs import LogLine, simulated_lines
from splitbrain.results.runs import StoredRun

MERGED_LOG: Final = "merged.log"
"""The name of the file in the run directory."""

_FAULT: Final = "fault"


def write_merged_log(run: StoredRun) -> None:
    """Write the merged log into the run directory, unless no node has logged anything."""
    if any(run.log_tails.values()):
        with (run.path / MERGED_LOG).open("w", encoding="utf-8") as file:
            file.writelines(f"{line.text}\n" for line in _merged_lines(run))


def merged_log_of(directory: Path | str | None) -> Path | None:
    """Return the path of a run's merged log, or None if the run has none."""
    path = Path(directory, MERGED_LOG) if directory else None
    return path if path is not None and path.is_file() else None


def merged_lines_until(run: StoredRun, until_ns: int, count: int) -> list[str]:
    """Return the last ``count`` lines of the merged log that are not later than ``until_ns``."""
    earlier = takewhile(lambda line: line.time_ns <= until_ns, _merged_lines(run))
    return [line.text for line in deque(earlier, maxlen=count)]


def _merged_lines(run: StoredRun) -> Iterator[LogLine]:
    """Yield the formatted lines. Each node's lines keep their order, even if their times are equal."""
    logs = {path.stem: path for path in sorted((run.path / "logs").glob("*.log"))}
    width = max(map(len, [_FAULT, *logs]))

    def labeled(source: str, lines: Iterator[LogLine]) -> Iterator[LogLine]:
        for time_ns, text in lines:
            yield LogLine(time_ns, f"{time_ns / 1e9:12.6f} {source:{width}}  {text}".rstrip())

    return heapq.merge(
        labeled(_FAULT, iter(sorted(_fault_lines(run)))),
        *(labeled(node, simulated_lines(path)) for node, path in logs.items()),
        key=lambda line: line.time_ns,
    )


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
