"""Adapters for released command-line classes whose signatures have changed."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from typing import Any

import click

from splitbrain import cli


class Group(cli.Group):
    """A root command that imports its subcommands on demand.

    ``modules`` maps each command's name to a module that has an attribute of that name.
    """

    def __init__(
        self, *arguments: Any, modules: Mapping[str, str] = {}, **keywords: Any
    ) -> None:
        keywords.setdefault("examples", ())
        super().__init__(*arguments, **keywords)
        self._modules = modules

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*self.commands, *self._modules})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in self._modules and cmd_name not in self.commands:
            self.add_command(getattr(import_module(self._modules[cmd_name]), cmd_name))
        return super().get_command(ctx, cmd_name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args:
            self.get_command(
                ctx, args[0]
            )  # the base class rejects commands that are not loaded
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List this group's commands, instead of splitbrain's own."""
        click.Group.format_commands(self, ctx, formatter)
