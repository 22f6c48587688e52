"""``splitbrain report``: regenerates the HTML report of a stored run."""

from __future__ import annotations

from pathlib import Path

import click

from splitbrain.commands.flags import LOAD, reject_overwrite
from splitbrain.commands.help import Command
from splitbrain.env.platforms import ALL_PLATFORMS


@click.command(
    "report",
    cls=Command,
    short_help="Regenerate the HTML report of a stored run.",
    platforms=ALL_PLATFORMS,
    examples=("splitbrain report store/latest --output report.html",),
)
@click.argument("run_directory", metavar="RUN", type=click.Path(path_type=Path))
@click.option(
    "--output",
    "-o",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="File to write. Default: RUN/report.html.",
)
@LOAD
def command(run_directory: Path, output: Path | None, load: tuple[str, ...]) -> None:
    """Regenerate the HTML report of the run in the directory RUN, using its stored verdict.

    RUN can also be the directory of a sweep, or of one of its attempts.
    """
    from splitbrain.runner import catalog as catalogs
    from splitbrain.runner.report import rewrite_report

    reject_overwrite("--output", output, run_directory)
    click.echo(rewrite_report(run_directory, catalogs.load(load, catalogs.builtin()), output))
