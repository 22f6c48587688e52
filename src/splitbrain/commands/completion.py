"""``splitbrain completion``: prints the script that enables tab completion in a shell."""

from __future__ import annotations

import click

from splitbrain.commands.help import Command
from splitbrain.env.platforms import ALL_PLATFORMS

COMPLETE_VARIABLE = "_SPLITBRAIN_COMPLETE"
"""The environment variable in which a completion script asks for candidates."""


@click.command(
    "completion",
    cls=Command,
    short_help="Print the tab completion script for bash, zsh or fish.",
    platforms=ALL_PLATFORMS,
    examples=(
        "splitbrain completion bash >> ~/.bashrc",
        "splitbrain completion zsh >> ~/.zshrc",
        "splitbrain completion fish > ~/.config/fish/completions/splitbrain.fish",
    ),
)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def command(context: click.Context, shell: str) -> None:
    """Print the script that enables tab completion in a shell.

    The script completes commands, flags, paths, and the names of bundled workloads, systems, faults
    and options. Add the script to your shell's startup file, and open a new shell. In zsh, place it
    after the call to compinit.
    """
    from splitbrain.commands.shells import respond

    click.echo(respond(context.find_root().command, COMPLETE_VARIABLE, f"{shell}_source"))
