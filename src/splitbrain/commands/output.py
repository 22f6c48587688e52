"""Output shared by the commands: errors, verdicts, JSON objects and the progress line."""

from __future__ import annotations

import shutil
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, NoReturn, TextIO

import click
import msgspec

from splitbrain.checkers.verdict import Result, worst
from splitbrain.contracts.settings import size_text
from splitbrain.errors import SplitbrainError, report_unexpected
from splitbrain.masking import mask
from splitbrain.results.text import one_line_command, plural, visible
from splitbrain.results.verdict_layout import Entry, Form, Label

if TYPE_CHECKING:
    from pathlib import Path

    from splitbrain.harness.driver import Progress
    from splitbrain.results.hunts import Shrunk
    from splitbrain.results.prune import Pruned
    from splitbrain.results.sweeps import SweepRecord
    from splitbrain.runner.catalog import Catalog
    from splitbrain.runner.result import RunResult

EXIT_USAGE, EXIT_CANNOT = 2, 4
_LOG_INTERVAL_S = 10.0


def exit_with(code: int) -> NoReturn:
    """End the command with an exit code."""
    raise click.exceptions.Exit(code)


def explain(error: BaseException) -> tuple[str, int]:
    """Return the user-facing message for an error, and its exit code."""
    if isinstance(error, SplitbrainError):
        return mask(error.with_notes), error.exit_code
    if isinstance(error, click.UsageError):
        command = error.ctx.command_path if error.ctx is not None else "splitbrain"
        message = " ".join(error.format_message().split()).rstrip(".")
        return f"{message} (see '{command} --help')", EXIT_USAGE
    if isinstance(error, click.ClickException):
        return error.format_message(), EXIT_CANNOT
    if isinstance(error, KeyboardInterrupt | click.Abort):
        return "interrupted; any history recorded so far can still be checked", EXIT_CANNOT
    return report_unexpected(error), EXIT_CANNOT


# --- text ---------------------------------------------------------------------------------------


def print_default_system_note(catalog: Catalog, system: str, *, err: bool) -> None:
    """Print a note if a plugin defines systems, but the current command has no ``--system``."""
    source = click.get_current_context().get_parameter_source("system")
    note = catalog.default_system_note(system, "--system {}")
    if note and source is click.core.ParameterSource.DEFAULT:
        click.echo(f"note    {note}", err=err)


def print_finished(
    finished: RunResult,
    form: Form = Form.BRIEF,
    more: Sequence[Entry] = (),
    *,
    verbose_flag: str = "",
) -> None:
    """Print a run's verdict, as in ``printed_verdict``. Unless it is valid, add how to repeat it."""
    from splitbrain.runner.printed_verdict import printed_verdict

    if not finished.valid and finished.repeat_command:
        command = one_line_command(finished.repeat_command)
        more = [*more, Entry(Label.NEXT, f"to repeat it: {command}")]
    click.echo(printed_verdict(finished, form, more, verbose_flag=verbose_flag))


def verdict_counts(verdicts: Iterable[str]) -> str:
    """Format the number of each verdict, most frequent first."""
    return ", ".join(f"{n} {verdict}" for verdict, n in Counter(verdicts).most_common())


def shrunk_text(shrunk: Shrunk) -> str:
    """Format the numbers of faults, nodes and operations in a shrunk test."""
    scripted = min(len(shrunk.spec.operations), shrunk.operations) or shrunk.operations
    final = shrunk.operations - scripted
    parts = (
        plural(shrunk.faults, "fault"),
        plural(shrunk.nodes, "node"),
        plural(scripted, "operation")
        + (f" (and {final:,} in the final phase)" if final else ""),
    )
    return ", ".join(parts)


def pruned_text(pruned: Pruned, *, dry_run: bool = False) -> str:
    verb = "would be freed" if dry_run else "freed"
    return f"{len(pruned.removed)} removed, {size_text(pruned.size_bytes)} {verb}"


