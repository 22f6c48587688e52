"""``splitbrain new system``: writes a plugin for a system and a test of it, both ready to run."""

from __future__ import annotations

from pathlib import Path

import click


@click.group("new")
def command() -> None:
    """Create files to start from."""


@command.command()
@click.argument("name")
@click.option(
    "--endpoints",
    is_flag=True,
    help="The system runs already. Default: the test starts its nodes.",
)
@click.option(
    "--sql", is_flag=True, help="The system speaks SQL. Default: it has keys and values."
)
def system(name: str, endpoints: bool, sql: bool) -> None:
    """Write NAME.py, which starts your system and talks to it, and a test of it.

    Both work at once, with a small server that comes with splitbrain; put yours in its place.
    """
    from splitbrain.runner import catalog as catalogs
    from splitbrain.skeletons.writer import write_system

    files = write_system(name, Path(), catalogs.builtin(), endpoints=endpoints, sql=sql)
    width = len(str(files.test))
    click.echo(f"{files.plugin!s:{width}}  your system: put yours in where it says REPLACE")
    click.echo(f"{files.test}  its test: pytest {files.test}")
    click.echo(
        f"\nTry it as it is, on a small server that comes with splitbrain:\n\n{files.first}"
    )
