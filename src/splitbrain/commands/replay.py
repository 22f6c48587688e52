"""``splitbrain replay``: repeats a stored run and compares the two histories."""

from __future__ import annotations

from pathlib import Path

import click
import msgspec

from splitbrain.commands.flags import JSON, LOAD, RUN, STORE
from splitbrain.commands.help import Command
from splitbrain.commands.output import exit_with, print_finished
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.results.text import plural


@click.command(
    "replay",
    cls=Command,
    short_help="Repeat a stored run and compare the results.",
    platforms=LINUX_AND_MACOS,
    exit_codes={0: "The replay matches the stored run.", 1: "The replay differs."},
    examples=("splitbrain replay store/latest", "splitbrain replay store/latest --pdb n2@3.07"),
)
@RUN
@click.option(
    "--pdb",
    metavar="NODE@SECONDS",
    help="Stop in the Python debugger at the first line of your code that this node runs at or "
    "after this time. Requires a simulated run of a Python program. Default: do not stop.",
)
@STORE
@LOAD
@JSON
def command(
    run: Path, pdb: str | None, store: Path, load: tuple[str, ...], as_json: bool
) -> None:
    """Repeat the stored run in the directory RUN, and compare the results.

    Replaying a simulated run must produce exactly the stored history. If the two histories differ,
    the first differing event is shown. For a run on real nodes, the same faults and operations are
    replayed, and only the verdicts are compared.
    """
    from splitbrain.campaigns.replay import replay, stored_catalog
    from splitbrain.results.stored_sweeps import reject_sweep

    if as_json and pdb is not None:
        raise click.UsageError(
            "--pdb cannot be combined with --json, because both use standard output"
        )
    reject_sweep(run, "replay")
    replayed = replay(run, stored_catalog(run, load), store, pdb)
    difference = replayed.difference
    if as_json:
        click.echo(msgspec.json.encode(replayed.output))
    elif replayed.finished is not None:
        print_finished(replayed.finished)
        click.echo(f"before  {replayed.before}\nnow     {replayed.now}")
    elif difference is None:
        more = f" ({replayed.partial})" if replayed.partial else ""
        extent = "except for the wording of messages" if replayed.reworded else "byte for byte"
        click.echo(
            "the replayed history is identical to the stored one: "
            f"{plural(replayed.events, 'event')}, {extent}{more}"
        )
    else:
        click.echo(
            f"the stored and replayed histories first differ at event {difference.index}"
        )
        click.echo(f"stored  {difference.stored or '(end of history)'}")
        click.echo(f"now     {difference.repeated or '(end of history)'}")
        click.echo(f"cause   {difference.why}")
    exit_with(0 if replayed.outcome == "same" else 1)
