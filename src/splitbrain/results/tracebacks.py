"""Finds the Python traceback of a crash in the last lines of a node's log."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import PurePath

from splitbrain.checkers.runs.node_crash import lines_since_start
from splitbrain.results.logs import message_of, simulated_time_ns

_HEADER = "Traceback (most recent call last):"
_FRAME = re.compile(r'  File "(.+)", line (\d+)(?:, in (.+))?')
_EXCEPTION = re.compile(r"(?:[\w<>]+\.)*(\w+)(?::|$)")
_GROUP_MARGIN = re.compile(r"^ +(?:\| ?|\+ (?:Exception Group )?|\+-[-+ \d]*$)")
"""The margin that Python prints before each line of an exception group."""


def crash_traceback(log: Sequence[str], reason: str) -> list[str]:
    """Return one line for each frame of a crash's traceback, followed by the exception.

    In a simulation, the first line has the exact time, because the harness notices a crash later.

    Servers also log exceptions that they survive. A traceback is therefore returned only if the
    reason for the crash names its exception. The log may begin in the middle of the traceback.
    An exception group is followed by the tracebacks of its members.

    >>> log = ["1.5 " + _HEADER, '1.5   File "/app/kv.py", line 7, in get', "1.5     data[key]",
    ...        "1.5     ~~~~^^^^^", "1.5 KeyError: 'x'"]
    >>> crash_traceback(log, "KeyError: 'x'")
    ['logged at 1.500000 s', 'kv.py:7 in get: data[key]', "KeyError: 'x'"]
    >>> crash_traceback(log, "exit status 3")
    []
    """
    found: list[str] = []
    frames: list[str] = []
    follows_frame = is_in_group = False
    for raw in lines_since_start(log):
        line = _GROUP_MARGIN.sub("", message_of(raw))
        frame = _FRAME.fullmatch(line)
        is_in_group = is_in_group and line != message_of(raw)
        if frame:
            frames.append(_location(*frame.groups()))
        elif not line.startswith(" "):
            exception = _EXCEPTION.match(line)
            if frames and is_in_group:
                found += [*frames, line]
            elif frames and exception and re.search(rf"\b{exception[1]}\b", reason):
                found, is_in_group = [*_time_lines(raw), *frames, line], line != message_of(raw)
            frames = []
        elif follows_frame:
            frames[-1] += f": {line.strip()}"
        follows_frame = frame is not None
    return found


def _time_lines(line: str) -> list[str]:
    time_ns = simulated_time_ns(line)
    return [] if time_ns is None else [f"logged at {time_ns / 1e9:.6f} s"]


def _location(path: str, line: str, function: str | None) -> str:
    file = PurePath(path)
    name = f"{file.parent.name}/{file.name}" if file.name.startswith("__") else file.name
    return f"{name}:{line} in {function}" if function else f"{name}:{line}"
