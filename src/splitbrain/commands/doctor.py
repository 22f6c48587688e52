"""``splitbrain doctor``: shows which substrates, systems and faults this machine supports."""

from __future__ import annotations

import click

from splitbrain.commands.help import Command


@click.command(
    "doctor",
    cls=Command,
    short_help="Show which databases and faults work on this machine.",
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
    if not details:
        click.echo("\n".join(summarize(rows)))
        return
    width = max(len(row[0]) for row in rows)
    for feature, status, note in rows:
        click.echo(f"{feature:{width}}  {status:3}  {note}".rstrip())
