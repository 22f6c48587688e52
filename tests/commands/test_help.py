"""``--help``: every command is listed, every option is described, and every example parses."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from itertools import takewhile

import click
import pytest
from click.testing import CliRunner

from splitbrain.cli import main
from splitbrain.commands.help import COMMAND_GROUPS, Command, option_groups
from splitbrain.commands.listing import KINDS
from splitbrain.runner.request import Request

UNGROUPED_OPTIONS_MAX = 5


def walk(command: click.Command, *path: str) -> Iterator[tuple[str, Command]]:
    assert isinstance(command, Command)
    yield " ".join(path), command
    if isinstance(command, click.Group):
        for name in command.list_commands(click.Context(command)):
            yield from walk(command.commands[name], *path, name)


COMMANDS = dict(walk(main))
each_command = pytest.mark.parametrize("path", COMMANDS)


def help_of(path: str) -> str:
    arguments = [*path.split(), "--help"]
    result = CliRunner().invoke(main, arguments, prog_name="splitbrain", terminal_width=78)
    assert result.exit_code == 0, result.output
    return result.stdout


def test_commands_are_grouped_with_the_main_ones_first_and_complete_summaries() -> None:
    text = help_of("")
    assert re.findall(r"^(\w[\w ]*):$", text, re.MULTILINE)[:5] == list(COMMAND_GROUPS)
    assert re.findall(r"^  (\w+)  ", text, re.MULTILINE)[:4] == [
        "sweep",
        "hunt",
        "run",
        "check",
    ]
    for command in main.commands.values():
        assert f"\n  {command.name:12}  {command.short_help}\n" in text


@each_command
def test_help_fits_in_80_columns_and_ends_with_an_example(path: str) -> None:
    lines = help_of(path).splitlines()
    assert max(map(len, lines)) <= 80
    assert lines[-1].startswith(f"  splitbrain {path}")


@each_command
def test_long_option_lists_are_grouped(path: str) -> None:
    groups = dict(option_groups(COMMANDS[path]))
    assert "Other options" not in groups
    assert len(groups.get("Options", ())) <= UNGROUPED_OPTIONS_MAX


@each_command
def test_each_option_states_its_format_and_default(path: str) -> None:
    for _, options in option_groups(COMMANDS[path]):
        for option in options:
            assert (option.help or "").endswith("."), option
            if option.is_flag:
                continue
            assert option.metavar or isinstance(option.type, click.Choice | click.Path), option
            defaults = bool(option.show_default) + (option.help or "").count("Default: ")
            assert defaults <= 1, option
            assert defaults or option.required or option.multiple, option


@pytest.mark.parametrize("name", ["sweep", "hunt", "run", "check"])
def test_the_main_commands_list_all_exit_codes(name: str) -> None:
    assert list(COMMANDS[name].exit_codes) == [0, 1, 2, 3, 4]


@pytest.mark.parametrize(
    "example", [example for command in COMMANDS.values() for example in command.examples]
)
def test_example_is_accepted_by_the_parser(example: str) -> None:
    program, *args = takewhile(lambda word: word not in ("|", ">", ">>"), shlex.split(example))
    assert program == "splitbrain"
    command: click.Command = main
    while isinstance(command, click.Group):
        command = command.commands[args.pop(0)]
    if args == ["--help"]:
        return
    parameters = command.make_context(command.name, args).params
    if command.name == "run":
        Request(parameters, dry_run=True)  # also validates the names and options


def test_list_help_names_every_kind() -> None:
    assert set(KINDS) <= set(re.findall(r"[\w-]+", main.commands["list"].help or ""))
