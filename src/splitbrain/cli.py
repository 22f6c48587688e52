"""The root ``splitbrain`` command, which imports the modules in ``commands`` on demand.

Every error is printed as one line on stderr and mapped to an exit code. No exception may escape,
because Python would then exit with status 1, which means *invalid*.
"""

from __future__ import annotations

import contextlib
import difflib
import errno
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

from splitbrain.commands.completion import COMPLETE_VARIABLE
from splitbrain.commands.help import COMMAND_GROUPS, CommandGroup
from splitbrain.commands.output import EXIT_CANNOT, EXIT_USAGE, error_row, explain
from splitbrain.env.platforms import is_linux

_LISTED = [name for names in COMMAND_GROUPS.values() for name in names]
_MODULES = {name: name for name in _LISTED} | {
    "check-client": "check_client",
    "list": "listing",
    "pytest": "pytest_command",
    "operator": "kubernetes",
}
"""Maps each command to its module in ``splitbrain.commands``."""

_NO_ARGUMENTS = getattr(click.exceptions, "NoArgsIsHelpError", ())
"""The error for a command without arguments. click 8.1 has none, and prints the help itself."""


class _LazyCommands(UserDict[str, Any]):
    """Commands by name. An entry that is a module name is imported on access."""

    def __getitem__(self, name: str) -> Any:
        entry = self.data[name]
        if isinstance(entry, str):
            return import_module(f"splitbrain.commands.{entry}").command
        return entry


class _CommandError(Exception):
    """Hides a command's exception from click, which would print it and exit with status 1."""

    def __init__(self, error: BaseException) -> None:
        super().__init__()
        self.error = error


class Group(CommandGroup):
    """The root command, which turns every error into one line and an exit code."""

    def main(
        self,
        args: Sequence[str] | None = None,
        prog_name: str | None = None,
        complete_var: str | None = None,
        standalone_mode: bool = True,
        **extra: Any,
    ) -> Any:
        """Run the command line and exit with its exit code.

        Only ``exit_with`` sets that code. A plugin that calls ``sys.exit`` causes an error, not a
        verdict.
        """
        run: Callable[[], Any] = partial(
            super().main, args, prog_name, complete_var, standalone_mode=False, **extra
        )
        if instruction := os.environ.get(COMPLETE_VARIABLE):
            run = partial(self._complete, instruction)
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
        except BaseException as error:  # noqa: BLE001 - raised by click before the command started
            code = _print_error(error, as_json=as_json)
        sys.exit(code or 0)  # noqa: TID251 - the only place where the command line exits

    def _complete(self, instruction: str) -> None:
        """Respond to a request from a shell's completion script."""
        from splitbrain.commands.shells import respond

        click.echo(respond(self, COMPLETE_VARIABLE, instruction))

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands under their headings, with all summaries in the same column."""
        width = max(map(len, _LISTED))
        for heading, names in COMMAND_GROUPS.items():
            with formatter.section(heading):
                formatter.write_dl(
                    [
                        (name.ljust(width), self.commands[name].short_help or "")
                        for name in names
                    ]
                )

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
        """Look up a command, and suggest similar names if it does not exist."""
        is_unknown = args and not args[0].startswith("-") and args[0] not in self.commands
        if is_unknown and not ctx.resilient_parsing:
            names = self.list_commands(ctx)
            near = difflib.get_close_matches(args[0], names, n=2)
            hint = (
                f"did you mean {' or '.join(near)}?"
                if near
                else f"choose from {', '.join(names)}"
            )
            ctx.fail(f"unknown command {args[0]!r}; {hint}")
        return super().resolve_command(ctx, args)


def _print_error(error: BaseException, *, as_json: bool) -> int:
    """Print the error that ended a command, unless stdout is closed. Return the exit code."""
    try:
        if isinstance(error, click.UsageError) and isinstance(error, _NO_ARGUMENTS):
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
        # Python flushes both streams at exit. Redirect them so that the flush cannot fail.
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError, ValueError):
                os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
        return EXIT_CANNOT


def _is_output_closed(error: BaseException) -> bool:
    """Return whether the error was caused by the reader closing stdout.

    If that happens during argument parsing, click converts the error to a SystemExit.
    """
    if isinstance(error, SystemExit):
        error = error.__context__ or error
    if not is_linux():  # poll is unreliable on macOS, and missing on Windows
        if isinstance(error, OSError) and error.errno == errno.EINVAL:
            return _cannot_print()  # Windows reports a closed pipe in this way
        return isinstance(error, BrokenPipeError)
    if not isinstance(error, BrokenPipeError):
        return False
    poll = select.poll()
    try:
        poll.register(sys.stdout, 0)
        return bool(poll.poll(0))
    except (OSError, ValueError):  # stdout has no file descriptor
        return False


def _cannot_print() -> bool:
    try:
        click.echo()
    except OSError:
        return True
    return False


def _print_version(ctx: click.Context, _option: click.Parameter, is_given: bool) -> None:
    if is_given and not ctx.resilient_parsing:
        from splitbrain.version import full_version  # it may run git

        click.echo(f"splitbrain, version {full_version()}")
        ctx.exit()


@click.group(
    cls=Group,
    commands=_LazyCommands(_MODULES),
    examples=(
        "splitbrain demo",
        "splitbrain hunt --system etcd",
        "splitbrain run register --on sim --nemesis partition --time-limit 20",
        "splitbrain sweep --help",
    ),
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Show the version and exit.",
)
def main() -> None:
    """Find the bugs that appear only when a process crashes, a reply is lost or the network fails.

    For an application, 'sweep' repeats one of your tests with a fault at each call to a database, a
    queue or another service. For a database or a replicated service, 'hunt' and 'run' inject faults
    while clients use it, and check the recorded history for consistency violations.
    """
