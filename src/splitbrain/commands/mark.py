"""``splitbrain mark``: records a fault that the user injects during a test."""

from __future__ import annotations

import shlex
from pathlib import Path

import click

from splitbrain.commands.flags import RUN
from splitbrain.commands.output import exit_with
from splitbrain.errors import RequestError


@click.command("mark")
@RUN
@click.argument("fault")
@click.argument("command", nargs=-1, metavar="[-- COMMAND ...]")
@click.option("--over", is_flag=True, help="The fault has ended.")
def command(run: Path, fault: str, command: tuple[str, ...], over: bool) -> None:
    """Record a FAULT that you cause yourself, such as failover, in a running test.

    It lasts as long as COMMAND runs, or until you end it with --over.
    """
    from splitbrain.runner.marks import begin, during, end

    if command and over:
        raise RequestError("a command ends its mark by itself; leave --over out")
    if command:
        exit_with(during(run, fault, command))
    elif over:
        end(run, fault)
    else:
        begin(run, fault)
        # With the resolved path, as store/latest may be another run by then.
        again = shlex.join(["splitbrain", "mark", str(run.resolve()), fault, "--over"])
        click.echo(f"{fault} is marked; when it is over: {again}")
