"""The output of the command line: verdicts and errors, as text or as JSON objects for ``--json``.

Each error is one line on stderr and an exit code, never a traceback: Python exits with 1 after an
uncaught exception, and 1 means *invalid* here.
"""

from __future__ import annotations

import contextlib
import json
import math
import os
import select
import shutil
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, TextIO

import click
import msgspec

from splitbrain.checkers.verdict import Result, worst
from splitbrain.contracts.settings import SETTINGS, Setting
from splitbrain.contracts.spec import TestSpec
from splitbrain.errors import SplitbrainError, tell_unforeseen
from splitbrain.harness.driver import Progress
from splitbrain.results.bands import left_out_lines
from splitbrain.results.stored_result import tried_faults_of
from splitbrain.results.text import plural, shorten, visible

if TYPE_CHECKING:
    from splitbrain.runner.check import Checked
    from splitbrain.runner.run import Finished

STORE = click.option(
    "--store",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path("store"),
    show_default=True,
    help="Directory of runs and drills.",
)
JSON = click.option("--json", "as_json", is_flag=True, help="One JSON object on stdout.")
"""Options of many commands."""


class NumberRange(click.FloatRange):
    """Like click's range, which lets ``nan`` pass: a time limit of that would never be reached."""

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        number = super().convert(value, param, ctx)
        if math.isnan(number):
            self.fail(f"{value} is not a number", param, ctx)
        return number


POSITIVE = NumberRange(min=0, min_open=True)


def setting_option(setting: Setting) -> Callable[[Any], Any]:
    """The command line's option for a setting of a test."""
    names = [setting.flag, setting.name, *(["-o"] if setting.name == "options" else [])]
    if setting.type is bool:
        return click.option(*names, is_flag=True, help=setting.help)
    kind = getattr(setting.type, "__origin__", setting.type)
    return click.option(
        *names,
        type=kind if kind in (int, float) else str,
        multiple=setting.default in ((), {}),
        default=setting.default or None,
        show_default=bool(setting.default),
        metavar=setting.metavar or None,
        help=setting.help or None,
    )


LOAD = setting_option(SETTINGS["load"])

EXIT_USAGE, EXIT_CANNOT = 2, 4
_EXCEPTION_MAX = 200
_OVERLAP_MIN = 0.01
"""Overlaps of faults are printed only if they last for at least this share of the time."""


class _CommandError(Exception):
    """Wraps an exception of a command, which click would otherwise print itself, and exit with 1."""

    def __init__(self, error: BaseException) -> None:
        super().__init__()
        self.error = error


