"""``splitbrain heal``: undoes the faults that killed runs left on this machine."""

from __future__ import annotations

import click

from splitbrain.commands.output import exit_with


@click.command("heal")
def command() -> None:
    """Undo what killed runs left on this machine; touches nothing else."""
    from splitbrain.substrates.heal import heal

    report = heal()
    for line in report.lines():
        click.echo(line)
    exit_with(4 if report.left else 0)
