"""``splitbrain heal``: undoes the faults left behind by runs that were killed."""

from __future__ import annotations

import click

from splitbrain.commands.help import Command
from splitbrain.commands.output import exit_with


@click.command(
    "heal",
    cls=Command,
    short_help="Undo the faults left behind by runs that were killed.",
    exit_codes={0: "Nothing is left to undo.", 4: "Some changes could not be undone."},
    examples=("splitbrain heal",),
)
def command() -> None:
    """Undo the faults and other changes left by runs that were killed on this machine.

    This command undoes only changes that splitbrain made, and does not affect tests that are still
    running. It also cleans up the SSH hosts and Kubernetes clusters that those runs used.
    """
    from splitbrain.substrates.heal import heal

    report = heal()
    for line in report.lines():
        click.echo(line)
    exit_with(4 if report.left else 0)
