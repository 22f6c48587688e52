"""The commands ``shrink`` and ``replay``: their options, and what they print."""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from splitbrain.commands.output import (
    JSON,
    LOAD,
    POSITIVE,
    STORE,
    LiveLine,
    leave,
    print_finished,
    run_row,
)
from splitbrain.results.text import plural

if TYPE_CHECKING:
    from splitbrain.results.hunts import Shrunk

RUN = click.argument("run", metavar="RUN", type=click.Path(path_type=Path))


@click.command()
@RUN
@click.option(
    "--minutes",
    type=POSITIVE,
    default=5.0,
    show_default=True,
    help="Time limit: of processor time if the run was simulated.",
)
@click.option(
    "--attempts",
    type=click.IntRange(min=1),
    default=5,
    show_default=True,
    help="On real nodes: how often each test is run at most.",
)
@STORE
@LOAD
@JSON
def shrink(
    run: Path, minutes: float, attempts: int, store: Path, load: tuple[str, ...], as_json: bool
) -> None:
    """Look for a smaller test that ends in the same anomaly as RUN.

    It has fewer faults, nodes, clients and operations, its own report, and a pytest file.

    Exit code: 0 if the anomaly came again; 4 if not.
    """
    from splitbrain.campaigns.shrink.execution import shrink_run

    live = LiveLine(sys.stderr)

    start_s = time.monotonic()

    def progress(best: Shrunk | None) -> None:
        text = "repeating the run"
        if best is not None:
            text = f"{plural(best.tries, 'test')}: {size_text(best)}"
        live.show(text, time.monotonic() - start_s)

    result = shrink_run(
        run, load, store, seconds=60 * minutes, attempts=attempts, progress=progress
    )
    live.clear()
    shrunk = result.shrunk
    if as_json:
        row = {
            **run_row(result.finished),
            "faults_left": shrunk.faults,
            "nodes": shrunk.nodes,
            "tests": shrunk.tries,
            "failed": result.failed,
            "tried": result.tried,
            "test": str(result.test),
        }
        click.echo(json.dumps(row))
    else:
        print_finished(result.finished)
        click.echo(f"size    {size_text(shrunk)} ({plural(shrunk.tries, 'test')} to find it)")
        if shrunk.spec.substrate != "sim":
            click.echo(f"fails   in {result.failed} of {plural(result.tried, 'run')}")
        click.echo(f"test    {result.test}")
    leave(0 if result.failed else 4)


def size_text(shrunk: Shrunk) -> str:
    """The numbers of faults, nodes and operations of a shrunk test."""
    parts = (
        plural(shrunk.faults, "fault"),
        plural(shrunk.nodes, "node"),
        plural(shrunk.operations, "operation"),
    )
    return ", ".join(parts)


@click.command()
@RUN
@STORE
@LOAD
@JSON
def replay(run: Path, store: Path, load: tuple[str, ...], as_json: bool) -> None:
    """Repeat RUN, and compare.

    A simulated run must give the same history, byte for byte, or the first other event is shown.
    On real nodes the same faults and operations come again, and the verdicts are compared.

    Exit code: 0 the same; 1 different.
    """
    from splitbrain.campaigns.replay import replay as repeat
    from splitbrain.campaigns.replay import stored_catalog

    replayed = repeat(run, stored_catalog(run, load), store)
    if as_json:
        click.echo(msgspec.json.encode(replayed.output))
        leave(0 if replayed.outcome == "same" else 1)
    difference = replayed.difference
    if replayed.finished is not None:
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
    leave(0 if replayed.outcome == "same" else 1)
