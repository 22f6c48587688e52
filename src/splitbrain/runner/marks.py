"""Implements ``splitbrain mark``, which records a fault that the user causes during a test.

While the fault is active, the run directory contains a file named after the fault and its start
time:

    RUN/marks/failover.1766293200123456789

The run polls for these files a few times a second, and records each fault in its history as a
nemesis operation. Checkers and the report then treat it like any other fault.
"""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from splitbrain.errors import HostError, RequestError
from splitbrain.results.runs import is_run, read_spec

_NAME = re.compile(r"[a-z][a-z0-9]*(-[a-z0-9]+)*")
_RECORDED_WITHIN_S = 10.0
_POLL_S = 0.02


def marks_of(run: Path) -> Mapping[str, str]:
    """Return the file name of each active mark, mapped to the name of its fault."""
    try:
        names = sorted(path.name for path in (run / "marks").iterdir())
    except FileNotFoundError:
        return {}
    return {name: name.partition(".")[0] for name in names}


def begin(run: Path, fault: str) -> None:
    """Mark the start of a fault, and wait until it appears in the run's history.

    Raises:
        RequestError: the path is not a run, the run is finished or simulated, the name is invalid,
            or the fault is already marked.
        HostError: the run did not record the mark.
    """
    _check_markable(run, fault)
    history = run / "history.jsonl"
    size = history.stat().st_size if history.exists() else 0
    if fault in marks_of(run).values():
        raise RequestError(
            f"the fault {fault} is already marked as active in this run; to record its end, "
            "run 'splitbrain mark' with --over"
        )
    file = run / "marks" / f"{fault}.{time.time_ns()}"
    try:
        file.parent.mkdir(exist_ok=True)
        file.touch()
    except OSError as error:
        raise HostError(
            f"cannot record the start of the fault {fault} in the run directory {run}: "
            f"{error.strerror}"
        ) from error
    until_s = time.monotonic() + _RECORDED_WITHIN_S
    while not _contains(history, f'"start-{fault}"', size):
        if time.monotonic() > until_s:
            file.unlink(missing_ok=True)
            raise HostError(
                f"the test in {run} did not add the fault {fault} to its history within "
                f"{_RECORDED_WITHIN_S:g} s; check that the test is still running"
            )
        time.sleep(_POLL_S)


def end(run: Path, fault: str) -> None:
    """Mark the end of a fault.

    Raises:
        RequestError: the fault is not marked as active.
    """
    names = [name for name, marked_fault in marks_of(run).items() if marked_fault == fault]
    if not names:
        raise RequestError(
            f"{run}: cannot record the end of the fault {fault}, because it is not marked as "
            "active in this run"
        )
    for name in names:
        (run / "marks" / name).unlink(missing_ok=True)


def during(run: Path, fault: str, command: Sequence[str]) -> int:
    """Run a command, and mark the fault as active while it runs. Return the command's exit code.

    If a signal killed the command, the exit code is 128 plus the signal number, as in a shell.

    Raises:
        RequestError: the command does not exist, or ``begin`` rejected the request.
        HostError: the run did not record the mark.
    """
    begin(run, fault)
    try:
        code = subprocess.run(command, check=False).returncode
    except OSError as error:
        raise RequestError(f"{command[0]}: {error.strerror}") from error
    finally:
        end(run, fault)
    return code if code >= 0 else 128 - code


def _check_markable(run: Path, fault: str) -> None:
    if not is_run(run):
        raise RequestError(f"{run}: not a run directory (it has no spec.json)")
    if not _NAME.fullmatch(fault):
        raise RequestError(
            f"invalid fault name {fault!r}: use lowercase letters, digits and hyphens, as in "
            "failover-to-b"
        )
    if read_spec(run / "spec.json").is_simulated:
        raise RequestError(
            f"cannot record an external fault in {run}, because that run is a simulation; "
            "schedule faults with --faults instead"
        )
    if (run / "result.json").exists():
        raise RequestError(
            f"the run {run} has finished; 'splitbrain mark' can record a fault only while the "
            "test is running"
        )


def _contains(history: Path, text: str, start: int) -> bool:
    try:
        with history.open("rb") as file:
            file.seek(start)
            return text.encode() in file.read()
    except FileNotFoundError:
        return False
