"""``splitbrain mark``: records a fault that the user injects during a test."""

from __future__ import annotations

import shlex
from pathlib import Path

import click

from splitbrain.commands.flags import RUN
from splitbrain.commands.help import Command
from splitbrain.commands.output import exit_with
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.errors import RequestError


@click.command(
    "mark",
    cls=Command,
    short_help="Record a fault that you cause during a running test.",
    platforms=LINUX_AND_MACOS,
    examples=(
        "splitbrain mark store/latest failover -- ./failover.sh",
        "splitbrain mark store/latest maintenance",
        "splitbrain mark store/latest maintenance --over",
    ),
)
@RUN
@click.argument("fault")
@click.argument("command", nargs=-1, metavar="[-- COMMAND ...]")
@click.option("--over", is_flag=True, help="Record that the fault has ended.")
def command(run: Path, fault: str, command: tuple[str, ...], over: bool) -> None:
    """Record a fault that you cause yourself, such as a failover, in the history of a running test.

    RUN is the test's run directory, and FAULT is a name of your choice. If you give a COMMAND,
    splitbrain runs it and records the fault as active until the command exits. Otherwise the fault
    counts as active until you run 'splitbrain mark' again with --over.
    """
    from splitbrain.runner.marks import begin, during, end

    if command and over:
        raise RequestError(
            "--over cannot be combined with a COMMAND, because the fault is recorded as "
            "ended when that command exits; remove --over"
        )
    if command:
        exit_with(during(run, fault, command))
    elif over:
        end(run, fault)
    else:
        begin(run, fault)
        # Resolve the path, because store/latest may point to another run by then.
        end_command = shlex.join(["splitbrain", "mark", str(run.resolve()), fault, "--over"])
        click.echo(
            f"recorded the start of the fault {fault}; to record its end, run {end_command}"
        )
