"""The command-line reference, generated from the same objects as ``--help``."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import click

from scripts.reference.markdown import code_list, docstring, fenced, inline, sentence, table
from splitbrain.cli import main
from splitbrain.commands.help import COMMAND_GROUPS, Command, option_groups

INTRODUCTION = """
`splitbrain COMMAND --help` prints the same information, with the flags grouped by topic.
The [flags that several commands share](#shared-flags) are described once, at the end of this page.
"""


class Flag(NamedTuple):
    """A flag as its help shows it.

    Attributes:
        usage: the flag's spellings and its argument.
        default: the end of the help text, which states the default and the range.
    """

    name: str
    usage: str
    description: str
    default: str


def page() -> Iterator[str]:
    """Yield the blocks of the page."""
    root = click.Context(main, info_name="splitbrain")
    yield from ("# Command line", INTRODUCTION)
    rows = [
        (group, ", ".join(f"[`{name}`](#splitbrain-{name})" for name in names))
        for group, names in COMMAND_GROUPS.items()
    ]
    yield table(("Group", "Commands"), rows)
    contexts = [
        context
        for names in COMMAND_GROUPS.values()
        for name in names
        for context in _contexts(root, name)
    ]
    shared = _shared_flags(contexts)
    for context in contexts:
        yield from _section(context, shared)
    yield "## Shared flags"
    yield table(("Flag", "Description"), (_row(shared[name]) for name in sorted(shared)))


def _contexts(parent: click.Context, name: str) -> Iterator[click.Context]:
    """Yield the context of a command, and then those of its subcommands."""
    assert isinstance(parent.command, click.Group)
    command = parent.command.get_command(parent, name)
    assert command is not None
    context = click.Context(command, parent, name)
    yield context
    if isinstance(command, click.Group):
        for subcommand in command.list_commands(context):
            yield from _contexts(context, subcommand)


def _flags(context: click.Context) -> Iterator[Flag]:
    for _, options in option_groups(context.command):
        for option in options:
            if record := option.get_help_record(context):
                usage, text = record
                description, *default = re.split(
                    r"\s+(?=Default: |\[default: )", text, maxsplit=1
                )
                yield Flag(max(option.opts, key=len), usage, description, "".join(default))


def _shared_flags(contexts: list[click.Context]) -> dict[str, Flag]:
    """Return the most common meaning of each name, if several commands have it.

    The default is empty if it differs between those commands.
    """
    uses = defaultdict[Flag, list[str]](list)
    for context in contexts:
        for flag in _flags(context):
            uses[flag._replace(default="")].append(flag.default)
    return {
        flag.name: flag._replace(default=defaults[0]) if len(set(defaults)) == 1 else flag
        for flag, defaults in sorted(uses.items(), key=lambda use: len(use[1]))
        if len(defaults) > 1
    }


def _row(flag: Flag) -> tuple[str, str]:
    return f"`{flag.usage.replace('|', ',')}`", inline(f"{flag.description} {flag.default}")


def _flag_blocks(context: click.Context, shared: Mapping[str, Flag]) -> Iterator[str]:
    rows, names = [], []
    for flag in _flags(context):
        if shared.get(flag.name) == flag:
            names.append(flag.name)
        elif shared.get(flag.name) == flag._replace(default=""):
            rows.append(_row(flag._replace(description="A [shared flag](#shared-flags).")))
        else:
            rows.append(_row(flag))
    if rows:
        yield table(("Flag", "Description"), rows)
    if names:
        yield f"[Shared flags](#shared-flags): {code_list(names)}."


def _section(context: click.Context, shared: Mapping[str, Flag]) -> Iterator[str]:
    command = context.command
    assert isinstance(command, Command)
    assert context.parent is not None
    yield f"{'##' if context.parent.parent is None else '###'} {context.command_path}"
    if isinstance(command, click.Group):
        return
    yield fenced(
        "text", " ".join([context.command_path, *command.collect_usage_pieces(context)])
    )
    yield from docstring((command.help or "").replace("\b\n", ""))
    yield from _flag_blocks(context, shared)
    if command.exit_codes:
        rows = [(str(code), sentence(text)) for code, text in command.exit_codes.items()]
        yield table(("Exit code", "Meaning"), rows)
    yield fenced("sh", "\n".join(command.examples))
