"""Judges the paths of ``splitbrain check``, and reports on them in their order.

This process judges them alone at first, as most checks take less than a second, and starting a
process takes a fifth of one.  After a second of processor time, the other paths go to one process for
each core.
"""

from __future__ import annotations

import json
import math
import os
import time
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec

from splitbrain.checkers.verdict import VALID
from splitbrain.commands.output import checked_row, error_row, explain
from splitbrain.errors import HostError
from splitbrain.runner import catalog as catalogs
from splitbrain.runner.catalog import Catalog
from splitbrain.runner.check import check_path
from splitbrain.runner.check_options import CheckOptions
from splitbrain.runner.judge import EXIT_CODES

_ALONE_S: Final = 1.0
"""Processor time after which other processes are started."""
_OPEN_FILE_PREFIXES: Final = ("/dev/fd/", "/dev/std", "/proc/")
"""Such paths are open files of this process, such as the shell's ``<(command)``; others lack them."""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """How to check each path.

    Attributes:
        options: options of the check.
        load: plug-in files.
        as_json: whether a JSON object is printed instead of lines.
    """

    options: CheckOptions
    load: tuple[str, ...]
    as_json: bool


class PathReport(msgspec.Struct, frozen=True, kw_only=True):
    """What is printed about one path.

    Attributes:
        verdict: the verdict, or ``error``.
        exit_code: the exit code if this was the only path.
        lines: lines for stdout.
        notes: lines for stderr.
        row: the JSON object; empty if none was requested.
    """

    verdict: str
    exit_code: int
    lines: Sequence[str] = ()
    notes: Sequence[str] = ()
    row: dict[str, Any] = {}


def check_paths(
    paths: Sequence[Path], request: Request, start_s: float
) -> Iterator[PathReport]:
    """Yield a report for each path, also for one that causes an error, unless it is the only path.

    Args:
        paths: run directories and history files.
        request: how to check them.
        start_s: start of the command on the monotonic clock; the first path's budget counts from then.
    """
    _catalog(request.load)  # a mistake in a plug-in ends the command
    if len(paths) == 1:
        yield _judge(paths[0], request, start_s)
        return
    in_this_process = any(str(path).startswith(_OPEN_FILE_PREFIXES) for path in paths)
    alone_until_s = math.inf if in_this_process else time.process_time() + _ALONE_S
    for index, path in enumerate(paths):
        if index and time.process_time() > alone_until_s:
            yield from _check_in_processes(paths[index:], request)
            return
        yield _judge_or_explain(path, request, None if index else start_s)


def _judge(path: Path, request: Request, start_s: float | None) -> PathReport:
    checked = check_path(path, request.options, _catalog(request.load), began=start_s)
    lines = [] if request.as_json else [f"{checked.path}: {checked.sentence}"]
    if request.options.witness and checked.result.verdict == VALID and not request.as_json:
        from splitbrain.results.verdict_text import witness_lines

        lines += witness_lines(checked.result) or [
            "only what is checked as linearizable has an order"
        ]
    return PathReport(
        verdict=checked.result.verdict,
        exit_code=EXIT_CODES[checked.result.verdict],
        lines=lines,
        notes=[f"note: {note}" for note in checked.notes],
        row=checked_row(checked) if request.as_json else {},
    )


def _judge_or_explain(path: Path, request: Request, start_s: float | None = None) -> PathReport:
    try:
        return _judge(path, request, start_s)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - the other paths are still judged
        return _error_report(path, error)


def _error_report(path: Path, error: BaseException) -> PathReport:
    message, code = explain(error)
    return PathReport(
        verdict="error",
        exit_code=code,
        notes=[f"splitbrain: {message}"],
        row=error_row(message, path=str(path)),
    )


@cache
def _catalog(load: tuple[str, ...]) -> Catalog:
    return catalogs.load(load, catalogs.builtin())


# --- processes ----------------------------------------------------------------------------------


def _check_in_processes(paths: Sequence[Path], request: Request) -> Iterator[PathReport]:
    from splitbrain.campaigns.drill.jobs import jobs_here
    from splitbrain.runner.pool import ProcessPool

    encoded_request = msgspec.json.encode(
        request
    )  # unlike msgpack, JSON has integers of any size
    job_bytes = math.ceil(request.options.budget_mb) << 20
    pending_paths = iter(enumerate(paths))
    reports: dict[int, PathReport] = {}
    with ProcessPool[int](__name__, min(len(paths), jobs_here(job_bytes))) as pool:
        for next_index in range(len(paths)):
            while True:
                for _, (index, path) in zip(range(pool.free), pending_paths, strict=False):
                    pool.send(
                        index, msgspec.msgpack.encode((os.fsencode(path), encoded_request))
                    )
                if next_index in reports:
                    break
                for index, answer in pool.receive():
                    reports[index] = _decode_report(paths[index], answer)
            yield reports.pop(next_index)


def _decode_report(path: Path, answer: bytes | int) -> PathReport:
    if isinstance(answer, bytes):
        return PathReport(**json.loads(answer))
    from splitbrain.substrates.tools.child import describe_exit

    reason = describe_exit(answer)
    return _error_report(
        path, HostError(f"{path}: the process that checked it has ended ({reason})")
    )


def serve(fd: int) -> None:
    """Check paths in this process, until the other end of the connection is closed.

    Args:
        fd: file descriptor of the connection.
    """
    from multiprocessing.connection import Connection

    from splitbrain.runner.pool import requests_of

    connection = Connection(fd)
    requests = requests_of(connection, tuple[bytes, bytes])
    while True:
        path, encoded_request = requests.get()
        report = _judge_or_explain(Path(os.fsdecode(path)), _decode_request(encoded_request))
        connection.send_bytes(json.dumps(msgspec.structs.asdict(report)).encode())


@cache
def _decode_request(encoded_request: bytes) -> Request:
    return msgspec.json.decode(encoded_request, type=Request)
