"""Released parts of the command line whose successors have another signature."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from typing import Any

import click

from splitbrain import cli


class Group(cli.Group):
    """A root command that loads each command of ``modules`` from the attribute of the same name."""

    def __init__(
        self, *arguments: Any, modules: Mapping[str, str] = {}, **keywords: Any
    ) -> None:
        super().__init__(*arguments, **keywords)
        self._modules = modules

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*self.commands, *self._modules})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in self._modules and cmd_name not in self.commands:
            self.add_command(getattr(import_module(self._modules[cmd_name]), cmd_name))
        return super().get_command(ctx, cmd_name)
