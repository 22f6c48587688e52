"""The ``splitbrain`` command group, which loads the modules of ``commands`` when they are needed.

Each error becomes one line on stderr and an exit code, never a traceback: Python exits with 1 after an
uncaught exception, and 1 means *invalid* here.
"""

from __future__ import annotations

import contextlib
import difflib
import json
import os
import select
import sys
from collections import UserDict
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from typing import Any

import click

import splitbrain
from splitbrain.commands.output import EXIT_CANNOT, EXIT_USAGE, error_row, explain

_NAMES = (
    "check", "compare", "demo", "doctor", "drill", "edge", "experiment", "export", "heal", "hunt",
    "image", "kubernetes", "mark", "new", "prune", "replay", "report", "run", "selftest", "serve",
    "shrink", "trends", "up",
)  # fmt: skip
_MODULES = {name: name for name in _NAMES} | {"list": "listing"}
"""For each command, its module in ``splitbrain.commands``."""


class _LazyCommands(UserDict[str, Any]):
    """Commands by name.  An entry that is the name of a module is imported when it is read."""

    def __getitem__(self, name: str) -> Any:
        entry = self.data[name]
        if isinstance(entry, str):
            return import_module(f"splitbrain.commands.{entry}").command
        return entry


class _CommandError(Exception):
    """Wraps an exception of a command, which click would otherwise print itself, and exit with 1."""

    def __init__(self, error: BaseException) -> None:
        super().__init__()
        self.error = error


class Group(click.Group):
    """The root command, which turns every error into one line and an exit code."""

    def main(
        self,
        args: Sequence[str] | None = None,
        prog_name: str | None = None,
        complete_var: str | None = None,
        standalone_mode: bool = True,
        **extra: Any,
    ) -> Any:
        """Run the command line and end with its exit code.

        Only ``exit_with`` chooses that code: ``sys.exit`` in a plugin is an error, not a verdict.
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
        if args and not args[0].startswith("-") and self.get_command(ctx, args[0]) is None:
            names = self.list_commands(ctx)
            near = difflib.get_close_matches(args[0], names, n=2)
            hint = (
                f"did you mean {' or '.join(near)}?" if near else f"known: {', '.join(names)}"
            )
            ctx.fail(f"no command {args[0]!r}; {hint}")
        return super().resolve_command(ctx, args)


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


@click.group(
    cls=Group,
    commands=_LazyCommands(_MODULES),
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(splitbrain.__version__, prog_name="splitbrain")
def main() -> None:
    """Does a distributed system keep its promises when networks split and nodes die?"""
