"""``splitbrain mark``: records a fault that the user causes in a running test.

While the fault lasts, the run's directory has a file with its name and the time:

    RUN/marks/failover.1766293200123456789

The run looks for such files a few times a second, and records the fault in its history as an operation
of the nemesis, so checkers and the report treat it like any other.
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
    """The marks that exist now, each with its fault."""
    try:
        names = sorted(path.name for path in (run / "marks").iterdir())
    except FileNotFoundError:
        return {}
    return {name: name.partition(".")[0] for name in names}


def begin(run: Path, fault: str) -> None:
    """Mark the beginning of a fault; returns once it is in the run's history.

    Raises:
        RequestError: not a run, a run that is over or simulated, a malformed name, or a fault that is
            marked already.
        HostError: the run does not record the mark.
    """
    _check_markable(run, fault)
    history = run / "history.jsonl"
    size = history.stat().st_size if history.exists() else 0
    if fault in marks_of(run).values():
        raise RequestError(f"{fault} is marked already; --over ends it")
    file = run / "marks" / f"{fault}.{time.time_ns()}"
    try:
        file.parent.mkdir(exist_ok=True)
        file.touch()
    except OSError as error:
        raise HostError(f"cannot mark {fault} in {run}: {error.strerror}") from error
    until_s = time.monotonic() + _RECORDED_WITHIN_S
    while not _contains(history, f'"start-{fault}"', size):
        if time.monotonic() > until_s:
            file.unlink(missing_ok=True)
            raise HostError(f"{run} does not record the mark: has the run been ended?")
        time.sleep(_POLL_S)


def end(run: Path, fault: str) -> None:
    """Mark the end of a fault.

    Raises:
        RequestError: it is not marked.
    """
    names = [name for name, marked_fault in marks_of(run).items() if marked_fault == fault]
    if not names:
        raise RequestError(f"{run}: no {fault} is marked that could be over")
    for name in names:
        (run / "marks" / name).unlink(missing_ok=True)


def during(run: Path, fault: str, command: Sequence[str]) -> int:
    """Run a command that causes the fault, marked while it runs; returns the command's exit code.

    If a signal ended the command, that is 128 plus the signal's number, as in a shell.

    Raises:
        RequestError: as ``begin``, or there is no such command.
        HostError: as ``begin``.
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
        raise RequestError(f"{fault!r} is no name of a fault; write it like failover-to-b")
    if read_spec(run / "spec.json").substrate == "sim":
        raise RequestError(f"{run} is simulated: give its faults by --faults")
    if (run / "result.json").exists():
        raise RequestError(f"{run} is over; mark a fault while the test runs")


def _contains(history: Path, text: str, start: int) -> bool:
    try:
        with history.open("rb") as file:
            file.seek(start)
            return text.encode() in file.read()
    except FileNotFoundError:
        return False
