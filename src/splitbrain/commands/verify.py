"""``splitbrain verify``: decides whether the bug of a finding is still present."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from splitbrain.commands import completers
from splitbrain.commands.flags import JSON, MINUTES, STORE, NumberRange
from splitbrain.commands.help import Command
from splitbrain.commands.output import EXIT_CANNOT, EXIT_USAGE, LiveScreen, exit_with, explain
from splitbrain.env.platforms import LINUX_AND_MACOS, require_platform
from splitbrain.errors import SplitbrainError
from splitbrain.results.text import visible

_EXIT_CODES: Final = {"gone": 0, "present": 1, "unknown": 3}
_SKIP, _ABORT = 125, 128
"""The exit codes with which ``git bisect run`` skips a commit, and ends the bisection."""
_BISECT_CONFIDENCE: Final = 0.99
"""One wrong step misleads a whole bisection, and 16 commits take four steps."""


class _BisectError(SplitbrainError):
    """An error with an exit code that git does not mistake for a bad commit."""

    def __init__(self, message: str, exit_code: int) -> None:
        super().__init__(message)
        self.exit_code = exit_code


@contextmanager
def _exit_codes_for_git() -> Iterator[None]:
    from splitbrain.campaigns.verify.stored import BrokenBuild

    try:
        require_platform("'splitbrain verify'", LINUX_AND_MACOS)
        yield
    except click.exceptions.Exit:
        raise
    except BaseException as error:
        message, code = explain(error)
        is_malformed = code == EXIT_USAGE and not isinstance(error, BrokenBuild)
        aborts = is_malformed or isinstance(error, KeyboardInterrupt)
        raise _BisectError(message, _ABORT if aborts else _SKIP) from error


class _VerifyCommand(Command):
    """Applies ``--bisect`` to all errors, including those in the command line."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--bisect" not in args:
            return super().parse_args(ctx, args)
        with _exit_codes_for_git():
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        if not ctx.params["bisect"]:
            return super().invoke(ctx)
        with _exit_codes_for_git():
            return super().invoke(ctx)


class _Screen(LiveScreen):
    def __init__(self, *, as_json: bool) -> None:
        super().__init__(as_json=as_json)
        self._start_s = time.monotonic()

    def note(self, text: str) -> None:
        self.live.print(f"note: {visible(text)}")

    def progress(self, text: str) -> None:
        elapsed_s = time.monotonic() - self._start_s
        self.live.show(f"{int(elapsed_s) // 60:3}:{int(elapsed_s) % 60:02}  {text}", elapsed_s)


@click.command(
    "verify",
    cls=_VerifyCommand,
    short_help="Decide whether a finding is still present.",
    platforms=LINUX_AND_MACOS,
    exit_codes={
        0: "Gone: enough runs have passed.",
        1: "Present: a run showed the finding.",
        2: "The command line or an input file is malformed.",
        3: "Cannot tell: the runs are inconclusive.",
        4: "The test could not run.",
        _SKIP: "With --bisect: cannot tell, or this build does not run.",
        _ABORT: "With --bisect: the request is malformed, or was interrupted.",
    },
    groups={
        "Build": ("--option", "--load", "--old", "--old-load"),
        "Test": ("--kind", "--original"),
        "Decision": ("--confidence", "--minutes", "--runs"),
        "Output": ("--bisect", "--results-dir", "--json"),
    },
    examples=(
        "splitbrain verify store/latest",
        "splitbrain verify store/latest -o binaries=build/new --old binaries=build/old",
        "splitbrain verify store/latest --bisect",
    ),
)
@click.argument("finding", shell_complete=completers.files)
@click.option(
    "--option",
    "-o",
    "options",
    metavar="NAME=VALUE",
    multiple=True,
    shell_complete=completers.options,
    help="Change an option of the test, such as binaries=DIR for another build. Repeatable.",
)
@click.option(
    "--load",
    metavar="FILE",
    multiple=True,
    shell_complete=completers.files,
    help="System file or plugin to load instead of those that the run used. Repeatable.",
)
@click.option(
    "--old",
    metavar="NAME=VALUE",
    multiple=True,
    shell_complete=completers.options,
    help="Option that selects a build with the bug, such as binaries=DIR. The two builds then run "
    "alternately, and the old one supplies the failure rate. Repeatable.",
)
@click.option(
    "--old-load",
    metavar="FILE",
    multiple=True,
    shell_complete=completers.files,
    help="System file or plugin of a build with the bug, which is used as with --old. Repeatable.",
)
@click.option(
    "--kind",
    metavar="KIND",
    default="",
    help="Kind of anomaly that selects one of a run's findings, such as stale-read. Default: the "
    "most harmful finding.",
)
@click.option(
    "--original",
    is_flag=True,
    help="Repeat only the complete test, even if FINDING has been shrunk or is a shrunk run.",
)
@click.option(
    "--confidence",
    type=NumberRange(min=0.5, max=0.9999),
    metavar="P",
    help="Confidence with which the finding must be gone. Default: 0.95, or 0.99 with --bisect.",
)
@click.option(
    "--minutes",
    type=MINUTES,
    metavar="MINUTES",
    default=30,
    show_default=True,
    help="Time after which no further run starts. Accepts units, as in 90s or 5m.",
)
@click.option(
    "--runs",
    type=click.IntRange(min=1),
    metavar="N",
    help="Continue until at least this many runs have failed or passed, to measure the failure "
    "rate. Default: 1, or up to 20 for a simulation whose rate is unknown.",
)
@click.option(
    "--bisect", is_flag=True, help="Use the exit codes of 'git bisect run': 0, 1, 125 and 128."
)
@STORE
@JSON
def command(
    finding: str,
    options: tuple[str, ...],
    load: tuple[str, ...],
    old: tuple[str, ...],
    old_load: tuple[str, ...],
    kind: str,
    original: bool,
    confidence: float | None,
    minutes: float,
    runs: int | None,
    bisect: bool,
    store: Path,
    as_json: bool,
) -> None:
    """Repeat the test of FINDING until it fails in the same way, or has passed often enough.

    FINDING is the ID that a hunt or pytest --splitbrain-sweep printed, or the directory of a failed
    run, a sweep or a sweep's attempt. The test uses the system's files as they are now, unless you
    select another build.

    One failure shows that the bug is present. How many passes show that it is gone depends on how
    often the test failed with the bug, so verify before the fix as well as after it. Runs that are
    unknown or show another finding count neither way.

    This executes the plugins and commands that FINDING names, so verify only directories that you
    trust.
    """
    from splitbrain.campaigns.verify.stored import BuildChoice, VerifyRequest, verify
    from splitbrain.results.findings.confidence import CONFIDENCE
    from splitbrain.results.findings.verification import verification_text

    request = VerifyRequest(
        finding=finding,
        store=store,
        kind=kind,
        new=BuildChoice(options, load),
        old=BuildChoice(old, old_load) if old or old_load else None,
        confidence=confidence or (_BISECT_CONFIDENCE if bisect else CONFIDENCE),
        seconds=60 * minutes,
        runs_min=runs or 0,
        uses_shrunk=not original,
    )
    screen = _Screen(as_json=as_json)
    try:
        output = verify(request, screen)
    finally:
        screen.live.clear()
    click.echo(msgspec.json.encode(output) if as_json else verification_text(output))
    if bisect and output.verdict == "unknown":
        exit_with(_ABORT if output.reason == "interrupted" else _SKIP)
    exit_with(EXIT_CANNOT if output.reason == "error" else _EXIT_CODES[output.verdict])
