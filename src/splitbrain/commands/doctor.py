"""``splitbrain doctor``: shows which substrates, systems and faults this machine supports."""

from __future__ import annotations

from collections.abc import Iterator

import click

from splitbrain.commands.help import Command
from splitbrain.env.platforms import ALL_PLATFORMS, is_linux, platform_problem


@click.command(
    "doctor",
    cls=Command,
    short_help="Show which databases and faults work on this machine.",
    platforms=ALL_PLATFORMS,
    examples=("splitbrain doctor", "splitbrain doctor --details"),
)
@click.option(
    "--details",
    is_flag=True,
    help="List every package, system and fault, and explain how to enable those that are missing.",
)
def command(details: bool) -> None:
    """Show where this machine can run nodes, and which databases and faults it supports."""
    from splitbrain.runner import catalog as catalogs
    from splitbrain.runner.doctor import diagnose, summarize

    rows = diagnose(catalogs.builtin())
    if not is_linux():
        rows = [*rows, *_command_rows(click.get_current_context().find_root().command)]
    if not details:
        click.echo("\n".join(summarize(rows)))
        return
    width = max(len(row[0]) for row in rows)
    for feature, status, note in rows:
        click.echo(f"{feature:{width}}  {status:3}  {note}".rstrip())


def _command_rows(command: click.Command, name: str = "") -> Iterator[tuple[str, str, str]]:
    """Report whether this platform supports the command, or each command of a group."""
    if isinstance(command, click.Group):
        for subname, subcommand in command.commands.items():
            yield from _command_rows(subcommand, f"{name} {subname}".lstrip())
    elif isinstance(command, Command):
        problem = platform_problem(f"'splitbrain {name}'", command.platforms)
        yield (f"command {name}", "no" if problem else "yes", problem or "")
