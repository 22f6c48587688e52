"""Reads the end of every container's output from the log of a node on Kubernetes.

One log has all containers and pods of its node. A marker line follows each exit and precedes each
new pod. A container's last lines may arrive after its marker, so some later lines are also kept.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

_MARKER: Final = re.compile(r"\S+Z -- (?!event )")
_LINES_BEFORE: Final = 40
_DISTANCE_AFTER: Final = 4
"""A line after a marker counts as this many lines before one."""
_LINE_MAX: Final = 400
_KEPT_MAX: Final = 20_000


class KeptLine(NamedTuple):
    """A line, with its distance from a marker or the log's end. The most distant matter least."""

    number: int
    distance: int
    text: str


def container_ends(path: Path) -> list[KeptLine]:
    """Return the lines around the markers and at the end, or none if the log is unreadable."""
    try:
        with path.open(encoding="utf-8", errors="replace", newline="\n") as file:
            kept = deque(_near_markers(file), maxlen=_KEPT_MAX)
    except OSError:
        return []
    nearest: dict[int, KeptLine] = {}
    for line in sorted(kept):
        nearest.setdefault(line.number, line)
    return list(nearest.values())


def _near_markers(lines: Iterable[str]) -> Iterator[KeptLine]:
    """Yield a line once for each marker that it is close to."""
    recent: deque[tuple[int, str]] = deque(maxlen=_LINES_BEFORE + 1)
    distance_after = _LINES_BEFORE

    def take_recent() -> Iterator[KeptLine]:
        while recent:
            number, text = recent.popleft()
            yield KeptLine(number, len(recent), text)

    for number, line in enumerate(lines, start=1):
        text = line.rstrip() if len(line) <= _LINE_MAX else f"{line[:_LINE_MAX]}..."
        recent.append((number, text))
        distance_after += _DISTANCE_AFTER
        if is_marker(text):
            yield from take_recent()
            distance_after = 0
        elif distance_after <= _LINES_BEFORE:
            yield KeptLine(number, distance_after, text)
    yield from take_recent()


def is_marker(line: str) -> bool:
    return _MARKER.match(line) is not None
