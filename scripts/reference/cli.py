"""The command-line reference, generated from the same objects as ``--help``."""

from __future__ import annotations

from collections.abc import Iterator

import click

from scripts.reference.markdown import docstring, fenced, inline, sentence, table
from splitbrain.cli import main
from splitbrain.commands.help import COMMAND_GROUPS, Command, option_groups


def page() -> Iterator[str]:
    """Yield the blocks of the page."""
    root = click.Context(main, info_name="splitbrain")
    commands = {name: _subcommand(root, name) for name in main.list_commands(root)}
    yield "# Command line"
    yield "`splitbrain COMMAND --help` prints the same information."
    rows = [
        (
            group,
            f"[`{name}`](#splitbrain-{name})",
            inline(commands[name].get_short_help_str(200)),
        )
        for group, names in COMMAND_GROUPS.items()
        for name in names
    ]
    yield table(("Group", "Command", "Purpose"), rows)
    for names in COMMAND_GROUPS.values():
        for name in names:
            yield from _section(click.Context(commands[name], root, name))


def _subcommand(context: click.Context, name: str) -> Command:
    assert isinstance(context.command, click.Group)
    command = context.command.get_command(context, name)
    assert isinstance(command, Command)
    return command


def _section(context: click.Context) -> Iterator[str]:
    command = context.command
    assert isinstance(command, Command)
    assert context.parent is not None
    yield f"{'##' if context.parent.parent is None else '###'} {context.command_path}"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from _section(click.Context(_subcommand(context, name), context, name))
        return
    yield fenced(
        "text", " ".join([context.command_path, *command.collect_usage_pieces(context)])
    )
    yield from docstring((command.help or "").replace("\b\n", ""))
    for heading, options in option_groups(command):
        records = filter(None, (option.get_help_record(context) for option in options))
        rows = [(f"`{flags.replace('|', ',')}`", inline(text)) for flags, text in records]
        yield table((heading, "Description"), rows)
    if command.exit_codes:
        rows = [(str(code), sentence(text)) for code, text in command.exit_codes.items()]
        yield table(("Exit code", "Meaning"), rows)
    yield fenced("sh", "\n".join(command.examples))