class Group(click.Group):
    """The root command: turns every error into one line and an exit code.

    Args:
        modules: the modules of further commands, by command.  Each is loaded when it is needed, as
            loading all takes longer than checking a small file.
    """

    def __init__(self, *arguments: Any, modules: Mapping[str, str], **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self._modules = modules

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*self.commands, *self._modules})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in self._modules and cmd_name not in self.commands:
            self.add_command(getattr(import_module(self._modules[cmd_name]), cmd_name))
        return super().get_command(ctx, cmd_name)

    def main(
        self,
        args: Sequence[str] | None = None,
        prog_name: str | None = None,
        complete_var: str | None = None,
        standalone_mode: bool = True,
        **extra: Any,
    ) -> Any:
        """Run the command line and end with its exit code.

        Only ``leave`` chooses that code: ``sys.exit`` in a plug-in is an error, not a verdict.
        """
        run: Callable[[], Any] = partial(
            super().main, args, prog_name, complete_var, standalone_mode=False, **extra
        )
        if not standalone_mode:
            try:
                return run()
            except _CommandError as command_error:
                raise command_error.error from None
        as_json = "--json" in (sys.argv[1:] if args is None else args)
        try:
            code = run()
        except _CommandError as command_error:
            code = _print_error(command_error.error, as_json=as_json)
        except BaseException as error:  # noqa: BLE001 - raised before the command started, by click
            code = _print_error(error, as_json=as_json)
        sys.exit(code or 0)  # noqa: TID251 - the only exit of the command line

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command."""
        try:
            return super().invoke(ctx)
        except (click.exceptions.Exit, click.ClickException):
            raise
        except BaseException as error:
            raise _CommandError(error) from error

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """The command; an unknown name is an error that lists similar ones."""
        import difflib

        if args and not args[0].startswith("-") and self.get_command(ctx, args[0]) is None:
            names = self.list_commands(ctx)
            near = difflib.get_close_matches(args[0], names, n=2)
            hint = (
                f"did you mean {' or '.join(near)}?" if near else f"known: {', '.join(names)}"
            )
            ctx.fail(f"no command {args[0]!r}; {hint}")
        return super().resolve_command(ctx, args)


def leave(code: int) -> NoReturn:
    """End the command with an exit code."""
    raise click.exceptions.Exit(code)


def _print_error(error: BaseException, *, as_json: bool) -> int:
    """Print the error that ended a command, unless the output is closed; return the exit code."""
    try:
        if isinstance(error, click.exceptions.NoArgsIsHelpError):
            error.show()
            return EXIT_USAGE
        if _is_output_closed(error):
            raise BrokenPipeError
        message, code = explain(error)
        if as_json:
            click.echo(json.dumps(error_row(message)))
        click.echo(f"splitbrain: {message}", err=True)
        return code
    except BrokenPipeError:
        # Python flushes its buffers at exit, and this must not fail either.
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError, ValueError):
                os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
        return EXIT_CANNOT


def _is_output_closed(error: BaseException) -> bool:
    """Whether the error means that the reader of the output has closed it.

    While click parses arguments, it turns that error into a SystemExit.
    """
    if isinstance(error, SystemExit):
        error = error.__context__ or error
    if not isinstance(error, BrokenPipeError):
        return False
    poll = select.poll()
    try:
        poll.register(sys.stdout, 0)
        return bool(poll.poll(0))
    except (OSError, ValueError):  # stdout has no file descriptor
        return False


def explain(error: BaseException) -> tuple[str, int]:
    """The message of an error for the user, and its exit code."""
    if isinstance(error, SplitbrainError):
        return error.with_notes, error.exit_code
    if isinstance(error, click.UsageError):
        command = error.ctx.command_path if error.ctx is not None else "splitbrain"
        message = " ".join(error.format_message().split()).rstrip(".")
        return f"{message} ({command} --help tells more)", EXIT_USAGE
    if isinstance(error, click.ClickException):
        return error.format_message(), EXIT_CANNOT
    if isinstance(error, KeyboardInterrupt | click.Abort):
        return "interrupted; what was recorded so far can be checked again", EXIT_CANNOT
    return tell_unforeseen(error), EXIT_CANNOT


def announce(spec: TestSpec, outside_model: Iterable[str]) -> None:
    """Print the settings of a test that is about to run."""
    faults = ", ".join(spec.nemesis)
    if spec.schedule:
        faults += f"{' and ' if faults else ''}{len(spec.schedule)} scheduled"
    sites = f" ({spec.topology})" if spec.topology else ""
    bugs = f", seeded bug: {', '.join(spec.bugs)}" if spec.bugs else ""
    click.echo(
        f"{spec.workload} on {spec.substrate}: {plural(len(spec.nodes), 'node')}{sites}, "
        f"{plural(spec.concurrency, 'worker')}, {spec.time_limit_s:g} s, "
        f"faults: {faults or 'none'}{bugs}, seed {spec.seed}"
    )
    if outside_model:
        names = ", ".join(sorted(outside_model))
        click.echo(f"outside the fault model: {names}: invalid is expected")
    for line in left_out_lines(spec):
        click.echo(line)


def aligned(rows: Sequence[Sequence[str]]) -> str:
    """A table as text, with aligned columns.

    >>> print(aligned([("arm", "p99"), ("fixed", "7 ms")]))
    arm    p99
    fixed  7 ms
    """
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    )


def _unproven_faults_text(reasons: Mapping[str, str]) -> str:
    """The faults that were not shown to take effect, by reason.

    >>> reasons = {"kill": "never came", "merge": "region 2 is whole", "pause": "never came"}
    >>> _unproven_faults_text(reasons)
    'not shown to take effect: kill, pause (never came); merge (region 2 is whole)'
    """
    faults: dict[str, list[str]] = {}
    for name, reason in reasons.items():
        faults.setdefault(reason, []).append(name)
    groups = (f"{', '.join(names)} ({reason})" for reason, names in faults.items())
    return f"not shown to take effect: {'; '.join(groups)}"


def print_finished(finished: Finished) -> None:
    """Print the result of a run and, unless it is valid, the command that repeats it."""
    click.echo(finished.sentence)
    if finished.cause:
        click.echo(f"why     {finished.cause}")
    click.echo(
        f"{finished.operations} operations in {finished.seconds:.1f} s, seed {finished.spec.seed}"
    )
    earned = finished.result.checkers.get("earned")
    stats = earned.stats if earned is not None else {}
    if finished.overlap >= _OVERLAP_MIN:
        hidden = stats.get("hidden")
        hidden_text = (
            f"; {' and '.join(hidden)} never showed behind the others" if hidden else ""
        )
        click.echo(f"faults  overlapped in {finished.overlap:.0%} of the time{hidden_text}")
    if stats.get("not_shown"):
        click.echo(f"faults  {_unproven_faults_text(stats['not_shown'])}")
    if finished.exceptions:
        first, *others = finished.exceptions
        others_text = f", and {len(others)} more" if others else ""
        click.echo(f"error   uncaught {visible(shorten(first, _EXCEPTION_MAX))}{others_text}")
    if finished.server:
        click.echo(f"server  {visible(shorten(finished.server, _EXCEPTION_MAX))}")
    click.echo(f"run     {finished.directory}")
    click.echo(f"report  {finished.report}")
    if finished.verdict != "valid":
        click.echo(f"again   {finished.again}")


def run_row(finished: Finished) -> dict[str, Any]:
    """The JSON object of one run."""
    row = result_row(
        finished.result,
        finished.sentence,
        finished.operations,
        run=str(finished.directory),
        seed=finished.spec.seed,
        seconds=finished.seconds,
    )
    return {**row, "overlap": round(finished.overlap, 3), "server": finished.server}


def tally(rows: list[dict[str, Any]], run_count: int) -> str:
    """The verdicts of several runs in one line.

    >>> tally([{"verdict": "valid"}, {"verdict": "valid"}, {"verdict": "unknown"}], 4)
    '3 of 4 runs: 2 valid, 1 unknown'
    """
    return f"{len(rows)} of {run_count} runs: {verdict_counts(row['verdict'] for row in rows)}"


def verdict_counts(verdicts: Iterable[str]) -> str:
    """How often each verdict occurs, the most frequent one first."""
    return ", ".join(f"{n} {verdict}" for verdict, n in Counter(verdicts).most_common())


def checked_row(checked: Checked) -> dict[str, Any]:
    """The JSON object of one checked path."""
    row = result_row(
        checked.result,
        checked.sentence,
        checked.operations,
        run=None if checked.spec is None else str(checked.path),
        seed=None if checked.spec is None else checked.spec.seed,
        seconds=checked.seconds,
    )
    checks = {"notes": list(checked.notes), "undecided": list(checked.result.undecided)}
    stats = checked.result.stats
    # Only files have these at the top; for a run they are in the stats of its checkers.
    checks |= {name: stats[name] for name in ("witness", "missing_writes") if name in stats}
    return {"path": str(checked.path), **row, **checks}


def result_row(
    result: Result,
    sentence: str,
    operations: int,
    *,
    run: str | None = None,
    seed: int | None = None,
    seconds: float | None = None,
) -> dict[str, Any]:
    """The JSON object of one verdict."""
    checkers = {name: msgspec.to_builtins(checker) for name, checker in result.checkers.items()}
    anomalies = [msgspec.to_builtins(anomaly) for anomaly in result.evidence]
    earned = checkers.get("earned", {}).get("stats", {})
    tried = tried_faults_of(result)
    return {
        "verdict": result.verdict,
        "summary": sentence,
        "reason": result.reason,
        "run": run,
        "seed": seed,
        "ops": operations,
        "seconds": None if seconds is None else round(seconds, 3),
        "anomalies": [{"ops": [], **anomaly} for anomaly in anomalies],
        "checkers": checkers,
        "faults": earned.get("faults", {}),
        **({"tried_faults": msgspec.to_builtins(tried)} if tried else {}),
    }


def error_row(
    message: str, *, path: str | None = None, seed: int | None = None
) -> dict[str, Any]:
    """The JSON object of an error, with the same keys as the object of a verdict."""
    row: dict[str, Any] = {"verdict": "error", "summary": message, "reason": None, "run": None}
    row |= {
        "seed": seed,
        "ops": 0,
        "seconds": None,
        "anomalies": [],
        "checkers": {},
        "faults": {},
    }
    return row if path is None else {"path": path, **row}


def combined_row(rows: list[dict[str, Any]]) -> dict[str, Any]:
    """The JSON object of several results, with the worst verdict: invalid, error, unknown, valid."""
    verdicts = [row["verdict"] for row in rows]
    verdict: str = worst(v for v in verdicts if v != "error")
    if "error" in verdicts and verdict != "invalid":
        verdict = "error"
    return {"verdict": verdict, "results": rows}


_LOG_INTERVAL_S = 10.0


def progress_text(state: Progress, rate: float) -> str:
    """The text for one progress report.

    >>> now = Progress(time_s=12.3, phase="main", ops=900, ok=880, fail=12, info=8,
    ...                faults=("partition",), crashes=0)
    >>> progress_text(now, 74.9)
    ' 12.3 s main    75 op/s  ok 880  fail 12  info 8  partition'
    """
    text = f"{state.time_s:5.1f} s {state.phase:5} {rate:4.0f} op/s"
    text += f"  ok {state.ok}  fail {state.fail}  info {state.info}"
    if state.faults:
        text += "  " + ", ".join(_with_counts(state.faults))
    if state.crashes:
        text += f"  {state.crashes} crashed"
    return text


def _with_counts(names: Sequence[str]) -> list[str]:
    """Each name once, with its count if it occurs several times.

    >>> _with_counts(["kill", "partition", "kill"])
    ['kill x2', 'partition']
    """
    return [f"{name} x{n}" if n > 1 else name for name, n in Counter(names).items()]


class LiveLine:
    """Shows each ``Progress``: rewrites one line in a terminal, else prints a line every 10 s."""

    def __init__(self, stream: TextIO = sys.stderr) -> None:
        self._stream = stream
        self._is_terminal = stream.isatty()
        self._last_rate_s = 0.0
        self._last_completed = 0
        self._rate = 0.0
        self._last_logged_s = 0.0
        self._width = 0

    def __call__(self, state: Progress) -> None:
        completed = state.ok + state.fail + state.info
        if state.time_s - self._last_rate_s >= 1.0:
            self._rate = (completed - self._last_completed) / (state.time_s - self._last_rate_s)
            self._last_rate_s, self._last_completed = state.time_s, completed
        self.show(progress_text(state, self._rate), state.time_s)

    def show(self, text: str, time_s: float) -> None:
        """Show the text for that time of the test."""
        if self._is_terminal:
            text = text[: shutil.get_terminal_size().columns - 1]
            self._write("\r" + text.ljust(self._width))
            self._width = len(text)
        elif time_s - self._last_logged_s >= _LOG_INTERVAL_S:
            self._last_logged_s = time_s
            self._write(text + "\n")

    def restart(self) -> None:
        """Reset for the next test, whose time starts from 0."""
        self.__init__(self._stream)  # type: ignore[misc]

    def clear(self) -> None:
        """Erase the line before something else is printed."""
        if self._is_terminal and self._width:
            self._write("\r" + " " * self._width + "\r")
            self._width = 0

    def _write(self, text: str) -> None:
        """Write, and stop writing after an error: a closed terminal must not end the test."""
        try:
            self._stream.write(text)
            self._stream.flush()
        except (OSError, ValueError):
            self._is_terminal, self._last_logged_s = False, float("inf")