def aligned(rows: Sequence[Sequence[str]]) -> str:
    """Format rows as a text table with aligned columns.

    >>> print(aligned([("arm", "p99"), ("fixed", "7 ms")]))
    arm    p99
    fixed  7 ms
    """
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    )


# --- JSON ---------------------------------------------------------------------------------------


def run_row(finished: RunResult) -> dict[str, Any]:
    """Return the JSON object for one run."""
    row = result_row(
        finished.result,
        finished.sentence,
        finished.operations,
        run=str(finished.directory),
        seed=finished.spec.seed,
        seconds=finished.seconds,
        details=finished.details,
    )
    return {**row, "overlap": round(finished.overlap, 3), "server": finished.server}


def sweep_row(record: SweepRecord, directory: Path) -> dict[str, Any]:
    """Return the JSON object for a sweep."""
    from splitbrain.results.stored_sweeps import fault_counts, sweep_result
    from splitbrain.results.sweeps import attempt_directory

    result, failure = sweep_result(record, directory), record.failure
    row = result_row(
        result,
        result.sentence,
        0,
        run=str(directory),
        seconds=record.seconds,
        details=result.details,
    )
    for key in ("seed", "ops", "checkers"):  # only the attempts have them
        del row[key]
    return {
        **row,
        "faults": fault_counts(record),
        "attempt": None if failure is None else str(attempt_directory(directory, failure)),
        "sweep": msgspec.to_builtins(record),
    }


def result_row(
    result: Result,
    sentence: str,
    operations: int,
    *,
    run: str | None = None,
    seed: int | None = None,
    seconds: float | None = None,
    details: Sequence[str] = (),
) -> dict[str, Any]:
    """Return the JSON object for one verdict."""
    from splitbrain.results.anomaly_kinds import kind_records
    from splitbrain.results.stored_result import stored_suspect, tried_faults_of

    checkers = {name: msgspec.to_builtins(checker) for name, checker in result.checkers.items()}
    anomalies = [msgspec.to_builtins(anomaly) for anomaly in result.evidence]
    earned = checkers.get("earned", {}).get("stats", {})
    tried = tried_faults_of(result)
    suspect = stored_suspect(result)
    return {
        "verdict": result.verdict,
        "summary": sentence,
        "details": list(details),
        "reason": result.reason,
        "run": run,
        "seed": seed,
        "ops": operations,
        "seconds": None if seconds is None else round(seconds, 3),
        "anomalies": [{"ops": [], **anomaly} for anomaly in anomalies],
        "kinds": msgspec.to_builtins(kind_records(result)),
        "checkers": checkers,
        "faults": earned.get("faults", {}),
        **({"tried_faults": msgspec.to_builtins(tried)} if tried else {}),
        **({"suspect": msgspec.to_builtins(suspect)} if suspect else {}),
    }


def error_row(
    message: str, *, path: str | None = None, seed: int | None = None
) -> dict[str, Any]:
    """Return the JSON object for an error, which has the same keys as that for a verdict."""
    row: dict[str, Any] = {"verdict": "error", "summary": message, "reason": None, "run": None}
    row |= {
        "details": [],
        "seed": seed,
        "ops": 0,
        "seconds": None,
        "anomalies": [],
        "kinds": [],
        "checkers": {},
        "faults": {},
    }
    return row if path is None else {"path": path, **row}


def combined_row(rows: list[dict[str, Any]]) -> dict[str, Any]:
    """Combine several results. Verdicts take precedence as invalid, error, unknown, valid."""
    verdicts = [row["verdict"] for row in rows]
    verdict: str = worst(v for v in verdicts if v != "error")
    if "error" in verdicts and verdict != "invalid":
        verdict = "error"
    return {"verdict": verdict, "results": rows}


# --- progress -----------------------------------------------------------------------------------


