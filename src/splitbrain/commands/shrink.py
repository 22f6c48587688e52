"""``splitbrain shrink``: searches for a smaller test that reproduces a run's anomaly."""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from splitbrain.commands.flags import JSON, LOAD, MINUTES, RUN, STORE
from splitbrain.commands.help import Command
from splitbrain.commands.output import LiveLine, exit_with, print_finished, run_row, shrunk_text
from splitbrain.env.platforms import LINUX_AND_MACOS
from splitbrain.results.text import plural

if TYPE_CHECKING:
    from splitbrain.results.hunts import Shrunk


@click.command(
    "shrink",
    cls=Command,
    short_help="Reduce a failing run to a minimal test.",
    platforms=LINUX_AND_MACOS,
    exit_codes={0: "The anomaly was reproduced.", 4: "The anomaly could not be reproduced."},
    groups={
        "Search": ("--minutes", "--attempts", "--kind", "--load"),
        "Output": ("--results-dir", "--json"),
    },
    examples=("splitbrain shrink store/latest --minutes 2",),
)
@RUN
@click.option(
    "--minutes",
    type=MINUTES,
    metavar="MINUTES",
    default=5,
    show_default=True,
    help="Time limit for the search: CPU time for a simulated run, which takes longer on a busy "
    "machine, and wall-clock time on real nodes. Accepts units, as in 90s or 5m.",
)
@click.option(
    "--attempts",
    type=click.IntRange(min=1),
    metavar="N",
    default=5,
    show_default=True,
    help="On real nodes, the maximum number of runs of each candidate test, and the number of runs "
    "that measure the failure rate.",
)
@click.option(
    "--kind",
    metavar="KIND",
    default="",
    help="Kind of anomaly that the smaller test must have, such as stale-read. Default: the most "
    "harmful kind in the run.",
)
@STORE
@LOAD
@JSON
def command(
    run: Path,
    minutes: float,
    attempts: int,
    kind: str,
    store: Path,
    load: tuple[str, ...],
    as_json: bool,
) -> None:
    """Search for a smaller test that produces the same anomaly as the run in the directory RUN.

    The search removes as many faults, nodes, clients and operations as it can. It then writes a
    report of the smaller test, and a pytest file that reproduces the anomaly.

    On real nodes, a failure often depends on timing. If the recorded faults and operations do not
    reproduce it reliably, the search shrinks the run's configuration instead. The result is then a
    short command and its failure rate.
    """
    from splitbrain.campaigns.shrink.stored import shrink_run
    from splitbrain.results.stored_sweeps import reject_sweep

    reject_sweep(run, "shrink")
    live = LiveLine(sys.stderr)
    start_s = time.monotonic()

    def progress(best: Shrunk | None) -> None:
        text = "repeating the run"
        if best is not None:
            text = f"{plural(best.tries, 'test')}: {shrunk_text(best)}"
        live.show(text, time.monotonic() - start_s)

    result = shrink_run(
        run, load, store, seconds=60 * minutes, attempts=attempts, progress=progress, kind=kind
    )
    live.clear()
    shrunk = result.shrunk
    is_real = not shrunk.spec.is_simulated  # then the returned run has reproduced the anomaly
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
        click.echo(f"shrunk  to {shrunk_text(shrunk)} after {plural(shrunk.tries, 'test')}")
        if is_real and result.tried:
            click.echo(f"fails   in {result.failed} of {plural(result.tried, 'run')}")
        click.echo(f"test    {result.test}")
    exit_with(0 if result.failed or is_real else 4)
