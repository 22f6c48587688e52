"""``splitbrain new system``: generates a working plugin for a system, and a test for it."""

from __future__ import annotations

from pathlib import Path

import click

from splitbrain.commands.help import CommandGroup
from splitbrain.env.platforms import LINUX_AND_MACOS


@click.group(
    "new",
    cls=CommandGroup,
    short_help="Generate starter files for testing your own system.",
    examples=("splitbrain new system mystore",),
)
def command() -> None:
    """Generate starter files for testing your own system."""


@command.command(
    short_help="Generate a plugin for your system, and a test for it.",
    platforms=LINUX_AND_MACOS,
    examples=(
        "splitbrain new system mystore",
        "splitbrain new system mystore --toml",
        "splitbrain new system mydb --sql --endpoints",
    ),
)
@click.argument("name")
@click.option(
    "--endpoints",
    is_flag=True,
    help="Connect to an existing cluster. Default: the test starts the nodes.",
)
@click.option(
    "--sql",
    is_flag=True,
    help="Generate a plugin for a SQL database. Default: a key-value store.",
)
@click.option(
    "--toml",
    is_flag=True,
    help="Generate splitbrain.toml for a server in any language. Default: a Python plugin.",
)
def system(name: str, endpoints: bool, sql: bool, toml: bool) -> None:
    """Generate NAME.py, a plugin that starts and connects to your system, and a test for the plugin.

    Both files work as generated, against a small bundled server. Edit the parts marked REPLACE to
    use your system instead.
    """
    from splitbrain.runner import catalog as catalogs
    from splitbrain.skeletons.writer import write_system, write_system_file

    if toml:
        if endpoints or sql:
            raise click.UsageError("--toml cannot be used with --endpoints or --sql")
        path = write_system_file(name, Path())
        click.echo(f"Wrote {path}. Edit the parts marked REPLACE, and then run:\n")
        click.echo(f"splitbrain check-client --load {path}\nsplitbrain hunt --load {path}")
        return
    files = write_system(name, Path(), catalogs.builtin(), endpoints=endpoints, sql=sql)
    width = len(str(files.test))
    click.echo(f"{files.plugin!s:{width}}  the plugin; edit the parts marked REPLACE")
    click.echo(f"{files.test}  a test for the plugin; run it with pytest {files.test}")
    click.echo(
        "\nBefore you edit the plugin, try it against the small bundled "
        f"server:\n\n{files.first}"
    )