def progress_text(state: Progress, rate: float) -> str:
    """Format one progress report.

    >>> from splitbrain.harness.driver import Progress
    >>> now = Progress(time_s=12.3, phase="main", ops=900, ok=880, fail=12, info=8,
    ...                faults=("partition",), crashes=0)
    >>> progress_text(now, 74.9)
    ' 12.3 s main    75 op/s  ok 880  fail 12  info 8  partition'
    """
    text = f"{state.time_s:5.1f} s {state.phase:5} {rate:4.0f} op/s"
    text += f"  ok {state.ok}  fail {state.fail}  info {state.info}"
    if state.checked_s is not None:
        text += (
            "  anomaly found" if state.has_anomaly else f"  checked to {state.checked_s:.0f} s"
        )
    if state.step:
        text += f"  {visible(state.step)}"
    elif state.faults:
        text += "  " + ", ".join(_with_counts(state.faults))
    if state.crashes:
        text += f"  {state.crashes} crashed"
    return text


def _with_counts(names: Sequence[str]) -> list[str]:
    """Deduplicate names, adding a count to those that occur more than once.

    >>> _with_counts(["kill", "partition", "kill"])
    ['kill x2', 'partition']
    """
    return [f"{name} x{n}" if n > 1 else name for name, n in Counter(names).items()]


class LiveLine:
    """Displays progress by redrawing one line on a terminal, or else by printing every 10 s.

    Args:
        is_shared: whether other processes write to the same terminal, which prevents redrawing.
        first_s: when the first line is printed, if lines are not redrawn.
        interval_s: the time between later lines.
    """

    def __init__(
        self,
        stream: TextIO = sys.stderr,
        *,
        is_shared: bool = False,
        first_s: float = _LOG_INTERVAL_S,
        interval_s: float = _LOG_INTERVAL_S,
    ) -> None:
        self._stream = stream
        self._is_terminal = stream.isatty() and not is_shared
        self._last_rate_s = 0.0
        self._last_completed = 0
        self._rate = 0.0
        self._interval_s = interval_s
        self._last_logged_s = first_s - interval_s
        self._width = 0

    def __call__(self, state: Progress) -> None:
        completed = state.ok + state.fail + state.info
        if state.time_s - self._last_rate_s >= 1.0:
            self._rate = (completed - self._last_completed) / (state.time_s - self._last_rate_s)
            self._last_rate_s, self._last_completed = state.time_s, completed
        self.show(progress_text(state, self._rate), state.time_s)

    def show(self, text: str, time_s: float) -> None:
        """Display the text. ``time_s`` is the time since the test started."""
        if self._is_terminal:
            text = text[: shutil.get_terminal_size().columns - 1]
            self._write("\r" + text.ljust(self._width))
            self._width = len(text)
        elif time_s - self._last_logged_s >= self._interval_s:
            self._last_logged_s = time_s
            self._write(text + "\n")

    def print(self, text: str) -> None:
        """Print text that stays above the line."""
        self.clear()
        self._write(text + "\n")

    def restart(self) -> None:
        """Reset the line for the next test, whose clock starts at 0."""
        self.__init__(self._stream, interval_s=self._interval_s)  # type: ignore[misc]

    def clear(self) -> None:
        """Erase the line before something else is printed."""
        if self._is_terminal and self._width:
            self._write("\r" + " " * self._width + "\r")
            self._width = 0

    def _write(self, text: str) -> None:
        """Write the text.

        After an error, stop writing, so that a closed terminal cannot end the test.
        """
        try:
            self._stream.write(text)
            self._stream.flush()
        except (OSError, ValueError):
            self._is_terminal, self._last_logged_s = False, float("inf")


class LiveScreen:
    """Prints lines above a live progress line. With ``--json``, they go to stderr."""

    def __init__(self, *, as_json: bool, interval_s: float = _LOG_INTERVAL_S) -> None:
        self._json = as_json
        self.live = LiveLine(sys.stderr, interval_s=interval_s)

    def complain(self, text: str) -> None:
        """Print an error that does not end the command."""
        self.live.clear()
        click.echo(f"splitbrain: {text}", err=True)

    def _print(self, text: str) -> None:
        self.live.clear()
        click.echo(text, err=self._json)
