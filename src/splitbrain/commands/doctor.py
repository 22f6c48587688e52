"""``splitbrain doctor``: prints a table of what this machine supports."""

from __future__ import annotations

import click


@click.command("doctor")
def command() -> None:
    """Show what this machine supports, and how to get the rest."""
    from splitbrain.runner import catalog as catalogs
    from splitbrain.runner.doctor import diagnose

    rows = diagnose(catalogs.builtin())
    width = max(len(row[0]) for row in rows)
    for feature, answer, details in rows:
        click.echo(f"{feature:{width}}  {answer:3}  {details}".rstrip())
