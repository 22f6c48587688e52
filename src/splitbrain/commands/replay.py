"""``splitbrain replay``: repeats a stored run and compares the two histories."""

from __future__ import annotations

from pathlib import Path

import click
import msgspec

from splitbrain.commands.flags import JSON, LOAD, RUN, STORE
from splitbrain.commands.output import exit_with, print_finished
from splitbrain.results.text import plural


@click.command("replay")
@RUN
@STORE
@LOAD
@JSON
def command(run: Path, store: Path, load: tuple[str, ...], as_json: bool) -> None:
    """Repeat RUN, and compare.

    A simulated run must give the same history, byte for byte, or the first other event is shown.
    On real nodes the same faults and operations come again, and the verdicts are compared.

    Exit code: 0 the same; 1 different.
    """
    from splitbrain.campaigns.replay import replay, stored_catalog

    replayed = replay(run, stored_catalog(run, load), store)
    difference = replayed.difference
    if as_json:
        click.echo(msgspec.json.encode(replayed.output))
    elif replayed.finished is not None:
        print_finished(replayed.finished)
        click.echo(f"before  {replayed.before}\nnow     {replayed.now}")
    elif difference is None:
        more = f" ({replayed.partial})" if replayed.partial else ""
        click.echo(f"the same history: {plural(replayed.events, 'event')}, byte for byte{more}")
    else:
        click.echo(f"event {difference.index} differs; all before it are the same")
        click.echo(f"stored  {difference.stored or 'no further event'}")
        click.echo(f"now     {difference.repeated or 'no further event'}")
        click.echo(f"why     {difference.why}")
    exit_with(0 if replayed.outcome == "same" else 1)
